//! Keeps spare copies of components, finished jobs and ledgers.
//!
//! A holder offers an item to the other wanted holders until they confirm it. A confirmation lasts as long as the
//! link, so an idle mesh sends nothing. A node that is being retired confirms nothing, so a drain never relies on it.

use super::blobs::Blobs;
use super::jobs::{JobId, SpareJob, SpareJobs};
use super::ledgers::Ledgers;
use super::plan::Absences;
use super::{CopyReport, DataKind};
use crate::common::Backoff;
use crate::context::Context;
use crate::io::BatchId;
use crate::job::ticket::Pack;
use crate::peer_message::PeerMessage;
use crate::protocol::spares::{FinishedJob, Item, Ledger, SpareFetch, SpareMessage};
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName};
use orbweave_state::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of items in one message.
const OFFERED_ITEMS_MAX: usize = 64;
const OFFER_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Interval between plans while nothing is known to have changed. Jobs finish, and absent nodes time out.
const PLAN_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which a missing copy is reported.
const OVERDUE_AFTER: Duration = Duration::from_secs(120);

/// This node's part in keeping one item.
#[derive(Debug)]
pub(crate) struct Duty {
    /// The name under which the item is reported.
    pub name: String,
    /// The other nodes that should hold the item, and can confirm that.
    pub other_holders: Vec<NodeId>,
    /// For a component: its size, and the nodes from which to fetch it. Without any, only the disk is checked.
    pub search: Option<(u64, Arc<[NodeId]>)>,
}

/// The state of the node that the handling of offers depends on.
pub(crate) trait SpareSources {
    /// Returns whether this node is drained for good.
    fn is_retiring(&self) -> bool;
    /// Returns whether this node coordinates this job, and has all its results.
    fn has_finished_job(&self, name: &WorkloadName, identity: Hash) -> bool;
    /// Returns such a job, signed by this node.
    fn finished_job(&self, ctx: &Context, name: &WorkloadName, identity: Hash) -> Option<FinishedJob>;
    fn is_authorised(&self, ticket: &Record) -> bool;
}

/// The progress of offers to one peer.
#[derive(Debug, Default)]
struct Peer {
    confirmed: BTreeSet<Item>,
    /// The last item offered. The next offer starts after it, so that items that fail hold up no others.
    last_offered: Option<Item>,
    next_offer_at: Mono,
    unanswered_offers: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Spares {
    /// Each duty, with the time since which one of its copies has been missing.
    duties: BTreeMap<Item, (Duty, Option<Mono>)>,
    /// The items that are missing here or on another holder, each with the time of its next check. `None` makes the
    /// next tick check all duties.
    incomplete_items: Option<BTreeMap<Item, Mono>>,
    /// The components that workloads refer to.
    component_sizes: BTreeMap<Hash, u64>,
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes that have offered each component that is being fetched.
    offerers: BTreeMap<Hash, BTreeSet<NodeId>>,
    blobs: Blobs,
    jobs: SpareJobs,
    ledgers: Ledgers,
    absences: Absences,
    is_plan_outdated: bool,
    planned_at: Option<Mono>,
    /// Whether the plan was made for the retirement of this node.
    is_retiring: bool,
}

impl Spares {
    pub fn invalidate_plan(&mut self) {
        self.is_plan_outdated = true;
    }

    /// Forgets what a peer has confirmed, because it may have restarted with another disk.
    pub fn on_link_changed(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.incomplete_items = None;
        self.ledgers.forget_peer(peer);
        self.blobs.retry_now();
        self.invalidate_plan();
    }

    pub fn on_ledger_changed(&mut self, ledger: Ledger) {
        self.ledgers.on_changed(ledger);
    }

    pub fn ledger_version(&self, ledger: Ledger) -> Option<u64> {
        self.ledgers.version(ledger)
    }

