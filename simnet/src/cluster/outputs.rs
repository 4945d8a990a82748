//! Applies a node's outputs to the simulated environment.

use super::contact_setup::CONTACTS_FILE_COMMAND;
use super::event::HostEvent;
use super::{Cluster, QueuedEvent};
use crate::host::Instance;
use crate::transfer::{HostBandwidth, TransferCompletionTimer};
use orbweave_core::ExecutorEvent;
use orbweave_core::copies::Ledger;
use orbweave_core::interface::Output;
use orbweave_core::io::{LotInput, LotOutput, RunLot, Start, Write};
use orbweave_core::job::ticket::Pack;
use orbweave_model::{Hash, Mono, NodeId};
use orbweave_trust::Release;
use std::time::Duration;

/// Failure reason of an instance that cannot start.
const START_FAILURE_REASON: &str = "the instance cannot start on this host";
/// Environment variable that makes an instance fail to start on every host.
pub(crate) const START_FAILURE_ENV_VAR: &str = "BAD";
/// Duration and output size of one task of a job that has no shape of its own.
const TASK_COST_DEFAULT: (Duration, u64) = (Duration::from_millis(20), 64);
/// Number of round trips per blob fetch: one for the request and one for the end of the response.
const FETCH_ROUND_TRIPS: u32 = 2;

impl Cluster {
    pub(crate) fn apply_node_output(&mut self, i: usize, output: Output) {
        #[deny(clippy::wildcard_enum_match_arm)]
        match output {
            Output::Datagram { to, bytes } => self.send_datagram(i, to, bytes),
            Output::Message { to, bytes } => self.send_stream_message(i, to, bytes),
            Output::RunBatch(run) => self.run_batch(i, *run),
            Output::StopBatch { job, lot: batch_index } => {
                self.hosts[i].lots.remove(&(job, batch_index));
            }
            Output::Share { hash, with_members } => {
                self.job_blobs.insert(hash);
                if with_members {
                    self.hosts[i].shared_job_blobs.insert(hash);
                } else {
                    self.hosts[i].shared_job_blobs.remove(&hash);
                }
            }
            Output::SlotStoreResult { id, result } => self.on_slot_store_response(i, id, result),
            Output::Publish { bytes } => self.publish_gossip(i, bytes),
            Output::Sync { id, bytes } => self.send_sync_frame(i, id, bytes),
            Output::SyncClose { id } => self.close_sync_stream(i, id),
            Output::Dial { peer, addresses } => self.dial(i, peer, &addresses),
            Output::AskRenewal { peer, .. } => self.request_certificate_renewal(i, peer),
            Output::Disconnect { peer } => self.disconnect(i, peer),
            Output::Evict { peer } => self.evict_peer(i, peer),
            Output::Fetch { hash, size, providers } => self.fetch_blob(i, hash, size, &providers),
            Output::Prepare { release } => self.precompile(i, &release),
            Output::Start(start) => self.start_instance(i, *start),
            Output::Stop { instance } => {
                self.hosts[i].instances.remove(&instance);
            }
            Output::Persist { batch, writes } => {
                for write in &writes {
                    if let Write::PutRecord { value, .. } = write {
                        self.learn_addresses_from_record(i, value);
                    }
                }
                self.hosts[i].disk.write(&mut self.bytes_interner, batch, writes);
                self.start_next_transaction(i);
            }
            Output::Reply { id: CONTACTS_FILE_COMMAND, result: Err(why) } => {
                self.report_violation(Some(i), "contacts", format!("refused its contacts file: {why}"));
            }
            Output::Reply { id: CONTACTS_FILE_COMMAND, result: Ok(()) } => {}
            Output::Reply { id, result } => {
                self.hosts[i].replies.insert(id.0, result);
            }
            Output::Notify(event) => {
                let (time, hosts) = (self.time, self.hosts.len());
                self.hosts[i].record_event(time, *event, hosts);
            }
            Output::Renewed { certificate } => self.hosts[i].certificate = certificate,
            Output::Published { id, result } => {
                result.into_iter().for_each(|message| self.on_message_published(id, message));
            }
            Output::Deliver(delivery) => self.start_delivery(i, *delivery),
            Output::StoreResult { id, result } => self.on_store_response(i, id, result),
            Output::FetchObject(fetch) => self.fetch_object(i, &fetch),
            Output::Transfer(transfer) => self.start_contact_transfer(i, transfer),
            Output::FullState { batch, kept_values } => {
                self.hosts[i].disk.replace_with_batches_until(batch, kept_values);
            }
            Output::ReadValues { id, values } => {
                let took = self.hosts[i].rng.duration((Duration::ZERO, self.faults.disk.latency.1));
                self.schedule_host_event(i, took, HostEvent::ValueReadDue(id, values));
            }
            Output::ReadEntries { id, keys, bytes_max } => {
                let took = self.hosts[i].rng.duration((Duration::ZERO, self.faults.disk.latency.1));
                self.schedule_host_event(i, took, HostEvent::EntryReadDue(id, keys, bytes_max));
            }
            Output::FetchSpare(fetch) => self.fetch_spare(i, fetch),
            Output::Audit(record) => {
                self.hosts[i].disk.ledger_entries.insert((Ledger::Audit, Hash::of(record.bytes())));
            }
            Output::RoutesChanged | Output::WorkloadChanged(_) => {}
            // The lint above fails if the core has a variant that is missing here.
            _ => {}
        }
    }

