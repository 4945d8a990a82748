//! The job coordinator role: stores a job's ticket, inputs and outputs, and a Paxos register for each batch.

mod admission;
mod election;
mod name_conflict;
mod recovery;
mod replication;
mod restoring;

use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::interface::Output;
use crate::io::Write;
use crate::job::message::{JobMessage, StewardMessage};
use crate::job::outcome::{Conclusion, JobReport, LotReport, REASON_BYTES_MAX, Receipt};
use crate::job::ticket::{JobSpec, LOTS_MAX, Pack, STEWARDS_MAX};
use crate::job::{BatchRegister, Kept, LISTED_MAX};
use crate::job_view::{JOB_RETENTION, JobsView};
use crate::jobs::Jobs;
use crate::jobs::leader::Leadership;
use crate::protocol::spares::FinishedJob;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName, wire};
use orbweave_state::record::Record;
use orbweave_trust::Release;
use recovery::CoordinatorRecovery;
use replication::JobReplication;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of tombstones, which reserve the names of evicted jobs.
const TOMBSTONES_MAX: usize = 65_536;
/// Maximum amount by which a received ballot may exceed the highest promised ballot. Ballots grow in small
/// steps, so a larger jump is treated as forged.
const BALLOT_JUMP_MAX: u64 = 1 << 20;
/// Maximum number of batch results that one node queues while it fetches the batches' output.
const PENDING_CONCLUSIONS_MAX: usize = 4 * LOTS_MAX as usize;
/// Time within which peers are expected to correct a local clock that jumped ahead. A node keeps each job for
/// at least this long, so that a clock jump cannot make it delete the job early.
const CLOCK_CORRECTION_GRACE_PERIOD: Duration = Duration::from_secs(3_600);

/// This node's state as a coordinator of one job.
#[derive(Debug)]
pub(crate) struct JobCoordinator {
    pub ticket: Record,
    pub spec: Arc<JobSpec>,
    /// The verified release of the job's component. `None` if the release fails verification, for example
    /// after a revocation.
    pub release: Option<Release>,
    /// Blobs that must be fetched before this node confirms that it has the job.
    pub missing_blobs: BTreeSet<Hash>,
    /// Whether the fetch of a missing blob failed and has not been retried.
    has_failed_blob_fetch: bool,
    /// Nodes to notify once the job is durable on this node.
    pub nodes_awaiting_durability_ack: BTreeSet<NodeId>,
    /// Nodes that requested a report before the job was durable.
    pub nodes_awaiting_report: BTreeSet<NodeId>,
    /// Digests of this job's tickets that were queued for writing.
    written_ticket_digests: BTreeSet<Hash>,
    /// Whether the job and all its inputs are persisted. Until then this node makes no Paxos promises,
    /// because a crash would lose the promises together with the job.
    pub is_durable: bool,
    /// Whether the newest ticket, which may cancel the job, is persisted.
    pub is_newest_ticket_durable: bool,
    /// The hash that distinguishes the job from other jobs with the same name.
    pub identity_hash: Hash,
    pub promised_ballot: u64,
    pub registers_by_batch: BTreeMap<u32, BatchRegister>,
    /// When this node last received a message from the leader.
    pub leader_last_seen: Mono,
    /// The leader state, present while this node leads the job or is a candidate to lead it.
    pub leadership: Option<Leadership>,
    /// Whether this node may lead under ballot 0. It may do so only once, and only for a newly received job
    /// for which it has made no Paxos promise.
    pub may_use_first_ballot: bool,
    /// Whether another job was submitted under the same name.
    has_name_conflict: bool,
    /// The conflicting jobs that other coordinators have stored under this job's name. Maps each coordinator
    /// to its job's identity hash and ticket.
    conflicting_jobs_by_coordinator: BTreeMap<NodeId, (Hash, Record)>,
    /// Whether the job is known to be accepted, because this node has seen a leader with a majority of
    /// followers. No other job can then take this job's name.
    pub is_accepted_by_majority: bool,
    /// Whether this process submitted the job to itself, and no other coordinator has responded to it. No leader
    /// can have counted on this node then, so it may forget the job.
    pub is_unshared: bool,
    /// Whether all batches of the job have a final result.
    pub is_finished: bool,
    pub expires_at: Wall,
    /// When this process received or restored the job.
    received_or_restored_at: Mono,
    /// The recovery state. Present while this node may have lost Paxos promises or batch results after
    /// acknowledging them.
    recovery: Option<CoordinatorRecovery>,
    pub replication: JobReplication,
}

