//! Keeps three copies of every store and of the data of exclusive work, by replacing voters.
//!
//! Each node publishes its part in a [`Roster`] record, and reacts to those of the others. A record is durable
//! before it is visible, and reconciliation repeats it, so the protocol has no messages of its own.
//!
//! 1. The first live voter [plans](planning) the next voters, and invites them.
//! 2. They [copy](roles) the data while the current voters serve.
//! 3. The current voters [agree](election) on them. The signatures of a majority extend the [history](history),
//!    by which any node finds the current voters from those in the specification.
//! 4. `leases` seals the current set, and the next one takes over.
//!
//! Safety rests on the seals alone. The election ensures that the voters never seal for different successors.

mod drift;
mod election;
mod history;
mod planning;
mod remote;
mod report;
mod roles;
pub(crate) mod view;

pub(crate) use planning::{first_voters, repaired_now};
pub(crate) use remote::RemoteVoters;

use crate::context::Context;
use crate::durability::roster::{CopyProgress, EARLIER_MAX, HISTORY_MAX, Roster, USAGES_MAX, Usage};
use crate::durability::{MAINTENANCE_TIME, Obstacle, REPLACE_AFTER, VoterOrder};
use crate::exclusive::{Change, Exclusive};
use crate::replica::Digest;
use crate::replica::plan::CopyPlan;
use drift::Drift;
use history::History;
use orbweave_model::{Mono, NodeId, WorkloadName, wire};
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use view::{Group, Local, Reach};

/// A voter waits so long for each live voter before it, and then invites new voters itself.
const TURN: Duration = Duration::from_secs(5);
/// An invited node that has not responded, or has made no progress, for so long gives way to another.
const RESPONDS_WITHIN: Duration = Duration::from_secs(15);
const PROGRESSES_WITHIN: Duration = Duration::from_secs(600);
/// It is the last choice for so long.
const AVOIDED: Duration = Duration::from_secs(600);
/// A voter looks for writes that it missed this soon after any voter was unreachable, and this often even if no
/// [digests](drift) differ.
const CATCH_UP_AFTER: Duration = Duration::from_secs(2);
const CATCH_UP_EVERY: (Duration, Duration) = (Duration::from_secs(3_000), Duration::from_secs(4_200));
/// Between two rosters that differ only in progress, or in sizes.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
const USAGE_EVERY: Duration = Duration::from_secs(2);
/// Sizes that have changed by less than this part are published only after the longer time.
const USAGE_STEP: u64 = 8;
const SMALL_USAGE_EVERY: Duration = Duration::from_secs(60);

/// This node's part in choosing voters.
#[derive(Debug)]
pub(crate) struct Voters {
    groups: BTreeMap<WorkloadName, State>,
    /// Groups to review.
    touched: BTreeSet<WorkloadName>,
    /// Since when voters have been unreachable.
    missing: BTreeMap<NodeId, Mono>,
    /// Invited nodes that failed, and until when they are the last choice.
    avoided: BTreeMap<NodeId, Mono>,
    replace_after: Duration,
}

#[derive(Debug, Default)]
struct State {
    history: History,
    /// The roster that this node published last.
    own: Option<Roster>,
    published_at: Mono,
    usage_at: Mono,
    /// Since when it has seen the need for a change.
    wanted_since: Option<Mono>,
    /// The last progress of each invited node, and when it was made.
    progress: BTreeMap<NodeId, (Option<CopyProgress>, Mono)>,
    /// The proposed voters that have stopped making progress.
    stalled: BTreeSet<NodeId>,
    campaign: election::Campaign,
    /// When it next looks for writes that it missed. That is at once after a start.
    next_catch_up: Mono,
    drift: Drift,
    /// The nodes that it deals with in this group. Empty unless it is, was or will be a voter.
    peers: BTreeSet<NodeId>,
    holds_data: bool,
    is_replaced: bool,
}

impl Default for Voters {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            touched: BTreeSet::new(),
            missing: BTreeMap::new(),
            avoided: BTreeMap::new(),
            replace_after: REPLACE_AFTER,
        }
    }
}

impl Voters {
    pub fn set_replace_after(&mut self, delay: Duration) {
        self.replace_after = delay;
    }

