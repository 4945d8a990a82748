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

pub(crate) use planning::{first_voters, voters_after_immediate_repair};
pub(crate) use remote::RemoteVoters;

use crate::context::Context;
use crate::durability::roster::{
    CopyProgress, EARLIER_DECISIONS_MAX, HISTORY_MAX, Roster, USAGES_MAX, Usage,
};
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
use view::{Group, Local, Reachability};

/// Time that a voter waits per higher-ranked live voter before it invites new voters itself.
const INVITE_DELAY_PER_RANK: Duration = Duration::from_secs(5);
/// Time after which an invited node that has not responded is replaced by another. `COPY_STALL_TIMEOUT`
/// applies instead once the node has started to copy.
const INVITE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for which an invited node that stalled or became unreachable is the last choice as a voter.
const AVOID_DURATION: Duration = Duration::from_secs(600);
/// Delay before a voter checks for missed writes after any voter was unreachable. It also checks every
/// `CATCH_UP_INTERVAL`, even if no [digests](drift) differ.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);
const CATCH_UP_INTERVAL: (Duration, Duration) = (Duration::from_secs(3_000), Duration::from_secs(4_200));
/// Minimum interval between rosters that differ only in copy progress. `USAGE_INTERVAL` is the equivalent for
/// store sizes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const USAGE_INTERVAL: Duration = Duration::from_secs(2);
/// A store size that changes by at most its previous value divided by this is published only after
/// `SMALL_USAGE_INTERVAL`.
const USAGE_CHANGE_DIVISOR: u64 = 8;
const SMALL_USAGE_INTERVAL: Duration = Duration::from_secs(60);

/// This node's state in the voter replacement protocol.
#[derive(Debug)]
pub(crate) struct Voters {
    groups: BTreeMap<WorkloadName, GroupState>,
    /// Groups that need a review.
    touched: BTreeSet<WorkloadName>,
    /// The time at which each unreachable voter became unreachable.
    unreachable_since: BTreeMap<NodeId, Mono>,
    /// Invited nodes that failed, each with the time until which it is the last choice.
    avoided_until: BTreeMap<NodeId, Mono>,
    replace_after: Duration,
}

#[derive(Debug, Default)]
struct GroupState {
    history: History,
    /// The roster that this node published last.
    own_roster: Option<Roster>,
    published_at: Mono,
    usage_at: Mono,
    /// The time at which this node first saw that the voters need to change.
    change_needed_since: Option<Mono>,
    /// The last progress of each invited node, and when it was made.
    progress: BTreeMap<NodeId, (Option<CopyProgress>, Mono)>,
    /// The proposed voters that have stopped making progress.
    stalled: BTreeSet<NodeId>,
    campaign: election::Campaign,
    /// Time of the next check for missed writes. After a start, the check is due immediately.
    next_catch_up: Mono,
    drift: Drift,
    /// The nodes that this node communicates with in this group. Empty unless it is a current, previous or
    /// future voter.
    peers: BTreeSet<NodeId>,
    holds_data: bool,
    is_replaced: bool,
}

impl Default for Voters {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            touched: BTreeSet::new(),
            unreachable_since: BTreeMap::new(),
            avoided_until: BTreeMap::new(),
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

    /// Marks the groups that this node participates in for review, and removes expired entries.
    pub fn tick(&mut self, now: Mono) {
        let involved = self.groups.iter().filter(|(_, state)| !state.peers.is_empty() || !state.is_replaced);
        self.touched.extend(involved.map(|(name, _)| name.clone()));
        self.avoided_until.retain(|_, until| now < *until);
        let groups = &self.groups;
        self.unreachable_since.retain(|node, _| groups.values().any(|state| state.peers.contains(node)));
    }

    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    pub fn take_touched(&mut self) -> BTreeSet<WorkloadName> {
        std::mem::take(&mut self.touched)
    }

