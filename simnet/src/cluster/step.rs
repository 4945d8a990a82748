//! The event loop: takes the next due event from the queue and dispatches it.

use super::event::HostEvent;
use super::observe::Observed;
use super::{Cluster, QueuedEvent};
use crate::disk::WRITE_RETRY_DELAY;
use orbweave_core::interface::Input;
use orbweave_core::io::LotOutput;
use orbweave_core::{ExecutorEvent, StoredValue};
use orbweave_model::Mono;
use std::time::Duration;

/// Number of wake-ups at one instant after which a node is considered to be in a busy loop.
const WAKEUPS_PER_INSTANT_MAX: u32 = 10_000;

impl Cluster {
    /// Processes the next event of an island (independent mesh) if the event is due by `end`. Returns whether
    /// an event was processed.
    pub(crate) fn process_next_event(&mut self, island: usize, end: Mono) -> bool {
        let Some((at, due)) = self.event_queues[island].pop(end) else { return false };
        self.time = self.time.max(at);
        match due {
            QueuedEvent::NodeTimer(host) => self.fire_node_timer(host, at),
            QueuedEvent::PacketArrival(parcel) => {
                let queue = &mut self.event_queues[island];
                let requeue = |at, parcel| queue.put(at, QueuedEvent::PacketArrival(parcel));
                if let Some(parcel) = self.links.arrive(self.time, parcel, requeue) {
                    self.event_count += 1;
                    self.handle_packet_arrival(parcel);
                }
            }
            QueuedEvent::Host { host_index: host, incarnation, event: job } => {
                if self.hosts[host as usize].life == incarnation && self.hosts[host as usize].node.is_some() {
                    self.event_count += 1;
                    self.handle_host_event(host as usize, job);
                }
            }
            QueuedEvent::AdversaryActionDue(which) => self.run_adversary_action(which),
            QueuedEvent::TransferCompletion(ticket) => self.finish_transfer(ticket),
        }
        true
    }

    /// Fires a node's timer, unless the wake-up is stale.
    fn fire_node_timer(&mut self, i: u32, at: Mono) {
        let host = &mut self.hosts[i as usize];
        if host.timer_deadline != Some(at) {
            return;
        }
        host.timer_deadline = None;
        if host.next_wakeup_at().is_some_and(|wanted| wanted <= self.time) {
            self.event_count += 1;
            host.last_wakeup_time_and_count = if host.last_wakeup_time_and_count.0 == self.time {
                (self.time, host.last_wakeup_time_and_count.1 + 1)
            } else {
                (self.time, 0)
            };
            assert!(
                host.last_wakeup_time_and_count.1 < WAKEUPS_PER_INSTANT_MAX,
                "{} is in a busy loop at {:?}",
                host.name,
                self.time
            );
            let now = host.now(self.time);
            if let Some(node) = host.node.as_mut() {
                self.processing_timer.measure(i as usize, || node.handle_timeout(now));
            }
            self.drain_outputs(i as usize);
        } else {
            self.arm_node_timer(i as usize);
        }
    }

    /// Arms the timer for a node's next deadline. If the deadline has moved later, the existing timer is kept
    /// and re-armed when it fires. This avoids queueing a new event for each postponement.
    pub(crate) fn arm_node_timer(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        let Some(at) = host.next_wakeup_at() else { return };
        let at = at.max(self.time);
        if host.timer_deadline.is_none_or(|armed| at < armed) {
            host.timer_deadline = Some(at);
            self.event_queues[self.island_by_host[i]].put(at, QueuedEvent::NodeTimer(i as u32));
        }
    }

    pub(crate) fn schedule_host_event(&mut self, host: usize, after: Duration, event: HostEvent) {
        let incarnation = self.hosts[host].life;
        self.event_queues[self.island_by_host[host]]
            .put(self.time + after, QueuedEvent::Host { host_index: host as u32, incarnation, event });
    }