impl JobCoordinator {
    fn new(ticket: Record, spec: Arc<JobSpec>, release: Option<Release>, now: Mono) -> Self {
        let expires_at = spec.deadline + JOB_RETENTION;
        Self {
            identity_hash: spec.identity(&ticket.id().author),
            received_or_restored_at: now,
            ticket,
            spec,
            release,
            missing_blobs: BTreeSet::new(),
            has_failed_blob_fetch: false,
            nodes_awaiting_durability_ack: BTreeSet::new(),
            nodes_awaiting_report: BTreeSet::new(),
            written_ticket_digests: BTreeSet::new(),
            is_durable: false,
            is_newest_ticket_durable: false,
            promised_ballot: 0,
            registers_by_batch: BTreeMap::new(),
            leader_last_seen: now,
            leadership: None,
            may_use_first_ballot: true,
            has_name_conflict: false,
            conflicting_jobs_by_coordinator: BTreeMap::new(),
            is_accepted_by_majority: false,
            is_unshared: false,
            is_finished: false,
            expires_at,
            recovery: None,
            replication: JobReplication::default(),
        }
    }

    /// Returns the coordinator that owns a ballot. Ballots are assigned round-robin.
    pub fn ballot_owner(&self, ballot: u64) -> NodeId {
        self.spec.stewards[(ballot % self.spec.stewards.len() as u64) as usize]
    }

    /// Returns the lowest ballot of `me` that is above the promised ballot.
    fn next_ballot(&self, me: NodeId) -> u64 {
        let after = (1..=STEWARDS_MAX as u64).map(|n| self.promised_ballot.saturating_add(n));
        after.into_iter().find(|ballot| self.ballot_owner(*ballot) == me).unwrap_or(self.promised_ballot)
    }

    /// Returns whether a ballot is higher than any that honest coordinators could reach.
    pub fn is_implausible_ballot(&self, ballot: u64) -> bool {
        ballot > self.promised_ballot.saturating_add(BALLOT_JUMP_MAX)
    }

    /// Returns whether a receipt belongs to this batch of this job, and is within the limits.
    pub fn is_valid_receipt(&self, batch: u32, receipt: &Receipt) -> bool {
        self.spec.is_valid_receipt(receipt, self.identity_hash, batch)
    }

    pub fn other_coordinators(&self, me: NodeId) -> Vec<NodeId> {
        self.spec.stewards.iter().copied().filter(|coordinator| *coordinator != me).collect()
    }

    /// Returns the hashes of the blobs that this node stores for the job.
    pub fn blob_hashes(&self) -> BTreeSet<Hash> {
        let component = self.release.iter().map(|release| release.statement().blake3);
        let outputs = self.registers_by_batch.values().filter_map(|register| match &register.conclusion {
            Conclusion::Ran(receipt) => {
                Receipt::decode_unverified(receipt).map(|receipt| receipt.output.hash)
            }
            _ => None,
        });
        self.spec.inputs.iter().map(|pack| pack.hash).chain(component).chain(outputs).collect()
    }

    /// Returns whether the final result of every batch is on this node's disk.
    pub fn has_final_results(&self) -> bool {
        self.is_finished
            && self.registers_by_batch.values().filter(|register| register.is_durable).count()
                >= self.spec.lots() as usize
    }

    pub fn durable_batch_reports(&self) -> Vec<LotReport> {
        let durable = self.registers_by_batch.iter().filter(|(_, register)| register.is_durable);
        let report = |(batch, register): (&u32, &BatchRegister)| LotReport {
            lot: *batch,
            ballot: register.ballot,
            conclusion: register.conclusion.clone(),
        };
        durable.map(report).collect()
    }
}

/// A batch's final result that cannot be recorded or proposed until the batch's output has been fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PendingConclusion {
    /// A batch result to record, with the job's name and the leader that sent the request.
    RecordResult(WorkloadName, LotReport, NodeId),
    /// A receipt that this node, as the leader, proposes once it has the output.
    ProposeReceipt { job: WorkloadName, batch: u32, worker: NodeId, receipt: ByteVec },
}