    pub fn touch(&mut self, name: &WorkloadName) {
        self.touched.insert(name.clone());
    }

    /// Marks the groups in which this node has a part for review, and forgets what has expired.
    pub fn tick(&mut self, now: Mono) {
        let involved = self.groups.iter().filter(|(_, state)| !state.peers.is_empty() || !state.is_replaced);
        self.touched.extend(involved.map(|(name, _)| name.clone()));
        self.avoided.retain(|_, until| now < *until);
        let groups = &self.groups;
        self.missing.retain(|node, _| groups.values().any(|state| state.peers.contains(node)));
    }

    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    pub fn take_touched(&mut self) -> BTreeSet<WorkloadName> {
        std::mem::take(&mut self.touched)
    }

    /// The workload has no voters any more.
    pub fn forget(&mut self, name: &WorkloadName) {
        // Its own roster stays: the specification may come back.
        match self.groups.get_mut(name) {
            Some(state) if state.own.is_some() => {
                *state = State { own: state.own.take(), ..State::default() }
            }
            _ => drop(self.groups.remove(name)),
        }
    }

    /// The nodes that this one deals with in a group.
    pub fn peers(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        self.groups.get(name).into_iter().flat_map(|state| state.peers.iter().copied())
    }

    /// Whether this node is a voter, a future one, or a previous one that is still needed.
    pub fn holds_data(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.holds_data)
    }

    /// Whether others have all of a workload's data, so that this node may delete its own.
    pub fn is_replaced(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.is_replaced)
    }

    /// The term whose data this node no longer has.
    pub fn discarded(&self, name: &WorkloadName) -> Option<Change> {
        self.groups.get(name)?.own.as_ref()?.discarded
    }

    /// The copy that this node needs.
    pub fn copy_plan(&self, now: Mono, group: &Group<'_>) -> Option<CopyPlan> {
        let is_behind = self.groups.get(group.name).is_some_and(|state| state.next_catch_up <= now);
        group.copy_plan(self.discarded(group.name), is_behind)
    }

    pub fn on_caught_up(&mut self, ctx: &mut Context, name: &WorkloadName) {
        if let Some(state) = self.groups.get_mut(name) {
            state.drift.on_caught_up(ctx.now.mono, state.next_catch_up);
            state.next_catch_up = ctx.now.mono + ctx.jitter(CATCH_UP_EVERY.0, CATCH_UP_EVERY.1);
        }
    }

    /// Schedules a catch-up if digests have differed. Returns whether the local one is to be sent now.
    pub fn check_drift(&mut self, now: Mono, name: &WorkloadName, own: Digest) -> bool {
        let Some(state) = self.groups.get_mut(name) else { return false };
        if state.drift.needs_catch_up(now, own.keys) {
            state.next_catch_up = state.next_catch_up.min(now);
        }
        state.drift.is_due(now, own.sum)
    }

    /// The digest of one of the current `voters`.
    pub fn on_digest(
        &mut self,
        now: Mono,
        name: &WorkloadName,
        (from, voters): (NodeId, &[NodeId]),
        (theirs, own): (u64, Digest),
    ) {
        if let Some(state) = self.groups.get_mut(name) {
            state.drift.on_digest(now, (from, voters), theirs, own.sum);
        }
    }

    /// A roster of this node from its disk, or from a peer that remembers more than its disk does.
    pub fn adopt(&mut self, name: &WorkloadName, mut roster: Roster) {
        let state = self.groups.entry(name.clone()).or_default();
        if let Some(own) = state.own.take() {
            let rank = |roster: &Roster| {
                let election = roster.election.as_ref();
                election.map(|e| (e.after, e.promised, e.accepted.as_ref().map(|accepted| accepted.round)))
            };
            if rank(&own) > rank(&roster) {
                roster.election = own.election;
            }
            roster.discarded = roster.discarded.max(own.discarded);
            // It differs from the next roster, so that one is published.
            roster.zone.clear();
        }
        state.own = Some(roster);
        self.touch(name);
    }

    /// Takes the next step in a group, and publishes this node's roster if it has changed.
    pub fn review(&mut self, ctx: &mut Context, group: &Group<'_>, local: Local<'_>) {
        let now = ctx.now.mono;
        let is_learner = group.is_learner(ctx.me);
        let is_voter = group.voters.lenders().contains(&ctx.me);
        let is_replaced = !is_voter && !is_learner && group.may_delete_data(ctx.me);
        let is_involved = is_voter || is_learner || (group.voters.names(&ctx.me) && !is_replaced);
        let mut peers = BTreeSet::new();
        if is_involved {
            peers.extend(group.voters.lenders().iter().chain(group.previous()).copied());
            peers.extend(group.invited());
        }
        let missing = if is_voter { self.note_missing(now, group) } else { Vec::new() };
        let invitation = self.invite(ctx, group);
        let state = self.groups.entry(group.name.clone()).or_default();
        (state.peers, state.holds_data, state.is_replaced) = (peers, is_involved, is_replaced);
        let is_missed = |voter: &NodeId| {
            group.is_alive(*voter)
                && group.rosters.get(voter).is_some_and(|roster| roster.missing.contains(&ctx.me))
        };
        if !missing.is_empty() || !group.tenure.is_current || group.voters.lenders().iter().any(is_missed) {
            state.next_catch_up = now + CATCH_UP_AFTER;
        }
        if !is_involved && state.own.is_none() {
            return;
        }
        let mut roster = state.own.clone().unwrap_or_default();
        if is_involved {
            roster.life = local.life.map(|life| (life, local.info.generation));
            roster.certificate = local.info.certificate.to_vec();
            (roster.zone, roster.addresses) = (local.info.zone.clone(), local.info.addresses.clone());
        }
        roster.history = state.history.merged_with(&roster.history);
        if !is_involved && group.others_have(&roster.history) {
            roster.history.clear();
        }
        if let Some(votes) = group.votes.get(&ctx.me) {
            roster.term = votes.change.unwrap_or_default();
            roster.seal = votes.seals.iter().flatten().last().filter(|_| group.since.is_some()).cloned();
        }
        if !is_voter && (is_learner || is_replaced) {
            roster.discarded = Some(group.tenure.term);
        }
        roster.has_data = is_involved && !group.tenure.is_lost && roster.discarded != Some(roster.term);
        let is_ready = |order: &&VoterOrder| group.are_ready(&order.voters, &state.stalled);
        let target = invitation.as_ref().filter(is_ready).map(|order| &*order.voters);
        roster.election = state.campaign.step(ctx, group, roster.election.take(), target);
        (roster.invitation, roster.missing) = (invitation, missing);
        roster.lost_objects = if is_voter { local.lost_objects } else { 0 };
        // The data of exclusive work is small, and moves with the switch.
        let ready = CopyProgress { base: group.voters.change(), percent: 100, is_ready: true };
        let copy = if group.since.is_some() { local.copy } else { is_learner.then_some(ready) };
        let mut usage = if is_voter && group.tenure.is_current { local.usage } else { Vec::new() };
        usage.truncate(USAGES_MAX);
        state.publish(ctx, group.name, roster, (copy, usage));
    }

    /// Notes since when the voters of a group have been unreachable, and returns those that are.
    fn note_missing(&mut self, now: Mono, group: &Group<'_>) -> Vec<NodeId> {
        let mut missing = Vec::new();
        for voter in group.voters.lenders() {
            if group.nodes.member(*voter).reach == Reach::Alive {
                self.missing.remove(voter);
            } else {
                self.missing.entry(*voter).or_insert(now);
                missing.push(*voter);
            }
        }
        missing
    }

    /// Whether a voter has been unreachable for so long that it is replaced.
    fn is_overdue(&self, now: Mono, node: NodeId, keeps_data: bool) -> bool {
        let delay = if keeps_data { self.replace_after.max(MAINTENANCE_TIME) } else { self.replace_after };
        self.missing.get(&node).is_some_and(|since| now.since(*since) >= delay)
    }

    /// The voters that this node proposes, if it is its turn.
    fn invite(&mut self, ctx: &Context, group: &Group<'_>) -> Option<VoterOrder> {
        let (now, after) = (ctx.now.mono, group.voters.change());
        let may_propose = group.tenure.is_current && !group.tenure.is_lost && group.is_followed();
        let wanted = if may_propose { self.plan(now, group).ok().flatten() } else { None };
        let state = self.groups.entry(group.name.clone()).or_default();
        let Some(voters) = wanted else {
            state.wanted_since = None;
            state.progress.clear();
            return None;
        };
        let since = *state.wanted_since.get_or_insert(now);
        let earlier = group.voters.lenders().iter().take_while(|voter| **voter != ctx.me);
        let earlier: Vec<NodeId> = earlier.copied().filter(|voter| group.can_elect(*voter)).collect();
        let is_proposed = earlier.iter().any(|voter| group.invitation_of(*voter).is_some());
        if is_proposed || now < since + TURN * earlier.len() as u32 {
            return None;
        }
        state.progress.retain(|node, _| voters.contains(node));
        state.stalled.clear();
        for node in &voters {
            let copy = group.progress_of(*node);
            let (last, at) = state.progress.entry(*node).or_insert((copy, now));
            if *last != copy {
                (*last, *at) = (copy, now);
            }
            let within = if copy.is_some() { PROGRESSES_WITHIN } else { RESPONDS_WITHIN };
            let is_stalled = now.since(*at) >= within && !copy.is_some_and(|copy| copy.is_ready);
            state.stalled.extend(is_stalled.then_some(*node));
            if (is_stalled || !group.is_alive(*node)) && !group.voters.lenders().contains(node) {
                self.avoided.insert(*node, now + AVOIDED);
            }
        }
        Some(VoterOrder { after, voters })
    }

    /// The next voters: none if the current ones are fine, or the reason why they cannot be replaced.
    fn plan(&self, now: Mono, group: &Group<'_>) -> Result<Option<Vec<NodeId>>, Obstacle> {
        let is_overdue = |node, keeps_data| self.is_overdue(now, node, keeps_data);
        let wanted = planning::next_voters(group, is_overdue, |node| self.avoided.contains_key(&node));
        let is_full = self.groups.get(group.name).is_some_and(|state| state.history.len() >= HISTORY_MAX);
        if is_full && matches!(wanted, Ok(Some(_))) { Err(Obstacle::HistoryFull) } else { wanted }
    }

    /// The current voters, from those in the specification and the changes since.
    pub fn resolve(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        seen: &view::Seen,
        first: Exclusive,
    ) -> Exclusive {
        self.touch(name);
        self.groups.entry(name.clone()).or_default().history.resolve(ctx, name, seen, first)
    }
}

