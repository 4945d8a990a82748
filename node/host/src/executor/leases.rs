//! Ends exclusive work whose lease is over, also where the node's own task is late: it may wait for
//! a disk, or look at very many workloads. A thread of its own, since tasks wait for one another.

use crate::clock::Clock;
use orbweave_model::{InstanceId, Mono};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// While nothing is lent, nothing is due.
const IDLE: Duration = Duration::from_secs(3_600);
/// What is still being started when its lease is over is looked at again after this.
const LATE: Duration = Duration::from_millis(50);

/// Changes that wait for the thread, which takes each at once.
const CHANGES: usize = 64;

/// Until when instances may run.
pub type Lent = BTreeMap<InstanceId, Mono>;

/// Exclusive work that runs here, by instance: also what another one took the place of, whose calls
/// go on. Each ends with all of its calls.
#[derive(Clone, Default)]
pub struct Running(Arc<Mutex<Instances>>);

#[derive(Default)]
struct Instances {
    /// How each is ended.
    ends: BTreeMap<InstanceId, Box<dyn Fn() + Send>>,
    /// What the node may run, also what is only about to.
    lent: BTreeSet<InstanceId>,
}

impl Running {
    fn instances(&self) -> MutexGuard<'_, Instances> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lend(&self, lent: &Lent) {
        self.instances().lent = lent.keys().copied().collect();
    }

    /// It takes calls from now on, unless the node let it go while it was being started: then it is
    /// ended, and the result is false.
    #[must_use]
    pub fn insert(&self, instance: InstanceId, end: impl Fn() + Send + 'static) -> bool {
        let mut instances = self.instances();
        let is_lent = instances.lent.contains(&instance);
        if is_lent {
            instances.ends.insert(instance, Box::new(end));
        } else {
            end();
        }
        is_lent
    }

    /// Ends one. Whether it ran.
    pub fn end(&self, instance: InstanceId) -> bool {
        let end = self.instances().ends.remove(&instance);
        end.iter().for_each(|end| end());
        end.is_some()
    }

    /// Ends all.
    pub fn end_all(&self) {
        std::mem::take(&mut self.instances().ends).values().for_each(|end| end());
    }
}

/// Watches the leases of this node.
pub struct Leases {
    lent: Lent,
    running: Running,
    changes: SyncSender<Lent>,
    ended: Arc<Mutex<BTreeSet<InstanceId>>>,
}

impl Leases {
    /// `end` ends an instance of those that run, and says whether it ran.
    pub fn watch(
        clock: Clock,
        running: Running,
        end: impl Fn(InstanceId) -> bool + Send + 'static,
    ) -> std::io::Result<Self> {
        let (changes, changed) = sync_channel(CHANGES);
        let ended = Arc::default();
        let said = Arc::clone(&ended);
        let watch = move || watch(clock, &changed, &end, &said);
        std::thread::Builder::new().name("leases".to_owned()).spawn(watch)?;
        Ok(Self { lent: Lent::new(), running, changes, ended })
    }

    /// Until when the node may run what.
    pub fn set(&mut self, lent: Lent) {
        if lent != self.lent {
            self.running.lend(&lent);
            self.lent.clone_from(&lent);
            let _ = self.changes.send(lent);
        }
    }

    /// Those that were ended since this was asked last.
    pub fn ended(&self) -> BTreeSet<InstanceId> {
        std::mem::take(&mut *self.ended.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn watch(
    clock: Clock,
    changes: &Receiver<Lent>,
    end: &impl Fn(InstanceId) -> bool,
    ended: &Mutex<BTreeSet<InstanceId>>,
) {
    let mut lent = Lent::new();
    let mut over = Vec::new();
    loop {
        let now = clock.now();
        let late = lent.iter().filter(|(_, until)| **until <= now).map(|(instance, _)| *instance);
        over.extend(late);
        let is_late = !over.is_empty();
        for instance in over.drain(..) {
            if end(instance) {
                ended.lock().unwrap_or_else(PoisonError::into_inner).insert(instance);
            }
        }
        let next = lent.values().filter(|until| **until > now).min();
        let next = next.map_or(IDLE, |until| clock.until(*until));
        match changes.recv_timeout(if is_late { next.min(LATE) } else { next }) {
            Ok(newer) => {
                // What the node lets go may go on until the disk has taken what it decided before.
                let before = std::mem::replace(&mut lent, newer);
                over.extend(before.into_keys().filter(|instance| !lent.contains_key(instance)));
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
    fn what_is_lent_no_more_ends_though_nobody_says_so() {
        let clock = Clock::start();
        let (said, ends) = sync_channel(64);
        let end = move |instance| said.send((instance, clock.now())).is_ok();
        let mut leases = Leases::watch(clock, Running::default(), end).unwrap();
        let until = |ms| clock.now() + Duration::from_millis(ms);
        let first = until(40);
        leases.set([(InstanceId(1), first), (InstanceId(2), until(3_600_000))].into());
        let (instance, at) = ends.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(instance == InstanceId(1) && at >= first);
        // The thread notes it once it has ended it. The other one is left alone.
        let ended = std::iter::repeat_with(|| leases.ended()).find(|ended| !ended.is_empty());
        assert_eq!(ended, Some([InstanceId(1)].into()));
        leases.set([(InstanceId(2), until(3_600_000))].into());
        assert!(ends.try_iter().all(|(instance, _)| instance == InstanceId(1)));
        let second = until(20);
        leases.set([(InstanceId(2), second)].into());
        assert!(ends.iter().find(|(instance, _)| *instance == InstanceId(2)).unwrap().1 >= second);
    }

    #[test]
    fn what_the_node_lets_go_ends_before_its_lease() {
        let clock = Clock::start();
        let (said, ends) = sync_channel(64);
        let end = move |instance| said.send(instance).is_ok();
        let mut leases = Leases::watch(clock, Running::default(), end).unwrap();
        let until = clock.now() + Duration::from_secs(3_600);
        leases.set([(InstanceId(1), until), (InstanceId(2), until)].into());
        leases.set([(InstanceId(2), until)].into());
        assert_eq!(ends.recv_timeout(Duration::from_secs(60)), Ok(InstanceId(1)));
        // The thread ends with what it was told by, and says nothing more.
        drop(leases);
        assert_eq!(ends.iter().next(), None, "the other one is still lent");
    }

    #[test]
    fn what_was_let_go_while_it_started_does_not_begin() {
        let clock = Clock::start();
        let running = Running::default();
        let mut leases = Leases::watch(clock, running.clone(), |_| false).unwrap();
        let until = clock.now() + Duration::from_secs(3_600);
        let ends = Arc::new(Mutex::new(Vec::new()));
        let begins = |n| {
            let ends = Arc::clone(&ends);
            running.insert(InstanceId(n), move || ends.lock().unwrap().push(n))
        };
        leases.set([(InstanceId(1), until), (InstanceId(2), until)].into());
        leases.set([(InstanceId(2), until)].into());
        assert!(!begins(1) && begins(2));
        assert_eq!(*ends.lock().unwrap(), [1]);
        assert!(running.end(InstanceId(2)) && !running.end(InstanceId(1)));
        assert_eq!(*ends.lock().unwrap(), [1, 2]);
    }
}
