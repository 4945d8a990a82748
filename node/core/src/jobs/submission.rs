//! Jobs that people hand in here: accepted when most stewards have them.
//!
//! Several may be handed in under one name at the same moment, at any nodes. One of them is accepted,
//! and all callers are told so: whom a steward refuses because another job has the name asks for that
//! one's ticket, and hands it in as well. Stewards are asked in their order, so that the first decides
//! which job has the name, and not each of them another one.

use crate::common::Quorum;
use crate::context::Context;
use crate::io::CommandId;
use crate::job::message::{JobMessage, is_name_taken};
use crate::job::ticket::JobSpec;
use crate::jobs::Jobs;
use crate::jobs::view::View;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use orbweave_state::membership::MemberState;
use orbweave_state::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Stewards that do not answer are asked again after this, and the next one too.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A steward that refuses a job for another one, and does not say which, is passed over after this.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A submission that most stewards have not accepted by then fails.
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(120);
/// Tickets of one name that are followed at once: each steward has one at a time.
const TICKETS_MAX: usize = 8;

/// A ticket that is handed in, and what its stewards say.
#[derive(Debug)]
struct Ticket {
    bytes: ByteVec,
    digest: Hash,
    stewards: Vec<NodeId>,
    /// So many of them were asked, from the first on.
    asked: usize,
    taken: BTreeSet<NodeId>,
    refused: BTreeMap<NodeId, String>,
}

impl Ticket {
    fn new(ticket: &Record, spec: &JobSpec) -> Self {
        Self {
            bytes: ticket.bytes().to_vec().into(),
            digest: ticket.digest(),
            stewards: spec.stewards.clone(),
            asked: 0,
            taken: BTreeSet::new(),
            refused: BTreeMap::new(),
        }
    }

    fn majority(&self) -> usize {
        Quorum(&self.stewards).size()
    }

    /// Those that do not have it.
    fn lacking(&self) -> impl Iterator<Item = NodeId> {
        self.stewards.iter().copied().filter(|steward| !self.taken.contains(steward))
    }

    /// Whether one of those that were asked has not answered.
    fn is_unanswered(&self) -> bool {
        let answered = |node: &NodeId| self.taken.contains(node) || self.refused.contains_key(node);
        !self.stewards[..self.asked].iter().all(answered)
    }
}

/// A job that is on its way to its stewards.
#[derive(Debug)]
pub(crate) struct Submission {
    name: WorkloadName,
    /// The caller's own, and those of other jobs that stewards have under its name.
    tickets: Vec<Ticket>,
    /// Whether another job of the name will do: not where this one is called off.
    follows: bool,
    since: Mono,
    asked: Mono,
    /// The component and inputs, which the coordinators fetch from this node.
    pub blobs: Vec<Hash>,
}

impl Jobs {
    /// A person hands in a job.
    pub fn submit(&mut self, ctx: &mut Context, view: &View<'_>, id: CommandId, bytes: &[u8]) {
        let examined = view.examine_ticket(ctx, bytes);
        let examined = examined.and_then(|(name, ticket, spec)| {
            view.may_begin_jobs(ctx, &ticket)?;
            Ok((name, view.release_of(ctx, &spec)?, spec, ticket))
        });
        let (name, release, spec, ticket) = match examined {
            Ok(examined) => examined,
            Err(why) => return ctx.reply(id, Err(why.to_string())),
        };
        let now = ctx.now.mono;
        let tickets = vec![Ticket::new(&ticket, &spec)];
        let follows = !spec.cancelled;
        let inputs = spec.inputs.iter().map(|pack| pack.hash);
        let blobs: Vec<Hash> = std::iter::once(release.statement().blake3).chain(inputs).collect();
        blobs.iter().for_each(|hash| ctx.share(*hash, true));
        self.submissions.insert(id, Submission { name, tickets, follows, since: now, asked: now, blobs });
        let is_alive = |steward: &NodeId| view.others.state(*steward) == MemberState::Alive;
        let first = spec.stewards.iter().position(is_alive).filter(|_| follows);
        self.ask_stewards(ctx, id, 0, first.map_or(spec.stewards.len(), |first| first + 1));
    }

    /// Asks those of the first so many stewards of a ticket that do not have it.
    fn ask_stewards(&mut self, ctx: &mut Context, id: CommandId, nth: usize, count: usize) {
        let submission = self.submissions.get_mut(&id);
        let Some(ticket) = submission.and_then(|submission| submission.tickets.get_mut(nth)) else { return };
        ticket.asked = count.clamp(ticket.asked, ticket.stewards.len());
        let message = JobMessage::Take(ticket.bytes.clone());
        let asked = &ticket.stewards[..ticket.asked];
        let lacking: Vec<NodeId> = ticket.lacking().filter(|steward| asked.contains(steward)).collect();
        for steward in lacking {
            ctx.send(steward, message.clone());
        }
    }