    fn fetch_blob(&mut self, i: usize, hash: Hash, size: u64, providers: &[NodeId]) {
        // As in production, a repeated request waits for the fetch that is in progress.
        if self.blob_transfers.is_receiving(i as u32, hash) {
            return;
        }
        let has = |host: usize| self.hosts[host].stored_blobs.contains(&hash);
        let reachable_provider = |id: &NodeId| {
            self.resolve_peer(i, id).filter(|&p| self.is_reachable(i, p) && self.serves_blob(p, &hash))
        };
        let provider = if has(i) { Some(i) } else { providers.iter().find_map(reachable_provider) };
        let Some(provider) = provider else {
            let why = Err("no reachable provider has the blob".to_owned());
            return self.schedule_host_event(
                i,
                self.faults.executor.start.1,
                HostEvent::BlobFetched(hash, why),
            );
        };
        if provider == i {
            return self.schedule_host_event(
                i,
                self.faults.executor.start.0,
                HostEvent::BlobFetched(hash, Ok(())),
            );
        }
        let model = self.faults.executor;
        let line = HostBandwidth {
            uplink_bits_per_s: model.uplink_bits_per_s,
            downlink_bits_per_s: model.downlink_bits_per_s,
        };
        // As in production, a fetch continues after the stored prefix.
        let missing =
            size.saturating_sub(self.hosts[i].partial_blobs.get(&hash).copied().unwrap_or(0)).max(1);
        let due = self.blob_transfers.start(self.time, line, provider as u32, i as u32, missing, hash);
        self.schedule_transfers(due);
    }

    /// Returns whether peers may fetch a blob from a host. A job's blob is served only if the node has shared
    /// that blob with the members.
    pub(super) fn serves_blob(&self, host: usize, hash: &Hash) -> bool {
        let host = &self.hosts[host];
        host.stored_blobs.contains(hash)
            && (host.shared_job_blobs.contains(hash) || !self.job_blobs.contains(hash))
    }

    fn schedule_transfers(&mut self, due: Vec<(Mono, TransferCompletionTimer)>) {
        for (at, ticket) in due {
            self.event_queues[self.island_by_host[ticket.receiver_host as usize]]
                .put(at, QueuedEvent::TransferCompletion(ticket));
        }
    }

    /// Completes a blob transfer, unless the transfer has slowed down since its completion timer was
    /// scheduled.
    pub(crate) fn finish_transfer(&mut self, ticket: TransferCompletionTimer) {
        let (done, due) = self.blob_transfers.handle_completion_timer(self.time, ticket);
        self.schedule_transfers(due);
        let Some(done) = done else { return };
        let (to, from) = (done.receiver_host as usize, done.sender_host as usize);
        self.event_count += 1;
        if self.has_data_path(to, from) && self.hosts[from].node.is_some() {
            let round_trip = self.links.round_trip(self.time, done.receiver_host, done.sender_host);
            self.schedule_host_event(
                to,
                round_trip * FETCH_ROUND_TRIPS,
                HostEvent::BlobFetched(done.blob_hash, Ok(())),
            );
        } else {
            self.fail_transfer(to, done.blob_hash);
        }
    }