    /// Prepares a tick, and returns whether it needs a new plan. `pause` grows with the cost of a plan. It exceeds
    /// [`PLAN_INTERVAL`] only while nothing has changed and no job or schedule depends on the plan.
    pub fn needs_plan(
        &mut self,
        ctx: &Context,
        is_retiring: bool,
        pause: Duration,
        has_jobs_or_schedules: bool,
    ) -> bool {
        if std::mem::replace(&mut self.is_retiring, is_retiring) != is_retiring && is_retiring {
            self.peers.clear();
            self.incomplete_items = None;
            self.blobs.forget_failures();
            self.ledgers.on_changed(Ledger::Audit);
        }
        self.is_plan_outdated |= self.ledgers.advance_versions(ctx, is_retiring);
        let interval = match (self.is_plan_outdated, has_jobs_or_schedules) {
            (true, _) => pause.min(PLAN_INTERVAL),
            (false, true) => PLAN_INTERVAL,
            (false, false) => pause.max(PLAN_INTERVAL),
        };
        is_retiring || self.planned_at.is_none_or(|at| ctx.now.mono >= at + interval)
    }

    pub fn set_absent_nodes(&mut self, now: Mono, absent: &BTreeSet<NodeId>) {
        self.absences.update(now, absent);
    }

    pub fn absence_of(&self, now: Mono, node: NodeId) -> Option<Duration> {
        self.absences.duration(now, node)
    }

    /// Replaces the plan.
    pub fn set_plan(&mut self, now: Mono, duties: Vec<(Item, Duty)>, component_sizes: BTreeMap<Hash, u64>) {
        let mut before = std::mem::take(&mut self.duties);
        for (item, duty) in duties {
            let known = before.remove(&item);
            for holder in duty
                .other_holders
                .iter()
                .filter(|node| known.as_ref().is_none_or(|(known, _)| !known.other_holders.contains(node)))
            {
                self.peers.entry(*holder).or_default().next_offer_at = now;
            }
            self.duties.insert(item, (duty, known.and_then(|(_, since)| since)));
        }
        self.peers.values_mut().for_each(|peer| peer.confirmed.retain(|item| self.duties.contains_key(item)));
        let outputs: BTreeSet<Hash> = self.jobs.outputs().collect();
        self.blobs.retain(|hash| component_sizes.contains_key(hash) || outputs.contains(hash));
        self.offerers.retain(|hash, _| component_sizes.contains_key(hash));
        self.component_sizes = component_sizes;
        self.incomplete_items = None;
        (self.is_plan_outdated, self.planned_at) = (false, Some(now));
    }

    /// Starts the fetches and sends the offers that are due. Called once a second.
    pub fn tick(&mut self, ctx: &mut Context) {
        let (now, mut recipients) = (ctx.now.mono, BTreeSet::new());
        let all_items = || self.duties.keys().map(|item| (item.clone(), now)).collect();
        self.incomplete_items.get_or_insert_with(all_items).retain(|item, check_at| {
            if now < *check_at {
                return true;
            }
            let Some((duty, missing_since)) = self.duties.get_mut(item) else { return false };
            if let (Item::Component(hash), Some((size, providers))) = (item, &duty.search) {
                self.blobs.search(now, Pack { hash: *hash, size: *size }, providers);
                *check_at = self.blobs.retry_at(hash).unwrap_or(now);
            }
            let is_held = holds(&self.blobs, item) == Some(true);
            let mut lacking = lacking_holders(&self.peers, item, duty).filter(|_| is_held).peekable();
            *missing_since = lacking.peek().map(|_| missing_since.unwrap_or(now));
            recipients.extend(lacking);
            !is_held || missing_since.is_some()
        });
        self.blobs.start_fetches(ctx);
        for peer in recipients {
            if self.peers.get(&peer).is_none_or(|peer| now >= peer.next_offer_at) {
                self.send_offer(ctx, peer);
            }
        }
    }