    /// What a steward says of a job that was handed over to it.
    pub(super) fn on_taken(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        name: &WorkloadName,
        digest: Hash,
        refused: Option<String>,
    ) {
        if refused.is_none() {
            self.on_follower(ctx, view, from, name, digest);
        }
        let of_name = self.submissions.iter().filter(|(_, submission)| submission.name == *name);
        for id in of_name.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.on_steward_answer(ctx, id, from, digest, refused.clone());
        }
    }

    fn on_steward_answer(
        &mut self,
        ctx: &mut Context,
        id: CommandId,
        from: NodeId,
        digest: Hash,
        refused: Option<String>,
    ) {
        let Some(submission) = self.submissions.get_mut(&id) else { return };
        let (follows, is_alone) = (submission.follows, submission.tickets.len() == 1);
        let is_meant = |ticket: &Ticket| ticket.digest == digest && ticket.stewards.contains(&from);
        let Some(nth) = submission.tickets.iter().position(is_meant) else { return };
        let ticket = &mut submission.tickets[nth];
        let Some(why) = refused else {
            ticket.refused.remove(&from);
            ticket.taken.insert(from);
            if ticket.taken.len() >= ticket.majority() {
                self.submissions.remove(&id);
                return ctx.reply(id, Ok(()));
            }
            // It has the name with the first that takes it: the others may all be asked.
            let all = ticket.stewards.len();
            if ticket.asked < all {
                self.ask_stewards(ctx, id, nth, all);
            }
            return;
        };
        let is_name_taken = follows && is_name_taken(&why);
        ticket.refused.insert(from, why.clone());
        if is_name_taken {
            let name = submission.name.clone();
            // The ticket alone: none of its batches.
            return ctx.send(from, JobMessage::Tell(name, u32::MAX));
        }
        if nth > 0 || !is_alone {
            return;
        }
        let asked = ticket.asked;
        if ticket.stewards.len() - ticket.refused.len() < ticket.majority() {
            self.submissions.remove(&id);
            ctx.reply(id, Err(why));
        } else if asked < ticket.stewards.len() {
            self.ask_stewards(ctx, id, nth, asked + 1);
        }
    }

    /// Whether somebody waits here for the job of a name, whichever that is.
    pub(super) fn awaits_job(&self, name: &WorkloadName) -> bool {
        self.submissions.values().any(|submission| submission.follows && submission.name == *name)
    }

    /// A steward has this job under a name under which others were handed in here.
    pub(super) fn follow_job(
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
            let is_known = tickets.len() >= TICKETS_MAX || tickets.iter().any(|known| known.digest == digest);
            if submission.name == *name && submission.follows && !is_known {
                learned.push((*id, tickets.len()));
                tickets.push(Ticket::new(ticket, spec));
            }
        }
        for (id, nth) in learned {
            self.ask_stewards(ctx, id, nth, spec.stewards.len());
        }
    }

    pub(super) fn tick_submissions(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        let due = self.submissions.iter().filter(|(_, submission)| now >= submission.asked + RETRY_AFTER);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(submission) = self.submissions.get_mut(&id) else { continue };
            if now >= submission.since + SUBMISSION_TIMEOUT {
                self.give_submission_up(ctx, view, id);
                continue;
            }
            submission.asked = now;
            let is_unnamed = submission.tickets.len() == 1 && now >= submission.since + RIVAL_TIMEOUT;
            let mut counts = Vec::new();
            for ticket in &mut submission.tickets {
                let next = usize::from(is_unnamed || ticket.is_unanswered());
                counts.push(ticket.asked + next);
                // That another job has the name may change, and who said so may be gone.
                ticket.refused.retain(|_, why| !is_name_taken(why));
            }
            for (nth, count) in counts.into_iter().enumerate() {
                self.ask_stewards(ctx, id, nth, count);
            }
        }
    }

    /// Most stewards do not have the job, and whoever handed it in has waited long enough.
    fn give_submission_up(&mut self, ctx: &mut Context, view: &View<'_>, id: CommandId) {
        let Some(submission) = self.submissions.remove(&id) else { return };
        let Some(ticket) = submission.tickets.iter().max_by_key(|ticket| ticket.taken.len()) else { return };
        let lacking: Vec<String> = ticket.lacking().map(|steward| view.others.name(steward)).collect();
        let why = format!(
            "{} of its {} stewards have the job {} after {} s, and most must; it is not at: {}. It may run all the same: hand it in again under the same name, or cancel it",
            ticket.taken.len(),
            ticket.stewards.len(),
            submission.name,
            SUBMISSION_TIMEOUT.as_secs(),
            lacking.join(", ")
        );
        ctx.reply(id, Err(why));
    }
}
