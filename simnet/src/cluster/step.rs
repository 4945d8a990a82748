//! The event loop: takes the next due event from the queue and dispatches it.

use super::event::HostEvent;
use super::observe::Observed;
use super::{Cluster, QueuedEvent};
use crate::disk::RETRY_DELAY;
use orbweave_core::durability::StoreEvent;
use orbweave_core::io::LotOutput;
use orbweave_core::{ExecutorEvent, Input};
use orbweave_model::Mono;
use std::time::Duration;

/// Number of wake-ups at one instant after which a node is considered to be in a busy loop.
const WAKES_MAX: u32 = 10_000;

impl Cluster {
    /// Processes an island's next event if it is due by `end`. Returns whether there was one.
    pub(crate) fn step(&mut self, island: usize, end: Mono) -> bool {
        let Some((at, due)) = self.queues[island].pop(end) else { return false };
        self.time = self.time.max(at);
        match due {
            QueuedEvent::Wake(host) => self.wake(host, at),
            QueuedEvent::Arrival(parcel) => {
                let queue = &mut self.queues[island];
                let requeue = |at, parcel| queue.put(at, QueuedEvent::Arrival(parcel));
                if let Some(parcel) = self.links.arrive(self.time, parcel, requeue) {
                    self.events += 1;
                    self.handle_arrival(parcel);
                }
            }
            QueuedEvent::Host { host, incarnation, event: job } => {
                if self.hosts[host as usize].life == incarnation && self.hosts[host as usize].node.is_some() {
                    self.events += 1;
                    self.handle_host_event(host as usize, job);
                }
            }
            QueuedEvent::Adversary(which) => self.wake_adversary(which),
            QueuedEvent::Transfer(ticket) => self.finish_transfer(ticket),
        }
        true
    }

    /// Fires a node's timer, unless the wake-up is stale.
    fn wake(&mut self, i: u32, at: Mono) {
        let host = &mut self.hosts[i as usize];
        if host.timer_deadline != Some(at) {
            return;
        }
        host.timer_deadline = None;
        if host.wake_at().is_some_and(|wanted| wanted <= self.time) {
            self.events += 1;
            host.last_wakeup = if host.last_wakeup.0 == self.time {
                (self.time, host.last_wakeup.1 + 1)
            } else {
                (self.time, 0)
            };
            assert!(host.last_wakeup.1 < WAKES_MAX, "{} is in a busy loop at {:?}", host.name, self.time);
            let now = host.now(self.time);
            if let Some(node) = host.node.as_mut() {
                self.decision_timer.time(|| node.handle_timeout(now));
            }
            self.drain_outputs(i as usize);
        } else {
            self.arm_timer(i as usize);
        }
    }

    /// Arms the timer for a node's next deadline. If the deadline has moved later, the existing timer is kept
    /// and re-armed when it fires, so postponing costs nothing.
    pub(crate) fn arm_timer(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        let Some(at) = host.wake_at() else { return };
        let at = at.max(self.time);
        if host.timer_deadline.is_none_or(|armed| at < armed) {
            host.timer_deadline = Some(at);
            self.queues[self.island_of[i]].put(at, QueuedEvent::Wake(i as u32));
        }
    }

    pub(crate) fn schedule_after(&mut self, host: usize, after: Duration, job: HostEvent) {
        let incarnation = self.hosts[host].life;
        self.queues[self.island_of[host]]
            .put(self.time + after, QueuedEvent::Host { host: host as u32, incarnation, event: job });
    }