impl Jobs {
    /// Handles the result of a blob fetch.
    pub fn on_blob_fetched(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        hash: Hash,
        outcome: &Result<(), String>,
    ) {
        let waiting = self.pending_conclusions_by_output.remove(&hash).unwrap_or_default();
        let mut is_of_job = !waiting.is_empty();
        for pending in waiting {
            match pending {
                // If the fetch failed, the leader repeats its request.
                PendingConclusion::RecordResult(job, batch, leader) if outcome.is_ok() => {
                    self.write_batch_register(ctx, &job, batch, leader)
                }
                PendingConclusion::RecordResult(..) => {}
                PendingConclusion::ProposeReceipt { job, batch, worker, receipt } => {
                    self.on_output_fetched(ctx, view, (&job, batch), worker, receipt, outcome.is_ok())
                }
            }
        }
        if outcome.is_err() {
            let affected = self
                .coordinated_jobs
                .values_mut()
                .filter(|coordinator| coordinator.missing_blobs.contains(&hash));
            affected.for_each(|coordinator| coordinator.has_failed_blob_fetch = true);
            return;
        }
        let mut complete = Vec::new();
        for (name, coordinator) in &mut self.coordinated_jobs {
            if coordinator.missing_blobs.remove(&hash) {
                is_of_job = true;
                if coordinator.missing_blobs.is_empty() {
                    complete.push(name.clone());
                }
            }
        }
        if is_of_job {
            ctx.set_blob_shared(hash, true);
        }
        complete.iter().for_each(|name| self.persist_ticket(ctx, name));
    }

    /// Fetches a batch's output from `holder` or the other coordinators, and queues `pending` until it
    /// arrives. Returns `false` if the queue is full.
    pub(super) fn fetch_output_and_defer_conclusion(
        &mut self,
        ctx: &mut Context,
        job: &WorkloadName,
        holder: NodeId,
        output: Pack,
        pending: PendingConclusion,
    ) -> bool {
        let Some(coordinator) = self.coordinated_jobs.get(job) else { return false };
        let mut providers = vec![holder];
        providers.extend(coordinator.other_coordinators(ctx.me));
        let count: usize = self.pending_conclusions_by_output.values().map(Vec::len).sum();
        if count >= PENDING_CONCLUSIONS_MAX {
            return false;
        }
        let is_fetching = self.pending_conclusions_by_output.contains_key(&output.hash);
        let waiting = self.pending_conclusions_by_output.entry(output.hash).or_default();
        if !waiting.contains(&pending) {
            waiting.push(pending);
        }
        if !is_fetching {
            ctx.emit(Output::Fetch { hash: output.hash, size: output.size, providers });
        }
        true
    }

    fn persist_ticket(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let entry = Kept::Ticket(coordinator.ticket.bytes().to_vec().into());
        let (awaiting_ack, digest) =
            (std::mem::take(&mut coordinator.nodes_awaiting_durability_ack), coordinator.ticket.digest());
        coordinator.written_ticket_digests.insert(digest);
        self.persist_entry(ctx, Kept::key(name, "ticket"), entry);
        for to in awaiting_ack {
            ctx.send_after_commit(to, JobMessage::Taken(name.clone(), digest, None));
        }
    }

    fn persist_entry(&mut self, ctx: &mut Context, key: Vec<u8>, entry: Kept) {
        ctx.queue_write(Write::PutEntry { key, value: wire::encode(&DatabaseEntry::Job(entry)) });
    }

