//! What the surroundings do with what a node puts out.

use super::event::Job;
use super::{Cluster, Due};
use crate::host::Instance;
use crate::transfer::{Line, Ticket};
use orbweave_core::io::{LotInput, LotOutput, RunLot, Start, Write};
use orbweave_core::job::ticket::Pack;
use orbweave_core::{ExecutorEvent, Output};
use orbweave_model::{Hash, Mono, NodeId};
use orbweave_trust::Release;
use std::time::Duration;

/// What a process says when it cannot start here.
const BROKEN: &str = "it cannot start here";
/// A variable in the environment of what starts nowhere.
pub(crate) const BAD: &str = "BAD";
/// What a task of a job takes.
const TASK_TIME: Duration = Duration::from_millis(20);
/// Round trips of a fetch: the request, and the end of what was asked for.
const FETCH_ROUND_TRIPS: u32 = 2;

impl Cluster {
    pub(crate) fn carry_out(&mut self, i: usize, output: Output) {
        match output {
            Output::Datagram { to, bytes } => self.send_datagram(i, to, bytes),
            Output::Letter { to, bytes } => self.send_letter(i, to, bytes),
            Output::RunLot(run) => self.run_lot(i, *run),
            Output::StopLot { job, lot } => drop(self.hosts[i].lots.remove(&(job, lot))),
            Output::Share { hash, with_members } => {
                self.of_jobs.insert(hash);
                if with_members {
                    self.hosts[i].shared.insert(hash);
                } else {
                    self.hosts[i].shared.remove(&hash);
                }
            }
            Output::Vault { id, result } => self.vault_answered(i, id, result),
            Output::Publish { bytes } => self.publish(i, bytes),
            Output::Sync { id, bytes } => self.send_frame(i, id, bytes),
            Output::SyncClose { id } => self.close_stream(i, id),
            Output::Dial { peer, addresses } => self.dial(i, peer, &addresses),
            Output::AskRenewal { peer, .. } => self.ask_renewal(i, peer),
            Output::Evict { peer } => self.evict(i, peer),
            Output::Fetch { hash, size, providers } => self.fetch(i, hash, size, &providers),
            Output::Prepare { release } => self.prepare(i, &release),
            Output::Start(start) => self.launch(i, *start),
            Output::Stop { instance } => {
                self.hosts[i].instances.remove(&instance);
            }
            Output::Persist { batch, writes } => {
                for write in &writes {
                    if let Write::PutRecord { value, .. } = write {
                        self.note_addresses(i, value);
                    }
                }
                self.hosts[i].disk.write(&mut self.shelf, batch, writes);
                self.write_on(i);
            }
            Output::Reply { id, result } => {
                self.hosts[i].replies.insert(id.0, result);
            }
            Output::Notify(event) => {
                let (time, hosts) = (self.time, self.hosts.len());
                self.hosts[i].note(time, *event, hosts);
            }
            Output::Renewed { certificate } => self.hosts[i].certificate = certificate,
            Output::RoutesChanged => {}
        }
    }

    fn fetch(&mut self, i: usize, hash: Hash, size: u64, providers: &[NodeId]) {
        let has = |host: usize| self.hosts[host].blobs.contains(&hash);
        let near =
            |id: &NodeId| self.peer_of(i, id).filter(|&p| self.reachable(i, p) && self.serves(p, &hash));
        let provider = if has(i) { Some(i) } else { providers.iter().find_map(near) };
        let Some(provider) = provider else {
            let why = Err("no provider in reach has it".to_owned());
            return self.later(i, self.faults.executor.start.1, Job::Fetched(hash, why));
        };
        if provider == i {
            return self.later(i, self.faults.executor.start.0, Job::Fetched(hash, Ok(())));
        }
        let model = self.faults.executor;
        let line = Line { uplink: model.uplink_bits_per_s, downlink: model.downlink_bits_per_s };
        let due = self.transfers.begin(self.time, line, provider as u32, i as u32, size, hash);
        self.await_transfers(due);
    }

    /// Whether others may fetch a blob from a host: one of a job only where its node says so.
    fn serves(&self, host: usize, hash: &Hash) -> bool {
        let host = &self.hosts[host];
        host.blobs.contains(hash) && (host.shared.contains(hash) || !self.of_jobs.contains(hash))
    }

    fn await_transfers(&mut self, due: Vec<(Mono, Ticket)>) {
        for (at, ticket) in due {
            self.queues[self.island_of[ticket.to as usize]].put(at, Due::Transfer(ticket));
        }
    }

