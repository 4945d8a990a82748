//! Stages batches on a ground node, offers them to their workers, and reports passes that fail.

use super::{RelayView, Wakeup};
use crate::contacts::{Assignment, BatchRef, Contacts, Stage};
use crate::context::Context;
use crate::interface::Output;
use crate::job::assignment::{BatchOffer, BatchOrder, BatchReport};
use crate::job::ticket::Pack;
use crate::peer_message::PeerMessage;
use orbweave_model::{Hash, Mono, NodeId, Wall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of batches that one node stages.
const STAGED_BATCHES_MAX: usize = 2_048;
/// Delay after the predicted start of a pass before the worker is dialled. A first packet that is lost because
/// the link is not quite open would cost a second.
const DIAL_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a worker that does not respond is dialled, or offered its batch, during a planned pass.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Interval at which a worker that has responded is asked for a report during a planned pass.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Time without a response in a planned pass after which the pass is reported as failing.
const PASS_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a failed fetch from the job's coordinators is retried.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Interval at which staged batches are checked if nothing else is due, because assignments expire.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of offers to one worker that await a report. Each carries a ticket, and the link may be slow.
const UNANSWERED_OFFERS_MAX: usize = 4;

#[derive(Debug)]
struct StagedBatch {
    worker: NodeId,
    order: BatchOrder,
    blobs: Vec<Pack>,
    providers: Vec<NodeId>,
    /// The last offer over the current link.
    last_offer: Option<SentOffer>,
}

#[derive(Debug, Clone, Copy)]
struct SentOffer {
    at: Mono,
    had_blobs: bool,
    is_answered: bool,
}

/// The contact with a worker for which batches are staged.
#[derive(Debug, Default)]
struct WorkerContact {
    /// Whether a pass that is planned for one of the batches is in progress.
    is_in_pass: bool,
    /// Since when a report is awaited in that pass.
    silent_since: Option<Mono>,
    /// The time of the last dial, offer or report.
    last_activity: Option<Mono>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fetch {
    InFlight,
    RetryAt(Mono),
    Done,
}

#[derive(Debug, Default)]
pub(super) struct Station {
    batches: BTreeMap<BatchRef, StagedBatch>,
    fetches: BTreeMap<Hash, Fetch>,
    workers: BTreeMap<NodeId, WorkerContact>,
    /// The workers whose pass this node has reported as failing, and not yet as working again.
    failing_workers: BTreeSet<NodeId>,
}

impl Station {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        self.fetches.keys().copied()
    }

    /// Returns the assignments of the staged batches.
    pub fn assignments<'a>(&'a self, contacts: &'a Contacts) -> impl Iterator<Item = &'a Assignment> {
        self.batches.keys().filter_map(|batch| contacts.assignment(batch))
    }

    /// Stages a batch at the request of one of its job's coordinators.
    pub fn stage(
        &mut self,
        ctx: &Context,
        view: &RelayView<'_>,
        from: NodeId,
        assignment: &Assignment,
        order: BatchOrder,
    ) {
        let Assignment { batch, worker, .. } = assignment;
        let is_staged = self.batches.get(batch).is_some_and(|staged| staged.worker == *worker);
        if is_staged || self.batches.len() >= STAGED_BATCHES_MAX {
            return;
        }
        let Ok(verified) = view.jobs.verify_order(ctx, &order) else { return };
        if verified.batch != *batch || !verified.spec.stewards.contains(&from) {
            return;
        }
        let sources = verified.spec.source.iter().flat_map(|source| &source.stewards);
        let others = verified.spec.stewards.iter().chain(sources).copied().filter(|node| *node != from);
        let staged = StagedBatch {
            worker: *worker,
            order,
            providers: std::iter::once(from).chain(others).collect(),
            blobs: verified.blobs,
            last_offer: None,
        };
        self.batches.insert(batch.clone(), staged);
    }

    /// Returns whether the blob was being staged.
    pub fn on_blob_fetched(&mut self, ctx: &Context, hash: Hash, is_fetched: bool) -> bool {
        let Some(fetch) = self.fetches.get_mut(&hash).filter(|fetch| **fetch != Fetch::Done) else {
            return false;
        };
        *fetch = if is_fetched { Fetch::Done } else { Fetch::RetryAt(ctx.now.mono + FETCH_RETRY_DELAY) };
        true
    }

    pub fn on_link_changed(&mut self, ctx: &mut Context, view: &RelayView<'_>, worker: NodeId, is_up: bool) {
        self.batches
            .values_mut()
            .filter(|staged| staged.worker == worker)
            .for_each(|staged| staged.last_offer = None);
        if let Some(contact) = self.workers.get_mut(&worker) {
            contact.silent_since = contact.is_in_pass.then_some(ctx.now.mono);
        }
        if is_up {
            self.set_failing(ctx, view, worker, false);
        }
    }

    pub fn on_report(&mut self, ctx: &mut Context, view: &RelayView<'_>, report: &BatchReport) {
        let staged = self.batches.get_mut(&report.batch).filter(|staged| staged.worker == report.worker);
        if let Some(offer) = staged.and_then(|staged| staged.last_offer.as_mut()) {
            offer.is_answered = true;
        }
        if let Some(contact) = self.workers.get_mut(&report.worker) {
            (contact.silent_since, contact.last_activity) = (None, Some(ctx.now.mono));
        }
        self.set_failing(ctx, view, report.worker, false);
    }

    fn set_failing(&mut self, ctx: &mut Context, view: &RelayView<'_>, worker: NodeId, is_failing: bool) {
        if is_failing {
            self.failing_workers.insert(worker);
        } else if !self.failing_workers.remove(&worker) {
            return;
        }
        view.jobs.announce(ctx, &PeerMessage::PassFailing(worker, is_failing));
    }

    pub fn advance(&mut self, ctx: &mut Context, view: &RelayView<'_>, wakeup: &mut Wakeup) {
        let assignment_of = |batch: &BatchRef, staged: &StagedBatch| {
            view.contacts.assignment(batch).filter(|assignment| assignment.worker == staged.worker)
        };
        self.batches.retain(|batch, staged| assignment_of(batch, staged).is_some());
        let needed: BTreeSet<Hash> =
            self.batches.values().flat_map(|staged| &staged.blobs).map(|blob| blob.hash).collect();
        self.fetches.retain(|hash, _| needed.contains(hash));
        self.failing_workers.retain(|worker| view.contacts.profile(*worker).is_some());
        let mut queues: BTreeMap<NodeId, Vec<(&Assignment, &mut StagedBatch)>> = BTreeMap::new();
        for (batch, staged) in &mut self.batches {
            let Some(assignment) = assignment_of(batch, staged) else { continue };
            if matches!(assignment.stage, Stage::Upload(..)) {
                staged.fetch_blobs(ctx, &mut self.fetches, wakeup);
            }
            queues.entry(staged.worker).or_default().push((assignment, staged));
        }
        self.workers.retain(|worker, _| queues.contains_key(worker));
        let mut failing = Vec::new();
        for (worker, mut queue) in queues {
            wakeup.is_due(ctx.now.mono + IDLE_INTERVAL);
            queue.sort_by_key(|(assignment, _)| assignment.queue_key());
            let contact = self.workers.entry(worker).or_default();
            contact.follow_passes(ctx, view, &mut queue, wakeup);
            if view.jobs.mesh_queries.is_linked(worker) {
                contact.send_offers(
                    ctx,
                    &mut queue,
                    &self.fetches,
                    self.failing_workers.contains(&worker),
                    wakeup,
                );
            } else if contact.is_in_pass
                && contact.last_activity.is_none_or(|at| wakeup.is_due(at + RETRY_INTERVAL))
            {
                contact.last_activity = Some(ctx.now.mono);
                wakeup.is_due(ctx.now.mono + RETRY_INTERVAL);
                let addresses = view.jobs.nodes.get(&worker).map(|info| info.socket_addresses());
                ctx.emit(Output::Dial { peer: worker, addresses: addresses.unwrap_or_default() });
            }
            if contact.silent_since.take_if(|since| wakeup.is_due(*since + PASS_TIMEOUT)).is_some() {
                failing.push(worker);
            }
        }
        failing.into_iter().for_each(|worker| self.set_failing(ctx, view, worker, true));
    }
}

/// The batches that are staged for one worker, most urgent first.
type Queue<'a> = [(&'a Assignment, &'a mut StagedBatch)];

impl WorkerContact {
    /// Notices when a planned pass over this node begins or ends.
    fn follow_passes(
        &mut self,
        ctx: &Context,
        view: &RelayView<'_>,
        queue: &mut Queue<'_>,
        wakeup: &mut Wakeup,
    ) {
        let (now, wall) = (ctx.now.mono, ctx.wall_time());
        let mut has_come =
            |time: Wall| wakeup.is_due(now + Duration::from_millis(time.0.saturating_sub(wall.0)));
        let mut is_in_pass = false;
        for (assignment, _) in queue.iter() {
            for leg in assignment.legs().filter(|leg| leg.station == ctx.me) {
                let is_open = has_come(leg.begins + DIAL_DELAY) && !has_come(leg.ends);
                is_in_pass |=
                    is_open && !view.contacts.is_pass_failing(assignment.worker, ctx.me, leg.begins);
            }
        }
        if is_in_pass == std::mem::replace(&mut self.is_in_pass, is_in_pass) {
            return;
        }
        self.silent_since = None;
        let is_linked =
            queue.first().is_some_and(|(_, staged)| view.jobs.mesh_queries.is_linked(staged.worker));
        if is_in_pass && !(is_linked && self.last_activity.is_some_and(|at| now < at + RETRY_INTERVAL)) {
            self.silent_since = Some(now);
            // A link may outlast its pass, so earlier offers and reports may never have arrived.
            queue.iter_mut().for_each(|(_, staged)| staged.last_offer = None);
        }
    }

    /// Offers each batch once per link, and again when its blobs have been staged. During a planned or failing
    /// pass, repeats one offer periodically to check the link.
    fn send_offers(
        &mut self,
        ctx: &mut Context,
        queue: &mut Queue<'_>,
        fetches: &BTreeMap<Hash, Fetch>,
        is_failing: bool,
        wakeup: &mut Wakeup,
    ) {
        let is_unanswered = |staged: &StagedBatch| staged.last_offer.is_some_and(|offer| !offer.is_answered);
        let mut unanswered = queue.iter().filter(|(_, staged)| is_unanswered(staged)).count();
        for (assignment, staged) in queue.iter_mut() {
            let is_new = staged.last_offer.is_none_or(|offer| offer.had_blobs != staged.has_blobs(fetches));
            if is_new && (unanswered < UNANSWERED_OFFERS_MAX || is_unanswered(staged)) {
                unanswered += usize::from(!is_unanswered(staged));
                self.offer(ctx, assignment, staged, fetches);
            }
        }
        let interval = if unanswered > 0 && self.is_in_pass { RETRY_INTERVAL } else { POLL_INTERVAL };
        if (self.is_in_pass || is_failing) && self.last_activity.is_none_or(|at| wakeup.is_due(at + interval))
        {
            let oldest = queue
                .iter_mut()
                .min_by_key(|(_, staged)| (!is_unanswered(staged), staged.last_offer.map(|offer| offer.at)));
            if let Some((assignment, staged)) = oldest {
                self.offer(ctx, assignment, staged, fetches);
                wakeup.is_due(ctx.now.mono + RETRY_INTERVAL);
            }
        }
    }

    fn offer(
        &mut self,
        ctx: &mut Context,
        assignment: &Assignment,
        staged: &mut StagedBatch,
        fetches: &BTreeMap<Hash, Fetch>,
    ) {
        let (now, has_blobs) = (ctx.now.mono, staged.has_blobs(fetches));
        if has_blobs {
            staged.blobs.iter().for_each(|blob| ctx.set_blob_shared(blob.hash, true));
        }
        staged.last_offer = Some(SentOffer { at: now, had_blobs: has_blobs, is_answered: false });
        self.last_activity = Some(now);
        self.silent_since = self.silent_since.or(self.is_in_pass.then_some(now));
        let offer = BatchOffer { batch: assignment.batch.clone(), order: staged.order.clone(), has_blobs };
        ctx.send(staged.worker, PeerMessage::OfferBatch(offer));
    }
}

impl StagedBatch {
    fn fetch_blobs(&self, ctx: &mut Context, fetches: &mut BTreeMap<Hash, Fetch>, wakeup: &mut Wakeup) {
        for &Pack { hash, size } in &self.blobs {
            let fetch = fetches.entry(hash).or_insert(Fetch::RetryAt(ctx.now.mono));
            if matches!(*fetch, Fetch::RetryAt(at) if wakeup.is_due(at)) {
                *fetch = Fetch::InFlight;
                ctx.emit(Output::Fetch { hash, size, providers: self.providers.clone() });
            }
        }
    }

    fn has_blobs(&self, fetches: &BTreeMap<Hash, Fetch>) -> bool {
        self.blobs.iter().all(|blob| fetches.get(&blob.hash) == Some(&Fetch::Done))
    }
}
