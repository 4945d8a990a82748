//! Job submission on this node. A job is accepted once a majority of its coordinators have it.
//!
//! Several jobs may be submitted concurrently under one name, on any nodes. One of them is accepted, and all
//! callers receive success: if a coordinator refuses because another job has the name, the submitter requests
//! that job's ticket and submits it too. Coordinators are contacted in order, so that the first one decides
//! which job gets the name, instead of each choosing a different one.

use crate::common::Quorum;
use crate::context::Context;
use crate::io::CommandId;
use crate::job::message::{JobMessage, is_name_taken};
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use orbweave_state::membership::MemberState;
use orbweave_state::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay before a submission contacts unresponsive coordinators again. Each retry also contacts the next
/// coordinator in the ticket's list.
const SUBMISSION_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time after which a coordinator is skipped if it reports a name conflict but does not send the conflicting
/// ticket.
const NAME_CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a submission fails unless a majority of the coordinators has accepted it.
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of job tickets that one submission tracks. Few are needed, because each coordinator holds
/// only one ticket per job name at a time.
const TICKETS_PER_SUBMISSION_MAX: usize = 8;

/// A submitted ticket, with the responses of its coordinators.
#[derive(Debug)]
struct SubmittedTicket {
    encoded_ticket: ByteVec,
    digest: Hash,
    coordinators: Vec<NodeId>,
    /// Number of coordinators contacted so far, in order.
    contacted_coordinator_count: usize,
    accepting_coordinators: BTreeSet<NodeId>,
    refusal_reasons: BTreeMap<NodeId, String>,
}

impl SubmittedTicket {
    fn new(ticket: &Record, spec: &JobSpec) -> Self {
        Self {
            encoded_ticket: ticket.bytes().to_vec().into(),
            digest: ticket.digest(),
            coordinators: spec.stewards.clone(),
            contacted_coordinator_count: 0,
            accepting_coordinators: BTreeSet::new(),
            refusal_reasons: BTreeMap::new(),
        }
    }

    fn majority_size(&self) -> usize {
        Quorum(&self.coordinators).majority_size()
    }

    /// Returns the coordinators that have not accepted the ticket.
    fn pending_coordinators(&self) -> impl Iterator<Item = NodeId> {
        self.coordinators
            .iter()
            .copied()
            .filter(|coordinator| !self.accepting_coordinators.contains(coordinator))
    }

    /// Returns whether a contacted coordinator has not responded.
    fn awaits_response(&self) -> bool {
        let has_responded = |node: &NodeId| {
            self.accepting_coordinators.contains(node) || self.refusal_reasons.contains_key(node)
        };
        !self.coordinators[..self.contacted_coordinator_count].iter().all(has_responded)
    }
}

/// A job submission that is waiting for a majority of the coordinators.
#[derive(Debug)]
struct Submission {
    name: WorkloadName,
    /// The submitted ticket, followed by the tickets of other jobs that coordinators have stored under the
    /// same name.
    tickets: Vec<SubmittedTicket>,
    /// Whether acceptance of another job with the same name also counts as success. False for a cancellation.
    succeeds_if_same_name_job_accepted: bool,
    started_at: Mono,
    last_request_at: Mono,
    /// The hashes of the job's component and inputs, which the coordinators fetch from this node.
    blob_hashes: Vec<Hash>,
}

/// The submissions that this node makes on behalf of users.
#[derive(Debug, Default)]
pub(crate) struct Submitter {
    submissions: BTreeMap<CommandId, Submission>,
}