    /// Handles the leader's request to record a batch's final result. A receipt is recorded only after the
    /// batch's output has been fetched.
    pub(super) fn on_record_conclusion_request(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: WorkloadName,
        report: LotReport,
    ) {
        let Some(coordinator) =
            self.coordinated_jobs.get_mut(&name).filter(|coordinator| coordinator.can_vote())
        else {
            return;
        };
        if report.ballot < coordinator.promised_ballot {
            let promised = coordinator.promised_ballot;
            return self.send_to_coordinator(ctx, from, &name, StewardMessage::Outdated(promised));
        }
        let is_invalid = coordinator.ballot_owner(report.ballot) != from
            || coordinator.is_implausible_ballot(report.ballot);
        if is_invalid || report.lot >= coordinator.spec.lots() {
            return;
        }
        (coordinator.leader_last_seen, coordinator.is_accepted_by_majority) = (ctx.now.mono, true);
        match &report.conclusion {
            Conclusion::Ran(receipt) => {
                let Ok((worker, receipt)) = Receipt::open(receipt, ctx.mesh, &name, &*ctx.signature_verifier)
                else {
                    return;
                };
                // The first leader checked that the signer was an eligible worker. Later leaders can only
                // propose the recorded receipt again, so rejecting it here would block the batch forever.
                if coordinator.is_valid_receipt(report.lot, &receipt) {
                    let pending = PendingConclusion::RecordResult(name.clone(), report, from);
                    // The leader has the output, which must not cross a radio link again.
                    let holder =
                        if view.mesh_queries.scheduled_node_health(worker).is_some() { from } else { worker };
                    self.fetch_output_and_defer_conclusion(ctx, &name, holder, receipt.output, pending);
                }
            }
            Conclusion::GivenUp(why) | Conclusion::NotRun(why) if why.len() > REASON_BYTES_MAX => {}
            Conclusion::GivenUp(_) | Conclusion::NotRun(_) | Conclusion::Cancelled => {
                self.write_batch_register(ctx, &name, report, from)
            }
        }
    }

    fn write_batch_register(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        report: LotReport,
        leader: NodeId,
    ) {
        let Some(coordinator) =
            self.coordinated_jobs.get_mut(name).filter(|coordinator| coordinator.can_vote())
        else {
            return;
        };
        if report.ballot < coordinator.promised_ballot {
            return;
        }
        let known = coordinator.registers_by_batch.get(&report.lot);
        if let Some(known) = known.filter(|known| known.ballot >= report.ballot) {
            let is_same = known.ballot == report.ballot && known.conclusion == report.conclusion;
            let is_durable = known.is_durable;
            if is_same && is_durable {
                return self.send_to_coordinator(
                    ctx,
                    leader,
                    name,
                    StewardMessage::Recorded(report.lot, report.ballot),
                );
            }
            // Otherwise the register is being written, or was recovered from another coordinator.
            if !is_same {
                return;
            }
        }
        let LotReport { lot: number, ballot, ref conclusion } = report;
        let register = BatchRegister { ballot, conclusion: conclusion.clone(), is_durable: false };
        let old = coordinator.registers_by_batch.insert(number, register);
        debug_assert!(old.is_none_or(|old| old.ballot < ballot || (old.ballot, &old.conclusion) == (ballot, conclusion)), "a batch's result changed without a higher ballot");
        coordinator.promised_ballot = coordinator.promised_ballot.max(ballot);
        let entry = Kept::Lot(name.clone(), report);
        self.persist_entry(ctx, Kept::key(name, &number.to_string()), entry);
        self.send_to_coordinator_after_commit(ctx, leader, name, StewardMessage::Recorded(number, ballot));
    }

    /// Handles the completion of a disk write: marks the ticket or batch result that `message` acknowledges
    /// as durable. Called just before `message`, which was waiting for that write, is sent.
    pub fn on_write_committed(&mut self, ctx: &mut Context, message: &JobMessage) {
        match message {
            JobMessage::Taken(name, digest, None) => {
                let (me, now) = (ctx.me, ctx.now.mono);
                let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
                if !coordinator.written_ticket_digests.contains(digest) {
                    // A different job had this name when the write started.
                    return;
                }
                if !std::mem::replace(&mut coordinator.is_durable, true) {
                    // The job could not have a leader before now, so start the leader timeout.
                    coordinator.leader_last_seen = now;
                }
                coordinator.is_newest_ticket_durable |= coordinator.ticket.digest() == *digest;
                // Nodes whose requests arrived during the write.
                let awaiting_ack = if coordinator.is_newest_ticket_durable {
                    std::mem::take(&mut coordinator.nodes_awaiting_durability_ack)
                } else {
                    BTreeSet::new()
                };
                let (name, digest) = (name.clone(), *digest);
                let awaiting_report = std::mem::take(&mut coordinator.nodes_awaiting_report);
                let leads_first = std::mem::take(&mut coordinator.may_use_first_ballot)
                    && coordinator.promised_ballot == 0
                    && coordinator.ballot_owner(0) == me;
                if leads_first {
                    coordinator.leadership = Some(Leadership::new_candidate(0, now));
                }
                for to in awaiting_ack {
                    ctx.send(to, JobMessage::Taken(name.clone(), digest, None));
                }
                for to in awaiting_report {
                    self.on_report_request(ctx, to, &name, u32::MAX);
                }
                if leads_first {
                    self.request_leadership_support(ctx, &name);
                }
            }
            JobMessage::Among(name, _, StewardMessage::Recorded(batch, ballot)) => {
                let coordinator = self.coordinated_jobs.get_mut(name);
                let register =
                    coordinator.and_then(|coordinator| coordinator.registers_by_batch.get_mut(batch));
                if let Some(register) = register.filter(|register| register.ballot == *ballot) {
                    register.is_durable = true;
                }
            }
            _ => {}
        }
    }

