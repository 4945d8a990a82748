//! This node's roles in jobs: it accepts submissions from users, coordinates jobs, and leads some of them.
//! See [`crate::job`] for the protocol, whose messages call a batch a `lot` and a coordinator a
//! `steward`.

mod coordinator;
mod leader;
mod source;

pub(crate) use coordinator::JobCoordinator;

use crate::contacts::{Contacts, Unfinished};
use crate::context::Context;
use crate::io::CommandId;
use crate::job::assignment::{BatchRef, TaskCost};
use crate::job::message::{JobMessage, StewardMessage};
use crate::job_view::JobsView;
use crate::submitter::Submitter;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of submissions that wait for passes to be predicted. Further ones are not checked.
const UNCHECKED_SUBMISSIONS_MAX: usize = 64;

/// A node's state for the jobs that it submits or coordinates.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    submitter: Submitter,
    coordinated_jobs: BTreeMap<WorkloadName, JobCoordinator>,
    /// The names of finished jobs that were evicted to free capacity, each with the time until which it stays
    /// reserved.
    evicted_job_tombstones: BTreeMap<WorkloadName, Wall>,
    /// Batch results that cannot be recorded until the batch's output has been fetched, keyed by the output's
    /// hash.
    pending_conclusions_by_output: BTreeMap<Hash, Vec<coordinator::PendingConclusion>>,
    /// Minimum time that this node keeps a job before deleting it, even if the job has expired. `None`
    /// selects the default.
    expiry_grace_period: Option<Duration>,
    /// The limit on kept jobs. `None` selects the default.
    kept_jobs_max: Option<usize>,
    /// When batches on scheduled links must next be planned.
    planning_at: Option<Mono>,
    /// Submitted tickets whose deadline cannot be checked until more passes are predicted.
    unchecked_submissions: Vec<(CommandId, Vec<u8>)>,
    /// Concluded batches whose workers on scheduled links have not been told yet.
    concluded_assignments: Vec<(BatchRef, NodeId, Option<TaskCost>)>,
}

impl Jobs {
    pub fn set_expiry_grace_period(&mut self, grace: Duration) {
        self.expiry_grace_period = Some(grace);
    }

    pub fn set_kept_jobs_max(&mut self, count: usize) {
        self.kept_jobs_max = Some(count);
    }

    /// Returns the hashes of the components, inputs and outputs of the jobs that this node coordinates or
    /// submits.
    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        let submitted = self.submitter.blob_hashes();
        let coordinated = self.coordinated_jobs.values().flat_map(JobCoordinator::blob_hashes);
        coordinated.chain(submitted).chain(self.pending_conclusions_by_output.keys().copied())
    }

    /// Returns the jobs that this node coordinates.
    pub fn coordinated(&self) -> impl Iterator<Item = (&WorkloadName, &JobCoordinator)> {
        self.coordinated_jobs.iter()
    }

    /// Returns those of them whose names start with `prefix`.
    pub fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&WorkloadName, &JobCoordinator)> {
        crate::common::entries_with_prefix(&self.coordinated_jobs, prefix)
    }

    /// Submits a job ticket on behalf of a user, unless the job cannot meet its deadline.
    pub fn check_and_submit(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        id: CommandId,
        bytes: &[u8],
    ) {
        match view.deadline_refusal(ctx, contacts, bytes) {
            Ok(Some(why)) => ctx.reply(id, Err(why)),
            Err(Unfinished) if self.unchecked_submissions.len() < UNCHECKED_SUBMISSIONS_MAX => {
                self.unchecked_submissions.push((id, bytes.to_vec()));
                self.continue_planning_soon(ctx);
            }
            Ok(None) | Err(Unfinished) => self.submitter.submit(ctx, view, id, bytes),
        }
    }

    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        message: JobMessage,
    ) {
        match message {
            JobMessage::Take(ticket) => self.on_admit_request(ctx, view, from, &ticket),
            JobMessage::Taken(job, ticket, refused) => {
                if refused.is_none() {
                    self.on_ticket_confirmed(ctx, view, from, &job, ticket);
                }
                self.submitter.on_admit_response(ctx, from, &job, ticket, refused);
            }
            JobMessage::Held(ticket) => self.on_job_accepted(ctx, view, from, &ticket),
            JobMessage::Among(job, identity, message) => {
                let known = self.coordinated_jobs.get_mut(&job);
                if let Some(known) = known.filter(|known| known.identity_hash == identity) {
                    known.is_unshared &= from == ctx.me;
                    self.handle_coordinator_message(ctx, view, from, job, message);
                }
            }
            // The caller handles these messages, because they either go to the worker first or have
            // rate-limited responses.
            JobMessage::Run(..) | JobMessage::Over(..) | JobMessage::Ran(..) | JobMessage::Forgot => {}
            JobMessage::Tell(job, first) => self.on_report_request(ctx, from, &job, first),
            JobMessage::Told(job, report) => {
                self.on_job_report_for_name_conflict(ctx, view, from, &job, &report);
                self.on_source_report(ctx, view, from, &job, report);
            }
        }
    }

    fn handle_coordinator_message(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        job: WorkloadName,
        message: StewardMessage,
    ) {
        match message {
            StewardMessage::Record(batch) => self.on_record_conclusion_request(ctx, view, from, job, batch),
            StewardMessage::Recorded(batch, ballot) => {
                self.on_conclusion_recorded(ctx, from, &job, batch, ballot)
            }
            StewardMessage::Prepare(ballot) => self.on_prepare(ctx, from, job, ballot),
            StewardMessage::Promised(ballot, batches) => {
                self.on_promised(ctx, view, from, &job, ballot, batches)
            }
            StewardMessage::Leads(ballot, is_over) => self.on_heartbeat(ctx, from, &job, ballot, is_over),
            StewardMessage::Outdated(ballot) => self.on_ballot_outdated(ctx, from, &job, ballot),
            StewardMessage::Recall => self.on_recovery_request(ctx, from, &job),
            StewardMessage::Recalled(promised, batches, remembers) => {
                self.on_recovery_response(ctx, from, &job, promised, batches, remembers);
            }
        }
    }

    /// Wraps a message for another coordinator of a job. Returns `None` if this node does not coordinate the
    /// job.
    fn wrap_coordinator_message(&self, job: &WorkloadName, message: StewardMessage) -> Option<JobMessage> {
        let identity = self.coordinated_jobs.get(job)?.identity_hash;
        Some(JobMessage::Among(job.clone(), identity, message))
    }

    fn send_to_coordinator(
        &mut self,
        ctx: &mut Context,
        to: NodeId,
        job: &WorkloadName,
        message: StewardMessage,
    ) {
        if let Some(message) = self.wrap_coordinator_message(job, message) {
            ctx.send(to, message);
        }
    }

    /// Sends a message to a coordinator of a job once the pending writes are durable.
    fn send_to_coordinator_after_commit(
        &mut self,
        ctx: &mut Context,
        to: NodeId,
        job: &WorkloadName,
        message: StewardMessage,
    ) {
        if let Some(message) = self.wrap_coordinator_message(job, message) {
            ctx.send_after_commit(to, message);
        }
    }

    /// Runs the periodic work for all jobs. Called once per second.
    pub fn tick(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        self.submitter.tick(ctx, view);
        self.tick_coordinators(ctx, view);
        self.tick_leaders(ctx, view);
    }
}

#[cfg(test)]
mod tests;
