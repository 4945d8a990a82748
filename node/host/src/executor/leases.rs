//! Stops exclusive work whose lease has expired, even if the node's task is delayed by the disk or by a large
//! number of workloads. Runs on a dedicated thread, because async tasks can delay one another.

use crate::clock::MonotonicClock;
use orbweave_model::{InstanceId, Mono};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Time for which the lease watchdog thread sleeps when there are no leases.
const WATCHDOG_IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Interval between the watchdog's attempts to stop an instance whose lease has expired. The attempt is
/// repeated because the instance may still have been starting.
const EXPIRED_LEASE_RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Capacity of the queue of lease updates. The thread consumes each update immediately.
const UPDATE_QUEUE_CAPACITY: usize = 64;

/// The lease expiry time of each instance.
pub type LeaseDeadlines = BTreeMap<InstanceId, Mono>;

/// The instances of exclusive work that run on this node, including replaced instances whose calls are still
/// in progress. Stopping an instance aborts all its calls.
#[derive(Clone, Default)]
pub struct ExclusiveInstances(Arc<Mutex<ExclusiveInstancesState>>);

#[derive(Default)]
struct ExclusiveInstancesState {
    /// The callback that stops each instance.
    stop_callbacks: BTreeMap<InstanceId, Box<dyn Fn() + Send>>,
    /// The instances that have a lease, including those that are still starting.
    leased_instances: BTreeSet<InstanceId>,
}

impl ExclusiveInstances {
    fn lock_instances(&self) -> MutexGuard<'_, ExclusiveInstancesState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_leased_instances(&self, deadlines: &LeaseDeadlines) {
        self.lock_instances().leased_instances = deadlines.keys().copied().collect();
    }

    /// Registers a started instance, which may then receive calls. If the node released the instance's lease
    /// during startup, stops the instance instead and returns `false`.
    #[must_use]
    pub fn insert(&self, instance: InstanceId, end: impl Fn() + Send + 'static) -> bool {
        let mut instances = self.lock_instances();
        let is_leased = instances.leased_instances.contains(&instance);
        if is_leased {
            instances.stop_callbacks.insert(instance, Box::new(end));
        } else {
            end();
        }
        is_leased
    }

    /// Stops an instance, and returns whether it was running.
    pub fn stop(&self, instance: InstanceId) -> bool {
        let end = self.lock_instances().stop_callbacks.remove(&instance);
        end.iter().for_each(|end| end());
        end.is_some()
    }

    /// Stops all instances.
    pub fn stop_all(&self) {
        std::mem::take(&mut self.lock_instances().stop_callbacks).values().for_each(|end| end());
    }
}

/// A watchdog that enforces the expiry of this node's leases.
pub struct LeaseWatchdog {
    deadlines: LeaseDeadlines,
    running_instances: ExclusiveInstances,
    deadline_sender: SyncSender<LeaseDeadlines>,
    stopped_instances: Arc<Mutex<BTreeSet<InstanceId>>>,
}

impl LeaseWatchdog {
    /// Starts the watchdog thread. `end` must stop the given instance and return whether it was running.
    pub fn spawn(
        clock: MonotonicClock,
        running: ExclusiveInstances,
        end: impl Fn(InstanceId) -> bool + Send + 'static,
    ) -> std::io::Result<Self> {
        let (changes, changed) = sync_channel(UPDATE_QUEUE_CAPACITY);
        let ended = Arc::default();
        let thread_ended = Arc::clone(&ended);
        let watch = move || run_watchdog(clock, &changed, &end, &thread_ended);
        std::thread::Builder::new().name("leases".to_owned()).spawn(watch)?;
        Ok(Self {
            deadlines: LeaseDeadlines::new(),
            running_instances: running,
            deadline_sender: changes,
            stopped_instances: ended,
        })
    }

    /// Updates the lease expiry times of all instances.
    pub fn set_deadlines(&mut self, deadlines: LeaseDeadlines) {
        if deadlines != self.deadlines {
            self.running_instances.set_leased_instances(&deadlines);
            self.deadlines.clone_from(&deadlines);
            let _ = self.deadline_sender.send(deadlines);
        }
    }