    /// Marks a job as finished and persists that state. A finished job needs no leader, because all its
    /// batches have a final result.
    pub(super) fn finish_job(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        coordinator.is_finished = true;
        self.persist_entry(ctx, Kept::key(name, "over"), Kept::Over(name.clone()));
    }

    pub fn remove_job(&mut self, ctx: &mut Context, view: &JobsView<'_>, name: &WorkloadName) {
        self.remove_jobs(ctx, view, std::slice::from_ref(name));
    }

    fn remove_jobs(&mut self, ctx: &mut Context, view: &JobsView<'_>, names: &[WorkloadName]) {
        let mut unused = BTreeSet::new();
        for (name, job) in names.iter().filter_map(|name| self.coordinated_jobs.remove_entry(name)) {
            unused.extend(job.blob_hashes());
            let batches = job.registers_by_batch.keys().map(ToString::to_string);
            for suffix in batches.chain(["ticket", "promised", "over"].map(str::to_owned)) {
                ctx.queue_write(Write::DropEntry { key: Kept::key(&name, &suffix) });
            }
        }
        if !unused.is_empty() {
            let used = self.coordinated_jobs.values().flat_map(JobCoordinator::blob_hashes);
            used.chain(view.mesh_queries.local_output_hashes()).for_each(|hash| _ = unused.remove(&hash));
            unused.into_iter().for_each(|hash| ctx.set_blob_shared(hash, false));
        }
    }

    pub fn with_final_results(&self, name: &WorkloadName, identity: Hash) -> Option<&JobCoordinator> {
        self.coordinated_jobs.get(name).filter(|job| job.identity_hash == identity && job.has_final_results())
    }

    /// Returns a finished job, signed by this node.
    pub fn finished_job(&self, ctx: &Context, name: &WorkloadName, identity: Hash) -> Option<FinishedJob> {
        let job = self.with_final_results(name, identity)?;
        Some(FinishedJob::new(&job.ticket, job.durable_batch_reports(), ctx.me, |statement| {
            ctx.sign_statement(statement)
        }))
    }

    /// Returns whether this node coordinates a job with this name.
    pub fn is_coordinator_of(&self, name: &WorkloadName) -> bool {
        self.coordinated_jobs.contains_key(name)
    }

    /// Returns the persisted state of the named job or, without a name, of the newest jobs that this node
    /// coordinates.
    pub fn job_reports(&self, ctx: &Context, name: Option<&WorkloadName>) -> Vec<JobReport> {
        let selected = self.with_prefix(name.map_or("", WorkloadName::as_str));
        let selected = selected.take_while(|(job, _)| name.is_none_or(|name| *job == name));
        let mut durable: Vec<&JobCoordinator> =
            selected.map(|(_, job)| job).filter(|job| job.is_durable).collect();
        durable.sort_by_key(|coordinator| std::cmp::Reverse(coordinator.ticket.hlc()));
        let report = |coordinator: &JobCoordinator| JobReport {
            steward: ctx.me,
            ticket: coordinator.ticket.bytes().to_vec().into(),
            lots: coordinator.durable_batch_reports(),
            running: coordinator.leadership.as_ref().map(Leadership::running_batches).unwrap_or_default(),
            waits: coordinator.leadership.as_ref().and_then(|lead| lead.wait_reason.clone()),
        };
        durable.into_iter().take(LISTED_MAX).map(report).collect()
    }
}