    fn handle_host_event(&mut self, i: usize, job: HostEvent) {
        match job {
            // As in production, the write is retried indefinitely and the node is notified of each failure.
            HostEvent::DiskSynced if self.hosts[i].disk_full => {
                self.hosts[i].disk.record_write_outcome(false);
                self.schedule_host_event(i, WRITE_RETRY_DELAY, HostEvent::DiskSynced);
                self.send_input(i, Input::Disk { writes: false });
            }
            HostEvent::DiskSynced => {
                if self.hosts[i].disk.record_write_outcome(true) {
                    self.send_input(i, Input::Disk { writes: true });
                }
                // A disk keeps working while its process is frozen.
                for _ in 0..self.hosts[i].disk.batches_in_transaction() {
                    if let Some(batch) = self.sync_disk(i) {
                        // As in production, the node learns of a loss only when the rebuild ends.
                        let values = self.hosts[i].disk.take_lost_values();
                        if !values.is_empty() {
                            self.send_input(i, Input::ValuesLost { values });
                        }
                        self.send_input(i, Input::Persisted { batch });
                    }
                }
                self.start_next_transaction(i);
            }
            HostEvent::ValueReadDue(id, values) => {
                let host = &mut self.hosts[i];
                // The driver closes the database after each failed write.
                let is_closed = host.disk.refuses() && host.rng.chance(100_000);
                let read = |value: &StoredValue| value.parse(host.disk.entry(&value.disk_key())?);
                let contents = (!is_closed).then(|| values.iter().map(read).collect());
                let took = host.rng.duration((Duration::ZERO, self.faults.disk.latency.0));
                self.schedule_host_event(i, took, HostEvent::ValuesRead(id, contents));
            }
            HostEvent::ValuesRead(id, contents) => self.send_input(i, Input::ValuesRead { id, contents }),
            HostEvent::EntryReadDue(id, keys, bytes_max) => {
                let host = &mut self.hosts[i];
                let is_closed = host.disk.refuses() && host.rng.chance(100_000);
                let entries = (!is_closed).then(|| host.disk.read_entries(&keys, bytes_max));
                let took = host.rng.duration((Duration::ZERO, self.faults.disk.latency.0));
                self.schedule_host_event(i, took, HostEvent::EntriesRead(id, entries));
            }
            HostEvent::EntriesRead(id, entries) => self.send_input(i, Input::EntriesRead { id, entries }),
            HostEvent::BlobFetched(hash, outcome) => {
                if outcome.is_ok() {
                    self.hosts[i].stored_blobs.insert(hash);
                }
                self.send_input(i, Input::Blob { hash, outcome });
            }
            HostEvent::SpareTransferEnded(fetch, source) => self.finish_spare_transfer(i, *fetch, source),
            HostEvent::TransferStep(transfer) => self.advance_contact_transfer(i, transfer),
            HostEvent::ComponentCompiled(hash) => drop(self.hosts[i].compiled_components.insert(hash)),
            HostEvent::InstanceStateChanged(instance, event) => {
                let Some(known) = self.hosts[i].instances.get_mut(&instance) else { return };
                let starts_counter = known.exclusive && event == ExecutorEvent::Running;
                let workload = known.workload.clone();
                match event {
                    ExecutorEvent::Running => known.running = true,
                    ExecutorEvent::Failed { .. } => drop(self.hosts[i].instances.remove(&instance)),
                    ExecutorEvent::Compiled { .. } => {}
                }
                let uses_shared_store =
                    event == ExecutorEvent::Running && self.uses_shared_store(i, &workload);
                self.send_input(i, Input::Executor { instance, event });
                if starts_counter {
                    self.increment_counter(i, instance);
                }
                if uses_shared_store {
                    self.run_store_operation(i, instance);
                }
            }
            HostEvent::IncrementCounter(instance) => self.increment_counter(i, instance),
            HostEvent::StoreOperationDue(instance) => self.run_store_operation(i, instance),
            HostEvent::DataClientStep(step) => self.run_storage_client_step(i, *step),
            HostEvent::DatabaseStep(step) => self.run_database_step(i, *step),
            HostEvent::MessageHandled(handling) => self.finish_delivery(i, *handling),
            HostEvent::BatchFinished((job, batch_index), outcome) => {
                if self.hosts[i].lots.remove(&(job.clone(), batch_index)).is_none() {
                    return;
                }
                if let Ok(LotOutput { output, .. }) = &outcome {
                    self.hosts[i].stored_blobs.insert(output.hash);
                }
                self.send_input(i, Input::BatchFinished { job, lot: batch_index, outcome });
            }
            HostEvent::TransportTimer => self.handle_endpoint_timer(i),
            HostEvent::HandshakeFinished { peer_index: peer } => self.finish_handshake(i, peer as usize),
            HostEvent::LinkTimeout { peer_index: peer, peer_incarnation: incarnation } => {
                self.handle_link_timeout(i, peer, incarnation)
            }
            HostEvent::LinkClosed { peer_index: peer } => {
                if self.hosts[i].links.contains_peer(&peer) && !self.connected(i, peer as usize) {
                    self.close_link(i, peer as usize);
                }
            }
            HostEvent::CertificateRenewed(certificate) => {
                self.send_input(i, Input::Certified { certificate })
            }
            HostEvent::SyncStreamFailed(id) => self.send_input(i, Input::SyncClosed { id }),
        }
    }

