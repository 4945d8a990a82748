//! This node's part in jobs: it takes them in for people, looks after them as a steward, and runs
//! their batches as a worker. How jobs work is described at [`crate::job`]; its messages call a batch
//! a lot.

mod lead;
mod source;
mod steward;
mod submission;
mod tickets;
pub(crate) mod view;
mod workers;

use crate::context::Context;
use crate::io::CommandId;
use crate::job::message::{JobMessage, StewardMessage};
use crate::jobs::view::View;
use orbweave_model::{Hash, NodeId, Wall, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// All that a node has to do with jobs.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    submissions: BTreeMap<CommandId, submission::Submission>,
    stewarded: BTreeMap<WorkloadName, steward::Steward>,
    /// Names of jobs that were over and forgotten to make room for others, and until when nobody may
    /// take them.
    gone: BTreeMap<WorkloadName, Wall>,
    /// Conclusions that wait for the output of their batch, by its hash.
    incoming: BTreeMap<Hash, Vec<steward::Incoming>>,
    /// How long this node must have known an expired job before it deletes the job. None for the default.
    grace: Option<Duration>,
}

impl Jobs {
    pub fn set_grace(&mut self, grace: Duration) {
        self.grace = Some(grace);
    }

    /// The components, inputs and outputs of the jobs that this node coordinates or submits.
    pub fn blobs(&self) -> impl Iterator<Item = Hash> {
        let submitted = self.submissions.values().flat_map(|submission| submission.blobs.iter().copied());
        let coordinated = self.stewarded.values().flat_map(steward::Steward::blobs);
        coordinated.chain(submitted).chain(self.incoming.keys().copied())
    }

    pub fn handle_message(&mut self, ctx: &mut Context, view: &View<'_>, from: NodeId, message: JobMessage) {
        match message {
            JobMessage::Take(ticket) => self.on_take(ctx, view, from, &ticket),
            JobMessage::Taken(job, ticket, refused) => self.on_taken(ctx, view, from, &job, ticket, refused),
            JobMessage::Held(ticket) => self.on_held(ctx, view, from, &ticket),
            JobMessage::Among(job, identity, message) => {
                let known = self.stewarded.get(&job);
                if known.is_some_and(|known| known.identity == identity) {
                    self.handle_steward_message(ctx, view, from, job, message);
                }
            }
            // These go to the worker first, or are answered at a bounded rate.
            JobMessage::Run(..) | JobMessage::Over(..) | JobMessage::Ran(..) | JobMessage::Forgot => {}
            JobMessage::Tell(job, first) => self.on_tell(ctx, from, &job, first),
            JobMessage::Told(job, report) => {
                self.on_namesake(ctx, view, from, &job, &report);
                self.on_told(ctx, view, from, &job, report);
            }
        }
    }

    fn handle_steward_message(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        job: WorkloadName,
        message: StewardMessage,
    ) {
        match message {
            StewardMessage::Record(batch) => self.on_record(ctx, from, job, batch),
            StewardMessage::Recorded(batch, ballot) => self.on_recorded(ctx, from, &job, batch, ballot),
            StewardMessage::Prepare(ballot) => self.on_prepare(ctx, from, job, ballot),
            StewardMessage::Promised(ballot, batches) => {
                self.on_promised(ctx, view, from, &job, ballot, batches)
            }
            StewardMessage::Leads(ballot, is_over) => self.on_leads(ctx, from, &job, ballot, is_over),
            StewardMessage::Outdated(ballot) => self.on_outdated(ctx, from, &job, ballot),
            StewardMessage::Recall => self.on_recall(ctx, from, &job),
            StewardMessage::Recalled(promised, batches, remembers) => {
                self.on_recalled(ctx, from, &job, promised, batches, remembers);
            }
        }
    }

    /// A word to another steward of a job that this node looks after.
    fn to_steward(&self, job: &WorkloadName, message: StewardMessage) -> Option<JobMessage> {
        let identity = self.stewarded.get(job)?.identity;
        Some(JobMessage::Among(job.clone(), identity, message))
    }

    fn send_steward(&mut self, ctx: &mut Context, to: NodeId, job: &WorkloadName, message: StewardMessage) {
        if let Some(message) = self.to_steward(job, message) {
            ctx.send(to, message);
        }
    }

    /// The same, once what is being written is durable.
    fn send_steward_after_commit(
        &mut self,
        ctx: &mut Context,
        to: NodeId,
        job: &WorkloadName,
        message: StewardMessage,
    ) {
        if let Some(message) = self.to_steward(job, message) {
            ctx.send_after_commit(to, message);
        }
    }

    /// Once a second.
    pub fn tick(&mut self, ctx: &mut Context, view: &View<'_>) {
        self.tick_submissions(ctx, view);
        self.tick_stewards(ctx, view);
        self.tick_leads(ctx, view);
    }
}

#[cfg(test)]
mod tests;