    /// Returns the instances that the watchdog has stopped since the previous call.
    pub fn take_stopped_instances(&self) -> BTreeSet<InstanceId> {
        std::mem::take(&mut *self.stopped_instances.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn run_watchdog(
    clock: MonotonicClock,
    changes: &Receiver<LeaseDeadlines>,
    end: &impl Fn(InstanceId) -> bool,
    ended: &Mutex<BTreeSet<InstanceId>>,
) {
    let mut deadlines = LeaseDeadlines::new();
    let mut to_stop = Vec::new();
    loop {
        let now = clock.now();
        let expired = deadlines.iter().filter(|(_, until)| **until <= now).map(|(instance, _)| *instance);
        to_stop.extend(expired);
        let needs_recheck = !to_stop.is_empty();
        for instance in to_stop.drain(..) {
            if end(instance) {
                ended.lock().unwrap_or_else(PoisonError::into_inner).insert(instance);
            }
        }
        let next = deadlines.values().filter(|until| **until > now).min();
        let next = next.map_or(WATCHDOG_IDLE_TIMEOUT, |until| clock.duration_until(*until));
        match changes.recv_timeout(if needs_recheck {
            next.min(EXPIRED_LEASE_RECHECK_INTERVAL)
        } else {
            next
        }) {
            Ok(newer) => {
                // Stop released instances here, or they could keep running until the node's earlier writes
                // reach the disk.
                let before = std::mem::replace(&mut deadlines, newer);
                to_stop.extend(before.into_keys().filter(|instance| !deadlines.contains_key(instance)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_stops_when_its_lease_expires_without_an_update() {
        let clock = MonotonicClock::start();
        let (sender, ends) = sync_channel(64);
        let end = move |instance| sender.send((instance, clock.now())).is_ok();
        let mut leases = LeaseWatchdog::spawn(clock, ExclusiveInstances::default(), end).unwrap();
        let until = |ms| clock.now() + Duration::from_millis(ms);
        let first = until(40);
        leases.set_deadlines([(InstanceId(1), first), (InstanceId(2), until(3_600_000))].into());
        let (instance, at) = ends.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(instance == InstanceId(1) && at >= first);
        // The thread records the instance after stopping it. The other instance keeps running.
        let ended =
            std::iter::repeat_with(|| leases.take_stopped_instances()).find(|ended| !ended.is_empty());
        assert_eq!(ended, Some([InstanceId(1)].into()));
        leases.set_deadlines([(InstanceId(2), until(3_600_000))].into());
        assert!(ends.try_iter().all(|(instance, _)| instance == InstanceId(1)));
        let second = until(20);
        leases.set_deadlines([(InstanceId(2), second)].into());
        assert!(ends.iter().find(|(instance, _)| *instance == InstanceId(2)).unwrap().1 >= second);
    }

    #[test]
    fn released_instance_stops_before_its_lease_expires() {
        let clock = MonotonicClock::start();
        let (sender, ends) = sync_channel(64);
        let end = move |instance| sender.send(instance).is_ok();
        let mut leases = LeaseWatchdog::spawn(clock, ExclusiveInstances::default(), end).unwrap();
        let until = clock.now() + Duration::from_secs(3_600);
        leases.set_deadlines([(InstanceId(1), until), (InstanceId(2), until)].into());
        leases.set_deadlines([(InstanceId(2), until)].into());
        assert_eq!(ends.recv_timeout(Duration::from_secs(60)), Ok(InstanceId(1)));
        // The thread exits when its update channel closes, without stopping any other instance.
        drop(leases);
        assert_eq!(ends.iter().next(), None, "the other instance still has a lease");
    }

    #[test]
    fn instance_released_during_startup_does_not_run() {
        let clock = MonotonicClock::start();
        let running = ExclusiveInstances::default();
        let mut leases = LeaseWatchdog::spawn(clock, running.clone(), |_| false).unwrap();
        let until = clock.now() + Duration::from_secs(3_600);
        let ends = Arc::new(Mutex::new(Vec::new()));
        let try_start = |n| {
            let ends = Arc::clone(&ends);
            running.insert(InstanceId(n), move || ends.lock().unwrap().push(n))
        };
        leases.set_deadlines([(InstanceId(1), until), (InstanceId(2), until)].into());
        leases.set_deadlines([(InstanceId(2), until)].into());
        assert!(!try_start(1) && try_start(2));
        assert_eq!(*ends.lock().unwrap(), [1]);
        assert!(running.stop(InstanceId(2)) && !running.stop(InstanceId(1)));
        assert_eq!(*ends.lock().unwrap(), [1, 2]);
    }
}