    /// Starts a host's next disk transaction, unless the disk is busy or no writes are pending.
    pub(crate) fn start_next_transaction(&mut self, i: usize) {
        let (least, most) = self.faults.disk.latency;
        let host = &mut self.hosts[i];
        if host.disk.begin_transaction() {
            let took = host.rng.duration((least, host.slow_disk.unwrap_or(most)));
            self.schedule_host_event(i, took, HostEvent::DiskSynced);
        }
    }

    /// Makes the oldest pending write batch on a host's disk durable, and returns the batch's ID.
    pub(crate) fn sync_disk(&mut self, i: usize) -> Option<orbweave_core::io::BatchId> {
        let (batch, put) = self.hosts[i].disk.sync_oldest_batch()?;
        self.observe(i, &Observed::Durable { batch, records: &put });
        Some(batch)
    }

    /// Passes an input to a node, or queues it while the node is frozen.
    pub fn send_input(&mut self, i: usize, input: Input) {
        if self.hosts[i].frozen {
            return self.hosts[i].queued_inputs.push_back(input);
        }
        let leaves = matches!(input, Input::Stop | Input::Leave);
        if self.pass_input(i, input) {
            if leaves {
                self.observe(i, &Observed::Leaving);
            }
            self.drain_outputs(i);
        }
    }

    /// Passes an input to a node without draining its outputs. Returns `false` if the node is down.
    pub(crate) fn pass_input(&mut self, i: usize, input: Input) -> bool {
        let now = self.hosts[i].now(self.time);
        let Some(node) = self.hosts[i].node.as_mut() else { return false };
        let name: &'static str = (&input).into();
        match self.input_counts.iter_mut().find(|(known, _)| *known == name) {
            Some((_, count)) => *count += 1,
            None => self.input_counts.push((name, 1)),
        }
        self.processing_timer.measure(i, || node.handle_input(now, input));
        true
    }

    /// Executes all of a node's pending outputs and arms its timer.
    pub(crate) fn drain_outputs(&mut self, i: usize) {
        while let Some(output) = self.hosts[i].node.as_mut().and_then(|node| node.poll()) {
            self.output_trace.add_output(self.time, i as u32, &output);
            self.observe(i, &Observed::Output(&output));
            self.intercept_and_execute(i, output);
        }
        self.observe(i, &Observed::Settled);
        self.exit_if_duplicate(i);
        self.arm_node_timer(i);
    }
}