    /// Clears the state of a workload that has no voters.
    pub fn forget(&mut self, name: &WorkloadName) {
        // Keep this node's roster, because the specification may come back.
        match self.groups.get_mut(name) {
            Some(state) if state.own_roster.is_some() => {
                *state = GroupState { own_roster: state.own_roster.take(), ..GroupState::default() }
            }
            _ => drop(self.groups.remove(name)),
        }
    }

    /// Returns the nodes that this node communicates with in a group.
    pub fn peers(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        self.groups.get(name).into_iter().flat_map(|state| state.peers.iter().copied())
    }

    /// Returns whether this node is a current voter, a future voter, or a previous voter that is still
    /// needed.
    pub fn holds_data(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.holds_data)
    }

    /// Returns whether other nodes have all of a workload's data, so that this node may delete its copy.
    pub fn is_replaced(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.is_replaced)
    }

    /// Returns the voter term whose data this node has discarded.
    pub fn discarded_term(&self, name: &WorkloadName) -> Option<Change> {
        self.groups.get(name)?.own_roster.as_ref()?.discarded
    }

    /// Returns the plan for the data that this node needs to copy, if any.
    pub fn copy_plan(&self, now: Mono, group: &Group<'_>) -> Option<CopyPlan> {
        let is_behind = self.groups.get(group.name).is_some_and(|state| state.next_catch_up <= now);
        group.copy_plan(self.discarded_term(group.name), is_behind)
    }

    pub fn on_caught_up(&mut self, ctx: &mut Context, name: &WorkloadName) {
        if let Some(state) = self.groups.get_mut(name) {
            state.drift.on_caught_up(ctx.now.mono, state.next_catch_up);
            state.next_catch_up = ctx.now.mono + ctx.jitter(CATCH_UP_INTERVAL.0, CATCH_UP_INTERVAL.1);
        }
    }

    /// Schedules a catch-up if digests have differed. Returns whether to send the local digest now.
    pub fn check_drift(&mut self, now: Mono, name: &WorkloadName, own: Digest) -> bool {
        let Some(state) = self.groups.get_mut(name) else { return false };
        if state.drift.needs_catch_up(now, own.keys) {
            state.next_catch_up = state.next_catch_up.min(now);
        }
        state.drift.is_due(now, own.sum)
    }

    /// Handles a digest received from one of the current `voters`.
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

    /// Merges a roster of this node that was restored from disk, or received from a peer that has a newer
    /// version than the disk.
    pub fn merge_own_roster(&mut self, name: &WorkloadName, mut roster: Roster) {
        let state = self.groups.entry(name.clone()).or_default();
        if let Some(own) = state.own_roster.take() {
            let rank = |roster: &Roster| {
                let election = roster.election.as_ref();
                election.map(|e| (e.after, e.promised, e.accepted.as_ref().map(|accepted| accepted.round)))
            };
            if rank(&own) > rank(&roster) {
                roster.election = own.election;
            }
            roster.discarded = roster.discarded.max(own.discarded);
            // Make it differ from the next roster, which forces that one to be published.
            roster.zone.clear();
        }
        state.own_roster = Some(roster);
        self.touch(name);
    }

    /// Advances the protocol for a group, and publishes this node's roster if it has changed.
    pub fn review(&mut self, ctx: &mut Context, group: &Group<'_>, local: Local<'_>) {
        let now = ctx.now.mono;
        let is_learner = group.is_learner(ctx.me);
        let is_voter = group.voters.lenders().contains(&ctx.me);
        let is_replaced = !is_voter && !is_learner && group.may_delete_data(ctx.me);
        let is_involved = is_voter || is_learner || (group.voters.names(&ctx.me) && !is_replaced);
        let mut peers = BTreeSet::new();
        if is_involved {
            peers.extend(group.voters.lenders().iter().chain(group.previous_voters()).copied());
            peers.extend(group.invited());
        }
        let missing = if is_voter { self.track_unreachable(now, group) } else { Vec::new() };
        let invitation = self.invite(ctx, group);
        let state = self.groups.entry(group.name.clone()).or_default();
        (state.peers, state.holds_data, state.is_replaced) = (peers, is_involved, is_replaced);
        let is_missed = |voter: &NodeId| {
            group.is_alive(*voter)
                && group.rosters.get(voter).is_some_and(|roster| roster.missing.contains(&ctx.me))
        };
        if !missing.is_empty() || !group.tenure.is_current || group.voters.lenders().iter().any(is_missed) {
            state.next_catch_up = now + CATCH_UP_DELAY;
        }
        if !is_involved && state.own_roster.is_none() {
            return;
        }
        let mut roster = state.own_roster.clone().unwrap_or_default();
        if is_involved {
            roster.incarnation = local.incarnation.map(|life| (life, local.info.generation));
            roster.certificate = local.info.certificate.to_vec();
            (roster.zone, roster.addresses) = (local.info.zone.clone(), local.info.addresses.clone());
        }
        roster.history = state.history.merged_with(&roster.history);
        if !is_involved && group.any_voter_has_history(&roster.history) {
            roster.history.clear();
        }
        if let Some(votes) = group.votes.get(&ctx.me) {
            roster.term = votes.change.unwrap_or_default();
            roster.seal =
                votes.seals.iter().flatten().last().filter(|_| group.stores_created_at.is_some()).cloned();
        }
        if !is_voter && (is_learner || is_replaced) {
            roster.discarded = Some(group.tenure.term);
        }
        roster.has_data =
            is_involved && !group.tenure.has_lost_state && roster.discarded != Some(roster.term);
        let is_ready = |order: &&VoterOrder| group.are_ready(&order.voters, &state.stalled);
        let target = invitation.as_ref().filter(is_ready).map(|order| &*order.voters);
        roster.election = state.campaign.step(ctx, group, roster.election.take(), target);
        (roster.invitation, roster.missing) = (invitation, missing);
        roster.lost_objects = if is_voter { local.lost_objects } else { 0 };
        // The data of exclusive work is small, and moves with the switch.
        let ready = CopyProgress { base: group.voters.change(), percent: 100, is_ready: true };
        let copy = if group.stores_created_at.is_some() { local.copy } else { is_learner.then_some(ready) };
        let mut usage = if is_voter && group.tenure.is_current { local.usage } else { Vec::new() };
        usage.truncate(USAGES_MAX);
        state.publish(ctx, group.name, roster, (copy, usage));
    }

    /// Records when each voter of a group became unreachable, and returns the unreachable voters.
    fn track_unreachable(&mut self, now: Mono, group: &Group<'_>) -> Vec<NodeId> {
        let mut missing = Vec::new();
        for voter in group.voters.lenders() {
            if group.nodes.member(*voter).reachability == Reachability::Alive {
                self.unreachable_since.remove(voter);
            } else {
                self.unreachable_since.entry(*voter).or_insert(now);
                missing.push(*voter);
            }
        }
        missing
    }

    /// Returns whether a voter has been unreachable long enough to be replaced.
    fn is_overdue(&self, now: Mono, node: NodeId, keeps_data: bool) -> bool {
        let delay = if keeps_data { self.replace_after.max(MAINTENANCE_TIME) } else { self.replace_after };
        self.unreachable_since.get(&node).is_some_and(|since| now.since(*since) >= delay)
    }

    /// Returns the voters that this node proposes, or `None` if no change is needed or a higher-ranked voter
    /// should propose it.
    fn invite(&mut self, ctx: &Context, group: &Group<'_>) -> Option<VoterOrder> {
        let (now, after) = (ctx.now.mono, group.voters.change());
        let may_propose =
            group.tenure.is_current && !group.tenure.has_lost_state && group.has_quorum_joined();
        let wanted = if may_propose { self.plan(now, group).ok().flatten() } else { None };
        let state = self.groups.entry(group.name.clone()).or_default();
        let Some(voters) = wanted else {
            state.change_needed_since = None;
            state.progress.clear();
            return None;
        };
        let since = *state.change_needed_since.get_or_insert(now);
        let earlier = group.voters.lenders().iter().take_while(|voter| **voter != ctx.me);
        let earlier: Vec<NodeId> = earlier.copied().filter(|voter| group.can_elect(*voter)).collect();
        let is_proposed = earlier.iter().any(|voter| group.invitation_of(*voter).is_some());
        if is_proposed || now < since + INVITE_DELAY_PER_RANK * earlier.len() as u32 {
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
            let within = if copy.is_some() { COPY_STALL_TIMEOUT } else { INVITE_RESPONSE_TIMEOUT };
            let is_stalled = now.since(*at) >= within && !copy.is_some_and(|copy| copy.is_ready);
            state.stalled.extend(is_stalled.then_some(*node));
            if (is_stalled || !group.is_alive(*node)) && !group.voters.lenders().contains(node) {
                self.avoided_until.insert(*node, now + AVOID_DURATION);
            }
        }
        Some(VoterOrder { after, voters })
    }

    /// Returns the next voters, `None` if no change is needed, or the reason why the current voters cannot be
    /// replaced.
    fn plan(&self, now: Mono, group: &Group<'_>) -> Result<Option<Vec<NodeId>>, Obstacle> {
        let is_overdue = |node, keeps_data| self.is_overdue(now, node, keeps_data);
        let wanted = planning::next_voters(group, is_overdue, |node| self.avoided_until.contains_key(&node));
        let is_full = self.groups.get(group.name).is_some_and(|state| state.history.len() >= HISTORY_MAX);
        if is_full && matches!(wanted, Ok(Some(_))) { Err(Obstacle::HistoryFull) } else { wanted }
    }

    /// Returns the current voters, derived from those in the specification and the changes since then.
    pub fn resolve(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        seen: &view::PublishedRecords,
        first: Exclusive,
    ) -> Exclusive {
        self.touch(name);
        self.groups.entry(name.clone()).or_default().history.resolve(ctx, name, seen, first)
    }
}