impl Submitter {
    /// Returns the hashes of the components and inputs of the pending submissions.
    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        self.submissions.values().flat_map(|submission| submission.blob_hashes.iter().copied())
    }

    /// Submits a job ticket on behalf of a user. The command `id` gets its reply once the job is accepted or
    /// refused.
    pub fn submit(&mut self, ctx: &mut Context, view: &JobsView<'_>, id: CommandId, bytes: &[u8]) {
        let examined = view.verify_ticket(ctx, bytes);
        let examined = examined.and_then(|(name, ticket, spec)| {
            view.authorize_submission(ctx, &ticket)?;
            if let (false, Ok(options)) = (spec.cancelled, crate::job::ticket::JobOptions::of(&ticket)) {
                view.check_resources(&name, &options)?;
            }
            Ok((name, view.verify_release(ctx, &spec)?, spec, ticket))
        });
        let (name, release, spec, ticket) = match examined {
            Ok(examined) => examined,
            Err(why) => return ctx.reply(id, Err(why.to_string())),
        };
        let now = ctx.now.mono;
        let tickets = vec![SubmittedTicket::new(&ticket, &spec)];
        let accepts_other_job = !spec.cancelled;
        let inputs = spec.inputs.iter().map(|pack| pack.hash);
        let blobs: Vec<Hash> = std::iter::once(release.statement().blake3).chain(inputs).collect();
        blobs.iter().for_each(|hash| ctx.set_blob_shared(*hash, true));
        self.submissions.insert(
            id,
            Submission {
                name,
                tickets,
                succeeds_if_same_name_job_accepted: accepts_other_job,
                started_at: now,
                last_request_at: now,
                blob_hashes: blobs,
            },
        );
        let is_alive =
            |coordinator: &NodeId| view.mesh_queries.member_state(*coordinator) == MemberState::Alive;
        let first = spec.stewards.iter().position(is_alive).filter(|_| accepts_other_job);
        self.send_ticket(ctx, id, 0, first.map_or(spec.stewards.len(), |first| first + 1));
    }

    /// Sends the submission's ticket at index `nth` to the first `count` coordinators that the ticket names,
    /// skipping those that have already accepted it.
    fn send_ticket(&mut self, ctx: &mut Context, id: CommandId, nth: usize, count: usize) {
        let submission = self.submissions.get_mut(&id);
        let Some(ticket) = submission.and_then(|submission| submission.tickets.get_mut(nth)) else { return };
        ticket.contacted_coordinator_count =
            count.clamp(ticket.contacted_coordinator_count, ticket.coordinators.len());
        let message = JobMessage::Take(ticket.encoded_ticket.clone());
        let contacted = &ticket.coordinators[..ticket.contacted_coordinator_count];
        let lacking: Vec<NodeId> =
            ticket.pending_coordinators().filter(|coordinator| contacted.contains(coordinator)).collect();
        for coordinator in lacking {
            ctx.send(coordinator, message.clone());
        }
    }

    /// Handles a coordinator's acceptance or refusal of a ticket.
    pub fn on_admit_response(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
        digest: Hash,
        refused: Option<String>,
    ) {
        let of_name = self.submissions.iter().filter(|(_, submission)| submission.name == *name);
        for id in of_name.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.update_submission(ctx, id, from, digest, refused.clone());
        }
    }

    fn update_submission(
        &mut self,
        ctx: &mut Context,
        id: CommandId,
        from: NodeId,
        digest: Hash,
        refused: Option<String>,
    ) {
        let Some(submission) = self.submissions.get_mut(&id) else { return };
        let (accepts_other_job, is_alone) =
            (submission.succeeds_if_same_name_job_accepted, submission.tickets.len() == 1);
        let matches_response =
            |ticket: &SubmittedTicket| ticket.digest == digest && ticket.coordinators.contains(&from);
        let Some(nth) = submission.tickets.iter().position(matches_response) else { return };
        let ticket = &mut submission.tickets[nth];
        let Some(why) = refused else {
            ticket.refusal_reasons.remove(&from);
            ticket.accepting_coordinators.insert(from);
            if ticket.accepting_coordinators.len() >= ticket.majority_size() {
                self.submissions.remove(&id);
                return ctx.reply(id, Ok(()));
            }
            // The first acceptance secures the name, so all other coordinators can be contacted now.
            let all = ticket.coordinators.len();
            if ticket.contacted_coordinator_count < all {
                self.send_ticket(ctx, id, nth, all);
            }
            return;
        };
        let is_name_taken = accepts_other_job && is_name_taken(&why);
        ticket.refusal_reasons.insert(from, why.clone());
        if is_name_taken {
            let name = submission.name.clone();
            // Request only the ticket, without any batches.
            return ctx.send(from, JobMessage::Tell(name, u32::MAX));
        }
        if nth > 0 || !is_alone {
            return;
        }
        let contacted = ticket.contacted_coordinator_count;
        if ticket.coordinators.len() - ticket.refusal_reasons.len() < ticket.majority_size() {
            self.submissions.remove(&id);
            ctx.reply(id, Err(why));
        } else if contacted < ticket.coordinators.len() {
            self.send_ticket(ctx, id, nth, contacted + 1);
        }
    }

    /// Returns whether a local submission is waiting for any job with this name to be accepted.
    pub fn has_pending_submission(&self, name: &WorkloadName) -> bool {
        self.submissions
            .values()
            .any(|submission| submission.succeeds_if_same_name_job_accepted && submission.name == *name)
    }

    /// Adds a conflicting job's ticket, which a coordinator reported, to each local submission with the same
    /// job name, and submits that ticket too.
    pub fn adopt_conflicting_ticket(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        ticket: &Record,
        spec: &JobSpec,
    ) {
        let digest = ticket.digest();
        let mut learned = Vec::new();
        for (id, submission) in &mut self.submissions {
            let tickets = &mut submission.tickets;
            let is_known = tickets.len() >= TICKETS_PER_SUBMISSION_MAX
                || tickets.iter().any(|known| known.digest == digest);
            if submission.name == *name && submission.succeeds_if_same_name_job_accepted && !is_known {
                learned.push((*id, tickets.len()));
                tickets.push(SubmittedTicket::new(ticket, spec));
            }
        }
        for (id, nth) in learned {
            self.send_ticket(ctx, id, nth, spec.stewards.len());
        }
    }

    pub fn tick(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let now = ctx.now.mono;
        let due = self
            .submissions
            .iter()
            .filter(|(_, submission)| now >= submission.last_request_at + SUBMISSION_RETRY_DELAY);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(submission) = self.submissions.get_mut(&id) else { continue };
            if now >= submission.started_at + SUBMISSION_TIMEOUT {
                self.time_out_submission(ctx, view, id);
                continue;
            }
            submission.last_request_at = now;
            let conflict_timed_out =
                submission.tickets.len() == 1 && now >= submission.started_at + NAME_CONFLICT_TIMEOUT;
            let mut counts = Vec::new();
            for ticket in &mut submission.tickets {
                let next = usize::from(conflict_timed_out || ticket.awaits_response());
                counts.push(ticket.contacted_coordinator_count + next);
                // Retry after a name conflict: it may be resolved, or the coordinator that reported it may be
                // gone.
                ticket.refusal_reasons.retain(|_, why| !is_name_taken(why));
            }
            for (nth, count) in counts.into_iter().enumerate() {
                self.send_ticket(ctx, id, nth, count);
            }
        }
    }

    /// Fails a submission that no majority of the coordinators accepted before the timeout.
    fn time_out_submission(&mut self, ctx: &mut Context, view: &JobsView<'_>, id: CommandId) {
        let Some(submission) = self.submissions.remove(&id) else { return };
        let Some(ticket) = submission.tickets.iter().max_by_key(|ticket| ticket.accepting_coordinators.len())
        else {
            return;
        };
        let lacking: Vec<String> = ticket
            .pending_coordinators()
            .map(|coordinator| view.mesh_queries.display_name(coordinator))
            .collect();
        let why = format!(
            "only {} of {} coordinators have the job {} after {} s, and a majority is required; it is \
             missing on: {}. The job may still run: submit it again under the same name, or cancel it",
            ticket.accepting_coordinators.len(),
            ticket.coordinators.len(),
            submission.name,
            SUBMISSION_TIMEOUT.as_secs(),
            lacking.join(", ")
        );
        ctx.reply(id, Err(why));
    }
}