    fn send_offer(&mut self, ctx: &mut Context, to: NodeId) {
        let peer = self.peers.entry(to).or_default();
        let is_pending = |(item, (duty, _)): &(&Item, &(Duty, _))| {
            duty.other_holders.contains(&to)
                && !peer.confirmed.contains(item)
                && holds(&self.blobs, item) == Some(true)
        };
        let last = peer.last_offered.as_ref();
        let later = self.duties.range((last.map_or(Unbounded, Excluded), Unbounded));
        let earlier = self.duties.iter().take_while(|(item, _)| Some(*item) <= last);
        let pending = later.chain(earlier).filter(is_pending).map(|(item, _)| item.clone());
        let items: Vec<Item> = pending.take(OFFERED_ITEMS_MAX).collect();
        let failures = if self.is_retiring { 0 } else { peer.unanswered_offers };
        peer.next_offer_at = ctx.now.mono + OFFER_BACKOFF.delay_after_failures(failures);
        peer.unanswered_offers = peer.unanswered_offers.saturating_add(1);
        if let Some(last) = items.last() {
            peer.last_offered = Some(last.clone());
            ctx.send(to, PeerMessage::Spares(SpareMessage::Offer(items)));
        }
    }

    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        node: &dyn SpareSources,
        from: NodeId,
        message: SpareMessage,
    ) {
        let accepts = !node.is_retiring() && ctx.disk.is_writable();
        match message {
            SpareMessage::Offer(items) if accepts => self.on_offer(ctx, node, from, items),
            SpareMessage::Job(job) if accepts => {
                // A former coordinator of a schedule must not take the names of future ticks.
                let has_begun = |ticket: &Record| ticket.hlc().wall <= ctx.wall_time();
                if let Some((id, job)) = SpareJob::open(ctx, *job)
                    .filter(|(_, job)| has_begun(&job.ticket) && node.is_authorised(&job.ticket))
                {
                    self.jobs.receive(&mut self.blobs, from, id, job);
                    self.store_complete_jobs(ctx);
                }
            }
            SpareMessage::Offer(_) | SpareMessage::Job(_) => {}
            SpareMessage::Held(items) => {
                let Some(peer) = self.peers.get_mut(&from) else { return };
                let before = peer.confirmed.len();
                peer.confirmed.extend(items.into_iter().filter(|item| self.duties.contains_key(item)));
                if peer.confirmed.len() > before {
                    (peer.unanswered_offers, peer.next_offer_at) = (0, ctx.now.mono);
                }
                // The peer had nothing to fetch, as after a reconnection, so the next offer need not wait for a tick.
                if peer.confirmed.len() - before >= OFFERED_ITEMS_MAX {
                    self.send_offer(ctx, from);
                }
            }
            SpareMessage::RequestJob(name, identity) => {
                let duty = self.duties.get(&Item::Job(name.clone(), identity));
                if duty.is_some_and(|(duty, _)| duty.other_holders.contains(&from)) {
                    let own = node.finished_job(ctx, &name, identity);
                    let job = own.or_else(|| Some(self.jobs.get(&(name, identity))?.job.clone()));
                    job.into_iter().for_each(|job| {
                        ctx.send(from, PeerMessage::Spares(SpareMessage::Job(Box::new(job))))
                    });
                }
            }
        }
        self.blobs.start_fetches(ctx);
    }

    fn on_offer(&mut self, ctx: &mut Context, node: &dyn SpareSources, from: NodeId, mut items: Vec<Item>) {
        let mut free_capacity = self.jobs.free_capacity();
        items.truncate(OFFERED_ITEMS_MAX);
        items.retain(|item| match item {
            Item::Ledger(ledger, version) => self.ledgers.merge(ctx, from, *ledger, *version),
            Item::Component(hash) if self.blobs.is_stored(hash) == Some(true) => true,
            Item::Component(hash) => {
                if let Some(size) = self.component_sizes.get(hash).copied() {
                    self.blobs.request_from(Pack { hash: *hash, size }, from);
                    self.offerers.entry(*hash).or_default().insert(from);
                }
                false
            }
            Item::Job(name, identity) => {
                let id = (name.clone(), *identity);
                let is_held = node.has_finished_job(name, *identity) || self.jobs.get(&id).is_some();
                if !is_held && !self.jobs.is_known(&id) && free_capacity > 0 {
                    free_capacity -= 1;
                    ctx.send(from, PeerMessage::Spares(SpareMessage::RequestJob(id.0, id.1)));
                }
                is_held
            }
        });
        if !items.is_empty() {
            ctx.send(from, PeerMessage::Spares(SpareMessage::Held(items)));
        }
    }