impl GroupState {
    /// Publishes a roster if it has changed. Changes that affect only progress or sizes are rate-limited,
    /// because they are frequent.
    fn publish(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        mut roster: Roster,
        (copy, usage): (Option<CopyProgress>, Vec<Usage>),
    ) {
        let now = ctx.now.mono;
        let stage = |copy: Option<CopyProgress>| copy.map(|copy| (copy.base, copy.is_ready));
        let usage_every = if usage_changed_significantly(&roster.usage, &usage) {
            USAGE_INTERVAL
        } else {
            SMALL_USAGE_INTERVAL
        };
        let is_due = self.own_roster.as_ref() != Some(&roster)
            || stage(roster.copy) != stage(copy)
            || (roster.copy != copy && now >= self.published_at + PROGRESS_INTERVAL)
            || (roster.usage != usage && now >= self.usage_at + usage_every);
        if !is_due || !ctx.disk.is_writable() {
            return;
        }
        if roster.usage != usage {
            self.usage_at = now;
        }
        (roster.copy, roster.usage) = (copy, usage);
        roster.history.drain(..roster.history.len().saturating_sub(HISTORY_MAX + EARLIER_DECISIONS_MAX));
        ctx.publish(RecordKind::ROSTER, name.as_str(), wire::encode(&roster), Vec::new());
        (self.own_roster, self.published_at) = (Some(roster), now);
    }
}

fn usage_changed_significantly(old: &[Usage], new: &[Usage]) -> bool {
    let differs = |(old, new): (&Usage, &Usage)| {
        old.store != new.store || old.bytes.abs_diff(new.bytes) > old.bytes / USAGE_CHANGE_DIVISOR
    };
    old.len() != new.len() || old.iter().zip(new).any(differs)
}

#[cfg(test)]
mod tests;
