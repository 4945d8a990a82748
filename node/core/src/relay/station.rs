//! Stages batches on a ground node, offers them to their workers, and reports passes that fail.

use super::{RelayView, Wakeup};
use crate::contacts::{Assignment, BatchRef, Contacts, Stage};
use crate::context::Context;
use crate::io::Output;
use crate::job::ticket::Pack;
use crate::protocol::assignment::{AssignmentMessage, BatchOffer, BatchOrder, BatchReport};
use orbweave_model::{Hash, Mono, NodeId};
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

#[derive(Debug)]
struct StagedBatch {
    worker: NodeId,
    order: BatchOrder,
    blobs: Vec<Pack>,
    providers: Vec<NodeId>,
    /// Whether a pass that is planned for the batch is in progress here.
    is_in_pass: bool,
    /// The time of the last offer over the current link, and whether the blobs were staged then.
    last_offer: Option<(Mono, bool)>,
    /// Since when a report is awaited in a planned pass.
    silent_since: Option<Mono>,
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
    last_dial_by_worker: BTreeMap<NodeId, Mono>,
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
            is_in_pass: false,
            last_offer: None,
            silent_since: None,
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
        for staged in self.batches.values_mut().filter(|staged| staged.worker == worker) {
            (staged.last_offer, staged.silent_since) = (None, staged.is_in_pass.then_some(ctx.now.mono));
        }
        if is_up {
            self.set_failing(ctx, view, worker, false);
        }
    }

    pub fn on_report(&mut self, ctx: &mut Context, view: &RelayView<'_>, report: &BatchReport) {
        if let Some(staged) =
            self.batches.get_mut(&report.batch).filter(|staged| staged.worker == report.worker)
        {
            staged.silent_since = None;
        }
        self.set_failing(ctx, view, report.worker, false);
    }

    fn set_failing(&mut self, ctx: &mut Context, view: &RelayView<'_>, worker: NodeId, is_failing: bool) {
        if is_failing {
            self.failing_workers.insert(worker);
        } else if !self.failing_workers.remove(&worker) {
            return;
        }
        view.jobs.announce(ctx, &AssignmentMessage::PassFailing(worker, is_failing));
    }

    pub fn advance(&mut self, ctx: &mut Context, view: &RelayView<'_>, wakeup: &mut Wakeup) {
        let (now, wall, me) = (ctx.now.mono, ctx.wall_time(), ctx.me);
        let assignment_of = |batch: &BatchRef, staged: &StagedBatch| {
            view.contacts.assignment(batch).filter(|assignment| assignment.worker == staged.worker)
        };
        self.batches.retain(|batch, staged| assignment_of(batch, staged).is_some());
        let needed: BTreeSet<Hash> =
            self.batches.values().flat_map(|staged| &staged.blobs).map(|blob| blob.hash).collect();
        self.fetches.retain(|hash, _| needed.contains(hash));
        self.last_dial_by_worker.retain(|_, at| now < *at + RETRY_INTERVAL);
        self.failing_workers.retain(|worker| view.contacts.profile(*worker).is_some());
        let mut failing = BTreeSet::new();
        for (batch, staged) in &mut self.batches {
            let Some(assignment) = assignment_of(batch, staged) else { continue };
            wakeup.is_due(now + IDLE_INTERVAL);
            if matches!(assignment.stage, Stage::Upload(..)) {
                staged.fetch_blobs(ctx, &mut self.fetches, wakeup);
            }
            let mut is_in_pass = false;
            for leg in assignment.legs().filter(|leg| leg.station == me && wall < leg.ends) {
                let wait = Duration::from_millis((leg.begins + DIAL_DELAY).0.saturating_sub(wall.0));
                is_in_pass |= wakeup.is_due(now + wait)
                    && !view.contacts.is_pass_failing(staged.worker, me, leg.begins);
            }
            if is_in_pass != std::mem::replace(&mut staged.is_in_pass, is_in_pass) {
                staged.silent_since = is_in_pass.then_some(now);
                // A link may outlive its pass, so an earlier offer may never have arrived.
                staged.last_offer.take_if(|_| is_in_pass);
            }
            if view.jobs.mesh_queries.is_linked(staged.worker) {
                staged.offer_if_due(ctx, batch, &self.fetches, wakeup);
            } else if is_in_pass {
                if self.last_dial_by_worker.get(&staged.worker).is_none() {
                    self.last_dial_by_worker.insert(staged.worker, now);
                    let addresses = view.jobs.nodes.get(&staged.worker).map(|info| info.socket_addresses());
                    ctx.emit(Output::Dial { peer: staged.worker, addresses: addresses.unwrap_or_default() });
                }
                self.last_dial_by_worker.get(&staged.worker).map(|at| wakeup.is_due(*at + RETRY_INTERVAL));
            }
            if staged.silent_since.take_if(|since| wakeup.is_due(*since + PASS_TIMEOUT)).is_some() {
                failing.insert(staged.worker);
            }
        }
        failing.into_iter().for_each(|worker| self.set_failing(ctx, view, worker, true));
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

    /// Offers the batch once per link, again when its blobs have been staged, and periodically during a
    /// planned pass.
    fn offer_if_due(
        &mut self,
        ctx: &mut Context,
        batch: &BatchRef,
        fetches: &BTreeMap<Hash, Fetch>,
        wakeup: &mut Wakeup,
    ) {
        let now = ctx.now.mono;
        let has_blobs = self.blobs.iter().all(|blob| fetches.get(&blob.hash) == Some(&Fetch::Done));
        let interval = if self.silent_since.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL };
        let is_due = self.last_offer.is_none_or(|(at, had_blobs)| {
            had_blobs != has_blobs || (self.is_in_pass && wakeup.is_due(at + interval))
        });
        if !is_due {
            return;
        }
        if has_blobs {
            self.blobs.iter().for_each(|blob| ctx.set_blob_shared(blob.hash, true));
        }
        self.last_offer = Some((now, has_blobs));
        if self.is_in_pass {
            self.silent_since.get_or_insert(now);
            wakeup.is_due(now + RETRY_INTERVAL);
        }
        let offer = BatchOffer { batch: batch.clone(), order: self.order.clone(), has_blobs };
        ctx.send_assignment_message(self.worker, AssignmentMessage::Offer(offer));
    }
}