    /// Handles the end of a transfer. Confirms the copy, unless this node `is_retiring`.
    pub fn on_fetched(&mut self, ctx: &mut Context, fetch: SpareFetch, is_stored: bool, is_retiring: bool) {
        let (item, offerers) = match fetch {
            SpareFetch::Ledger { ledger, source, version } => {
                self.ledgers.on_fetched(source, ledger, is_stored.then_some(version));
                (Item::Ledger(ledger, version), [source].into())
            }
            SpareFetch::Blob { blob: Pack { hash, .. }, .. } => {
                self.blobs.on_fetched(ctx.now.mono, hash, is_stored);
                if let Some(items) = &mut self.incomplete_items {
                    items.entry(Item::Component(hash)).and_modify(|check_at| *check_at = ctx.now.mono);
                }
                if !is_stored || is_retiring {
                    self.jobs.on_fetch_failed(hash);
                }
                self.store_complete_jobs(ctx);
                self.blobs.start_fetches(ctx);
                (Item::Component(hash), self.offerers.remove(&hash).unwrap_or_default())
            }
        };
        for to in offerers.into_iter().filter(|_| is_stored && !is_retiring) {
            ctx.send(to, PeerMessage::Spares(SpareMessage::Held(vec![item.clone()])));
        }
    }

    fn store_complete_jobs(&mut self, ctx: &mut Context) {
        for (from, (name, identity)) in self.jobs.store_complete(ctx, &self.blobs) {
            ctx.send_after_commit(
                from,
                PeerMessage::Spares(SpareMessage::Held(vec![Item::Job(name, identity)])),
            );
            self.is_plan_outdated = true;
        }
    }

    pub fn on_persisted(&mut self, batch: BatchId) {
        self.jobs.on_persisted(batch);
    }

    pub fn restore_job(&mut self, ctx: &mut Context, job: FinishedJob) {
        if let Some((id, job)) = SpareJob::open(ctx, job) {
            self.jobs.restore(ctx, id, job);
        }
    }

    pub fn rewrite(&self, ctx: &mut Context) {
        self.jobs.rewrite(ctx);
    }

    /// Drops the jobs whose deadline lies before `horizon`. Returns the outputs of all jobs dropped since the last call.
    pub fn expire_jobs(&mut self, ctx: &mut Context, horizon: Wall) -> Vec<Hash> {
        self.jobs.expire(ctx, horizon);
        self.jobs.take_retired_outputs()
    }

    pub fn jobs(&self) -> impl Iterator<Item = (&JobId, &SpareJob)> {
        self.jobs.iter()
    }

    pub fn job_outputs(&self) -> impl Iterator<Item = Hash> {
        self.jobs.outputs()
    }

    /// Returns whether [`Self::reports`] covers everything that this node must hand over before it is retired.
    pub fn has_planned_retirement(&self) -> bool {
        self.is_retiring
            && !self.is_plan_outdated
            && !self.ledgers.has_unversioned_change()
            && self.duties.keys().all(|item| holds(&self.blobs, item).is_some())
    }

    /// Describes the items that this node holds, and has a duty for. A retiring node does not count itself.
    pub fn reports(&self, now: Mono) -> impl Iterator<Item = CopyReport> {
        let held = self.duties.iter().filter(|(item, _)| holds(&self.blobs, item) == Some(true));
        held.map(move |(item, (duty, missing_since))| {
            let next_holders: Vec<NodeId> = lacking_holders(&self.peers, item, duty).collect();
            let wanted = duty.other_holders.len() + usize::from(!self.is_retiring);
            CopyReport {
                kind: match item {
                    Item::Ledger(Ledger::Audit, _) => DataKind::AuditLog,
                    Item::Ledger(Ledger::Tickets, _) => DataKind::Tickets,
                    Item::Component(_) => DataKind::Component,
                    Item::Job(..) => DataKind::Job,
                },
                name: duty.name.clone(),
                held: wanted - next_holders.len(),
                wanted,
                is_overdue: !next_holders.is_empty()
                    && missing_since.is_some_and(|since| now >= since + OVERDUE_AFTER),
                next_holders,
            }
        })
    }
}

/// Returns whether this node holds the item of one of its duties, or `None` if it does not know yet.
fn holds(blobs: &Blobs, item: &Item) -> Option<bool> {
    if let Item::Component(hash) = item { blobs.is_stored(hash) } else { Some(true) }
}

fn lacking_holders<'a>(
    peers: &'a BTreeMap<NodeId, Peer>,
    item: &'a Item,
    duty: &'a Duty,
) -> impl Iterator<Item = NodeId> {
    duty.other_holders
        .iter()
        .copied()
        .filter(|node| peers.get(node).is_none_or(|peer| !peer.confirmed.contains(item)))
}