    fn handle_host_event(&mut self, i: usize, job: HostEvent) {
        match job {
            // As in production, the write is retried indefinitely and the node is notified of each failure.
            HostEvent::Synced if self.hosts[i].disk_full => {
                self.hosts[i].disk.record_write_outcome(false);
                self.schedule_after(i, RETRY_DELAY, HostEvent::Synced);
                self.feed(i, Input::Disk { writes: false });
            }
            HostEvent::Synced => {
                if self.hosts[i].disk.record_write_outcome(true) {
                    self.feed(i, Input::Disk { writes: true });
                }
                // A disk keeps working while its process is frozen.
                for _ in 0..self.hosts[i].disk.in_transaction() {
                    if let Some(batch) = self.sync_disk(i) {
                        self.feed(i, Input::Persisted { batch });
                    }
                }
                self.start_next_transaction(i);
            }
            HostEvent::Fetched(hash, outcome) => {
                if outcome.is_ok() {
                    self.hosts[i].blobs.insert(hash);
                }
                self.feed(i, Input::Blob { hash, outcome });
            }
            HostEvent::Compiled(hash) => drop(self.hosts[i].compiled.insert(hash)),
            HostEvent::Executed(instance, event) => {
                let Some(known) = self.hosts[i].instances.get_mut(&instance) else { return };
                let starts_counter = known.exclusive && event == ExecutorEvent::Running;
                let workload = known.workload.clone();
                match event {
                    ExecutorEvent::Running => known.running = true,
                    ExecutorEvent::Failed { .. } => drop(self.hosts[i].instances.remove(&instance)),
                    ExecutorEvent::Compiled { .. } => {}
                }
                let uses_shared_store = event == ExecutorEvent::Running && self.shares_a_store(i, &workload);
                self.feed(i, Input::Executor { instance, event });
                if starts_counter {
                    self.increment_counter(i, instance);
                }
                if uses_shared_store {
                    self.use_store(i, instance);
                }
            }
            HostEvent::IncrementCounter(instance) => self.increment_counter(i, instance),
            HostEvent::UseStore(instance) => self.use_store(i, instance),
            HostEvent::Data(step) => self.take_data_step(i, *step),
            HostEvent::MessageHandled(handling) => self.finish_delivery(i, *handling),
            HostEvent::BatchFinished((job, batch_index), outcome) => {
                if self.hosts[i].lots.remove(&(job.clone(), batch_index)).is_none() {
                    return;
                }
                if let Ok(LotOutput { output, .. }) = &outcome {
                    self.hosts[i].blobs.insert(output.hash);
                }
                self.feed(i, Input::Lot { job, lot: batch_index, outcome });
            }
            HostEvent::EndpointTimer => self.wake_endpoint(i),
            HostEvent::Linked { peer } => self.finish_handshake(i, peer as usize),
            HostEvent::LinkTimeout { peer, incarnation } => self.handle_link_timeout(i, peer, incarnation),
            HostEvent::LinkClosed { peer } => {
                if self.hosts[i].links.contains_key(&peer) && !self.connected(i, peer as usize) {
                    self.unlink(i, peer as usize);
                }
            }
            HostEvent::Certified(certificate) => self.feed(i, Input::Certified { certificate }),
            HostEvent::StreamFailed(id) => self.feed(i, Input::SyncClosed { id }),
        }
    }

    /// Starts a host's next disk transaction, unless the disk is busy or no writes are pending.
    pub(crate) fn start_next_transaction(&mut self, i: usize) {
        let (least, most) = self.faults.disk.latency;
        let host = &mut self.hosts[i];
        if host.disk.begin_transaction() {
            let took = host.dice.duration((least, host.slow_disk.unwrap_or(most)));
            self.schedule_after(i, took, HostEvent::Synced);
        }
    }

    /// Makes a host's oldest pending batch durable and returns its ID.
    pub(crate) fn sync_disk(&mut self, i: usize) -> Option<orbweave_core::io::BatchId> {
        let (batch, put) = self.hosts[i].disk.sync_one()?;
        self.observe(i, &Observed::Durable { batch, records: &put });
        Some(batch)
    }

    /// Passes an input to a node, or queues it while the node is frozen.
    pub fn feed(&mut self, i: usize, input: Input) {
        let now = self.hosts[i].now(self.time);
        let host = &mut self.hosts[i];
        if host.frozen {
            return host.backlog.push_back(input);
        }
        let Some(node) = host.node.as_mut() else { return };
        let leaves = matches!(input, Input::Leave);
        self.decision_timer.time(|| node.handle(now, input));
        if leaves {
            self.observe(i, &Observed::Leaving);
        }
        self.drain_outputs(i);
    }

    /// Executes all of a node's pending outputs and arms its timer.
    pub(crate) fn drain_outputs(&mut self, i: usize) {
        while let Some(output) = self.hosts[i].node.as_mut().and_then(|node| node.poll_output()) {
            self.trace.add(self.time, i as u32, &output);
            self.observe(i, &Observed::Output(&output));
            self.intercept_and_execute(i, output);
        }
        while let Some(output) = self.hosts[i].node.as_mut().and_then(|node| node.poll_message_output()) {
            self.trace.add_message(self.time, i as u32, &output);
            self.observe_message(i, &output);
            self.handle_message_output(i, output);
        }
        while let Some(event) = self.hosts[i].node.as_mut().and_then(|node| node.poll_store_event()) {
            self.trace.add_store(self.time, i as u32, &event);
            match event {
                StoreEvent::Completed { id, result } => self.on_store_response(i, id, result),
                StoreEvent::FetchObject(fetch) => self.fetch_object(i, &fetch),
            }
        }
        self.observe(i, &Observed::Settled);
        self.exit_if_duplicate(i);
        self.arm_timer(i);
    }
}