    /// The last byte of a transfer is sent, unless it became slower meanwhile.
    pub(crate) fn transferred(&mut self, ticket: Ticket) {
        let (done, due) = self.transfers.finish(self.time, ticket);
        self.await_transfers(due);
        let Some(done) = done else { return };
        let (to, from) = (done.to as usize, done.from as usize);
        self.events += 1;
        if self.carries(to, from) && self.hosts[from].node.is_some() {
            let round_trip = self.links.round_trip(self.time, done.to, done.from);
            self.later(to, round_trip * FETCH_ROUND_TRIPS, Job::Fetched(done.hash, Ok(())));
        } else {
            self.transfer_lost(to, done.hash);
        }
    }

    /// The power of a host goes, and with it what it sent or took.
    pub(crate) fn lose_transfers(&mut self, i: usize) {
        let (lost, due) = self.transfers.forget(self.time, i as u32);
        self.await_transfers(due);
        for transfer in lost.into_iter().filter(|transfer| transfer.to as usize != i) {
            self.transfer_lost(transfer.to as usize, transfer.hash);
        }
    }

    fn transfer_lost(&mut self, to: usize, hash: Hash) {
        let why = Err("the provider fell silent".to_owned());
        self.later(to, self.faults.notice_after, Job::Fetched(hash, why));
    }

    fn prepare(&mut self, i: usize, release: &Release) {
        let statement = release.statement();
        if !self.hosts[i].compiled.contains(&statement.blake3) {
            let took = self.faults.executor.compile(statement.size);
            self.later(i, took, Job::Compiled(statement.blake3));
        }
    }

    /// Fetches what a lot needs from hosts that have it, in no time, and runs its tasks.
    fn run_lot(&mut self, i: usize, run: RunLot) {
        let mut needs = vec![run.release.statement().blake3];
        match &run.input {
            LotInput::None => {}
            LotInput::Given(pack) => needs.push(pack.hash),
            LotInput::Written(packs) => needs.extend(packs.iter().map(|pack| pack.hash)),
        }
        let has = |hash: &Hash| {
            let near = run.providers.iter().filter_map(|id| self.peer_of(i, id));
            self.hosts[i].blobs.contains(hash)
                || near.into_iter().any(|p| self.reachable(i, p) && self.serves(p, hash))
        };
        let is_there = needs.iter().all(has);
        let rounds = (run.tasks.len() as u32).div_ceil(run.width.max(1));
        let took = self.faults.executor.start(&mut self.hosts[i].dice) + TASK_TIME * rounds;
        let key = (run.job.clone(), run.lot);
        self.hosts[i].lots.insert(key.clone(), self.time);
        let outcome = if is_there {
            // Each run leaves something else behind, so that it shows which one counts.
            let output = Hash::of(format!("{} {:?} {i} {:?}", run.job, run.tasks, self.time).as_bytes());
            Ok(LotOutput { output: Pack { hash: output, size: 64 * run.tasks.len() as u64 }, failed: 0 })
        } else {
            Err("no provider in reach has it".to_owned())
        };
        self.later(i, took, Job::Ran(key, outcome));
    }

    fn launch(&mut self, i: usize, start: Start) {
        let Start { instance, workload, slot, release, env, exclusive, .. } = start;
        let model = self.faults.executor;
        let host = &mut self.hosts[i];
        host.started.push((self.time, workload.clone(), slot));
        let statement = release.statement();
        let bad = env.iter().any(|(name, _)| name == BAD);
        let (component, sequence) = (statement.blake3, statement.sequence);
        let since = self.time;
        let entry = Instance { workload, slot, component, sequence, env, running: false, exclusive, since };
        host.instances.insert(instance, entry);
        let cached = host.compiled.contains(&statement.blake3);
        let compile = if cached { model.start.0 } else { model.compile(statement.size) };
        let begin = model.start(&mut host.dice);
        let end = if host.options.broken || bad {
            ExecutorEvent::Failed { reason: BROKEN.into() }
        } else {
            ExecutorEvent::Running
        };
        self.later(i, compile, Job::Compiled(statement.blake3));
        let compiled = ExecutorEvent::Compiled { cached, took: compile };
        self.later(i, compile, Job::Executed(instance, compiled));
        self.later(i, compile + begin, Job::Executed(instance, end));
    }
}