    /// Aborts all transfers to and from a host that lost power.
    pub(crate) fn abort_transfers(&mut self, i: usize) {
        let (lost, due) = self.blob_transfers.abort_host_transfers(self.time, i as u32);
        self.schedule_transfers(due);
        for transfer in lost.into_iter().filter(|transfer| transfer.receiver_host as usize != i) {
            self.fail_transfer(transfer.receiver_host as usize, transfer.blob_hash);
        }
    }

    fn fail_transfer(&mut self, to: usize, hash: Hash) {
        let why = Err("the blob's provider stopped responding".to_owned());
        self.schedule_host_event(to, self.faults.notice_after, HostEvent::BlobFetched(hash, why));
    }

    fn precompile(&mut self, i: usize, release: &Release) {
        let statement = release.statement();
        if !self.hosts[i].compiled_components.contains(&statement.blake3) {
            let took = self.faults.executor.compile(statement.size);
            self.schedule_host_event(i, took, HostEvent::ComponentCompiled(statement.blake3));
        }
    }

    /// Runs the tasks of a job's batch on host `i`. Fetching the batch's inputs from other hosts takes no
    /// simulated time.
    fn run_batch(&mut self, i: usize, run: RunLot) {
        let mut needs = vec![run.release.statement().blake3];
        match &run.input {
            LotInput::None => {}
            LotInput::Given(pack) => needs.push(pack.hash),
            LotInput::Written(packs) => needs.extend(packs.iter().map(|pack| pack.hash)),
        }
        let has = |hash: &Hash| {
            let near = run.providers.iter().filter_map(|id| self.resolve_peer(i, id));
            self.hosts[i].stored_blobs.contains(hash)
                || near.into_iter().any(|p| self.is_reachable(i, p) && self.serves_blob(p, hash))
        };
        let has_inputs = needs.iter().all(has);
        let rounds = (run.tasks.len() as u32).div_ceil(run.width.max(1));
        let shape = self.job_shapes.get(run.job.as_str());
        let (task_time, task_bytes) =
            shape.map_or(TASK_COST_DEFAULT, |shape| (shape.running_time, shape.output_bytes));
        let took = self.faults.executor.sample_start_time(&mut self.hosts[i].rng) + task_time * rounds;
        let key = (run.job.clone(), run.lot);
        self.hosts[i].lots.insert(key.clone(), self.time);
        let outcome = if has_inputs {
            // Each execution produces a different output, which reveals whose result was accepted.
            let output = Hash::of(format!("{} {:?} {i} {:?}", run.job, run.tasks, self.time).as_bytes());
            Ok(LotOutput {
                output: Pack { hash: output, size: task_bytes * run.tasks.len() as u64 },
                failed: 0,
            })
        } else {
            Err("no reachable provider has the batch's component or input".to_owned())
        };
        self.schedule_host_event(i, took, HostEvent::BatchFinished(key, outcome));
    }

    fn start_instance(&mut self, i: usize, start: Start) {
        let Start { instance, workload, slot, release, env, exclusive, .. } = start;
        let model = self.faults.executor;
        let host = &mut self.hosts[i];
        host.started.push((self.time, workload.clone(), slot));
        let statement = release.statement();
        let bad = env.iter().any(|(name, _)| name == START_FAILURE_ENV_VAR);
        let (component, sequence) = (statement.blake3, statement.sequence);
        let since = self.time;
        let entry = Instance { workload, slot, component, sequence, env, running: false, exclusive, since };
        host.instances.insert(instance, entry);
        let cached = host.compiled_components.contains(&statement.blake3);
        let compile = if cached { model.start.0 } else { model.compile(statement.size) };
        let start_time = model.sample_start_time(&mut host.rng);
        let end = if host.options.broken || bad {
            ExecutorEvent::Failed { reason: START_FAILURE_REASON.into() }
        } else {
            ExecutorEvent::Running
        };
        self.schedule_host_event(i, compile, HostEvent::ComponentCompiled(statement.blake3));
        let compiled = ExecutorEvent::Compiled { cached, took: compile };
        self.schedule_host_event(i, compile, HostEvent::InstanceStateChanged(instance, compiled));
        self.schedule_host_event(i, compile + start_time, HostEvent::InstanceStateChanged(instance, end));
    }
}