impl State {
    /// Publishes a roster if it has changed. Progress and sizes change all the time, so they alone wait.
    fn publish(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        mut roster: Roster,
        (copy, usage): (Option<CopyProgress>, Vec<Usage>),
    ) {
        let now = ctx.now.mono;
        let stage = |copy: Option<CopyProgress>| copy.map(|copy| (copy.base, copy.is_ready));
        let usage_every = if differs_much(&roster.usage, &usage) { USAGE_EVERY } else { SMALL_USAGE_EVERY };
        let is_due = self.own.as_ref() != Some(&roster)
            || stage(roster.copy) != stage(copy)
            || (roster.copy != copy && now >= self.published_at + PROGRESS_EVERY)
            || (roster.usage != usage && now >= self.usage_at + usage_every);
        if !is_due || !ctx.disk.writes() {
            return;
        }
        if roster.usage != usage {
            self.usage_at = now;
        }
        (roster.copy, roster.usage) = (copy, usage);
        roster.history.drain(..roster.history.len().saturating_sub(HISTORY_MAX + EARLIER_MAX));
        ctx.publish(RecordKind::ROSTER, name.as_str(), wire::encode(&roster), Vec::new());
        (self.own, self.published_at) = (Some(roster), now);
    }
}

fn differs_much(old: &[Usage], new: &[Usage]) -> bool {
    let differs = |(old, new): (&Usage, &Usage)| {
        old.store != new.store || old.bytes.abs_diff(new.bytes) > old.bytes / USAGE_STEP
    };
    old.len() != new.len() || old.iter().zip(new).any(differs)
}

#[cfg(test)]
mod tests;
