//! Keeps three copies of every store and of the data of exclusive work, by replacing voters.
//!
//! Each node publishes its part in a change of voters as a [`Roster`] record, and reacts to the rosters of
//! other nodes. A record is durable before it is visible, and reconciliation redelivers it, so the protocol
//! has no messages of its own.
//!
//! 1. The first live voter [plans](planning) the next voters, and invites them.
//! 2. The invited nodes [copy](roles) the data while the current voters keep serving.
//! 3. The current voters [agree](election) on the next voters. The signatures of a majority extend the
//!    [history](history), from which any node can derive the current voters, starting with those in the
//!    specification.
//! 4. The `leases` module seals the current set, so that it stops voting, and the next set takes over.
//!
//! Safety depends only on the seals. The election ensures that the voters never seal in favour of different
//! successors.

mod drift;
mod election;
mod history;
mod home;
mod planning;
mod publishing;
mod remote;
mod report;
mod roles;
mod usage;
pub(crate) mod view;

pub(crate) use planning::{choose_initial_voters, voters_after_immediate_repair};
pub(crate) use remote::RemoteVoterTracker;

use crate::context::Context;
use crate::durability::roster::{
    CopyProgress, Roster, SET_ASIDE_ENTRIES_MAX, STORE_USAGE_ENTRIES_MAX, VOTER_HISTORY_MAX,
};
use crate::durability::{
    DEFAULT_VOTER_REPLACEMENT_DELAY, MAINTENANCE_REPLACEMENT_DELAY, VoterChangeObstacle, VoterChangeRequest,
};
use crate::exclusive::{Change, Exclusive};
use crate::replica::ReplicaDigest;
use crate::replica::plan::CopyPlan;
use drift::DataDriftDetector;
use history::VoterHistory;
use orbweave_model::{Branch, Mono, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use view::{LocalVoterState, Reachability, VoterGroup};

/// Delay per rank before a voter invites new voters. A voter's rank is the number of live voters ahead of it.
const INVITE_DELAY_PER_RANK: Duration = Duration::from_secs(5);
/// Time to wait for a response from a node that was invited to become a voter, before another node is
/// invited. `COPY_STALL_TIMEOUT` applies instead once the node has started to copy the data.
const INVITE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a failed invitee is ranked last when new voters are chosen. An invitee fails if its copy stalls
/// or it becomes unreachable.
const FAILED_INVITEE_PENALTY_DURATION: Duration = Duration::from_secs(600);
/// Delay before a voter checks for writes that it missed, after any voter was unreachable. A voter also makes
/// this check every `CATCH_UP_INTERVAL`, even if the voters' [digests](drift) are equal.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);
const CATCH_UP_INTERVAL: (Duration, Duration) = (Duration::from_secs(3_000), Duration::from_secs(4_200));

/// This node's state in the voter replacement protocol.
#[derive(Debug)]
pub(crate) struct VoterManager {
    groups: BTreeMap<WorkloadName, VoterGroupState>,
    /// Workloads whose voter groups need a review.
    groups_to_review: BTreeSet<WorkloadName>,
    /// The time at which each unreachable voter became unreachable.
    unreachable_since: BTreeMap<NodeId, Mono>,
    /// Nodes that were invited to become voters but failed. Each is ranked last among the candidates until
    /// the given time.
    failed_invitee_penalty_until: BTreeMap<NodeId, Mono>,
    unreachable_voter_replacement_delay: Duration,
}

#[derive(Debug, Default)]
struct VoterGroupState {
    history: VoterHistory,
    /// The roster that this node published last.
    own_roster: Option<Roster>,
    roster_published_at: Mono,
    /// Whether `own_roster` was merged with a roster from another process, and not published since.
    is_correction_pending: bool,
    next_correction_at: Mono,
    /// Whether a voter proposes this node. That counts only once the voter is known to be alive, which changes no
    /// record, so the group must be reviewed until then.
    is_invited: bool,
    usage_rate_limit: usage::UsageRateLimit,
    /// The time at which this node first saw that the voters need to change.
    voter_change_needed_since: Option<Mono>,
    /// The last reported copy progress of each invited node, and the time at which that progress last
    /// changed.
    copy_progress_by_node: BTreeMap<NodeId, (Option<CopyProgress>, Mono)>,
    /// The proposed voters that have stopped making progress in copying the data.
    nodes_with_stalled_copy: BTreeSet<NodeId>,
    election_proposer: election::ElectionProposer,
    /// Time at which this voter next checks for writes that it missed. The first check is due immediately
    /// after startup.
    next_catch_up_at: Mono,
    /// The voters that were unreachable at the last review.
    missing_voters: Vec<NodeId>,
    data_drift_detector: DataDriftDetector,
    /// The nodes that this node communicates with in this voter group. Empty unless this node is a current,
    /// previous or future voter.
    peers: BTreeSet<NodeId>,
    must_hold_data: bool,
    is_replaced_as_voter: bool,
}

impl Default for VoterManager {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            groups_to_review: BTreeSet::new(),
            unreachable_since: BTreeMap::new(),
            failed_invitee_penalty_until: BTreeMap::new(),
            unreachable_voter_replacement_delay: DEFAULT_VOTER_REPLACEMENT_DELAY,
        }
    }
}

impl VoterManager {
    pub fn set_replacement_delay(&mut self, delay: Duration) {
        self.unreachable_voter_replacement_delay = delay;
    }

    pub fn replacement_delay(&self) -> Duration {
        self.unreachable_voter_replacement_delay
    }

    pub fn mark_for_review(&mut self, name: &WorkloadName) {
        self.groups_to_review.insert(name.clone());
    }

    /// Marks the groups that this node participates in for review, and removes expired entries.
    pub fn tick(&mut self, now: Mono) {
        let involved = self.groups.iter().filter(|(_, state)| {
            !state.peers.is_empty()
                || !state.is_replaced_as_voter
                || state.is_correction_pending
                || state.is_invited
        });
        self.groups_to_review.extend(involved.map(|(name, _)| name.clone()));
        self.failed_invitee_penalty_until.retain(|_, until| now < *until);
        let groups = &self.groups;
        self.unreachable_since.retain(|node, _| groups.values().any(|state| state.peers.contains(node)));
    }

    pub fn has_groups_to_review(&self) -> bool {
        !self.groups_to_review.is_empty()
    }

    pub fn take_groups_to_review(&mut self) -> BTreeSet<WorkloadName> {
        std::mem::take(&mut self.groups_to_review)
    }

    /// Clears the state of a workload that has no voters.
    pub fn clear_group(&mut self, name: &WorkloadName) {
        // Keep this node's roster, because the specification may come back.
        match self.groups.get_mut(name) {
            Some(state) if state.own_roster.is_some() => {
                *state = VoterGroupState { own_roster: state.own_roster.take(), ..VoterGroupState::default() }
            }
            _ => drop(self.groups.remove(name)),
        }
    }

    /// Returns the creation time of the data that this node's roster is about.
    pub fn data_id(&self, name: &WorkloadName) -> Option<Wall> {
        self.groups.get(name)?.own_roster.as_ref()?.data_id
    }

    /// Forgets all about a workload's voters, because other data has replaced theirs.
    pub fn restart_group(&mut self, name: &WorkloadName) {
        let own_roster = self.groups.remove(name).and_then(|state| state.own_roster).map(Roster::restarted);
        self.groups.insert(name.clone(), VoterGroupState { own_roster, ..VoterGroupState::default() });
        self.mark_for_review(name);
    }

    /// Returns the nodes that this node communicates with in a workload's voter group.
    pub fn group_peers(&self, name: &WorkloadName) -> impl Iterator<Item = NodeId> {
        self.groups.get(name).into_iter().flat_map(|state| state.peers.iter().copied())
    }

    /// Returns whether this node must hold a workload's data, because it is a current voter, a future voter,
    /// or a previous voter whose copy is still needed.
    pub fn must_hold_data(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.must_hold_data)
    }

    /// Returns whether other nodes have all of a workload's data, so that this node may delete its copy.
    pub fn is_replaced_as_voter(&self, name: &WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.is_replaced_as_voter)
    }

    /// Returns the ID of the voter set whose data this node has discarded for a workload, if any.
    pub fn voter_set_with_discarded_data(&self, name: &WorkloadName) -> Option<Change> {
        self.groups.get(name)?.own_roster.as_ref()?.voter_set_with_discarded_data
    }

    /// Returns the plan for the data that this node needs to copy, if any.
    pub fn copy_plan(&self, now: Mono, group: &VoterGroup<'_>) -> Option<CopyPlan> {
        let is_behind = self.groups.get(group.workload).is_some_and(|state| state.next_catch_up_at <= now);
        group.copy_plan(self.voter_set_with_discarded_data(group.workload), is_behind)
    }

    pub fn on_caught_up(&mut self, ctx: &mut Context, name: &WorkloadName) {
        if let Some(state) = self.groups.get_mut(name) {
            state.data_drift_detector.on_caught_up(ctx.now.mono, state.next_catch_up_at);
            state.next_catch_up_at = ctx.now.mono + ctx.jitter(CATCH_UP_INTERVAL.0, CATCH_UP_INTERVAL.1);
        }
    }

    /// Schedules a check for missed writes if this voter's store digest has differed from those of the other
    /// voters. Returns whether to send the digest `own` to them now.
    pub fn check_data_drift(&mut self, now: Mono, name: &WorkloadName, own: ReplicaDigest) -> bool {
        let Some(state) = self.groups.get_mut(name) else { return false };
        if state.data_drift_detector.needs_catch_up(now, own.key_count) {
            state.next_catch_up_at = state.next_catch_up_at.min(now);
        }
        state.data_drift_detector.should_send_digest(now, own.checksum)
    }

    /// Handles a digest received from one of the current `voters`.
    pub fn on_digest(
        &mut self,
        now: Mono,
        name: &WorkloadName,
        (from, voters): (NodeId, &[NodeId]),
        (theirs, own): (u64, ReplicaDigest),
    ) {
        if let Some(state) = self.groups.get_mut(name) {
            state.data_drift_detector.on_digest(now, (from, voters), theirs, own.checksum);
        }
    }

    /// Merges a roster of this node that was restored from disk, or received from a peer that has a newer
    /// version than the disk.
    pub fn merge_own_roster(&mut self, name: &WorkloadName, mut roster: Roster) {
        let state = self.groups.entry(name.clone()).or_default();
        if let Some(own) = state.own_roster.take() {
            Branch::VoterRosterMerged.mark();
            let rank = |roster: &Roster| {
                let election = roster.election.as_ref();
                election.map(|e| {
                    (
                        e.replaced_voter_set,
                        e.promised_ballot,
                        e.accepted_proposal.as_ref().map(|accepted| accepted.ballot),
                    )
                })
            };
            if rank(&own) > rank(&roster) {
                roster.election = own.election;
            }
            roster.voter_set_with_discarded_data =
                roster.voter_set_with_discarded_data.max(own.voter_set_with_discarded_data);
            // Make it differ from the next roster, which forces that one to be published.
            roster.zone.clear();
            state.is_correction_pending = true;
        }
        state.own_roster = Some(roster);
        self.mark_for_review(name);
    }

    /// Advances the voter replacement protocol for a workload's voter group, and publishes this node's roster
    /// if it has changed.
    pub fn review_group(&mut self, ctx: &mut Context, group: &VoterGroup<'_>, local: LocalVoterState<'_>) {
        let now = ctx.now.mono;
        let is_learner = group.is_learner(ctx.me);
        let is_voter = group.voters.lenders().contains(&ctx.me);
        let is_replaced = !is_voter && !is_learner && group.may_delete_data(ctx.me);
        let is_involved = is_voter || is_learner || (group.voters.names(&ctx.me) && !is_replaced);
        let mut peers = BTreeSet::new();
        if is_involved {
            peers.extend(group.voters.lenders().iter().chain(group.previous_voters()).copied());
            peers.extend(group.proposed_voters());
            // A dead node of another zone would count as alive again once nobody probes it.
            peers.extend(group.requested_voters());
        }
        let mut missing = if is_voter { self.track_unreachable_voters(now, group) } else { Vec::new() };
        let invitation = self.propose_voters(ctx, group);
        let state = self.groups.entry(group.workload.clone()).or_default();
        (state.peers, state.must_hold_data, state.is_replaced_as_voter) = (peers, is_involved, is_replaced);
        state.is_invited = group.is_proposed_by_any_voter(ctx.me);
        let is_missed = |voter: &NodeId| {
            group.is_alive(*voter)
                && group.rosters.get(voter).is_some_and(|roster| roster.unreachable_voters.contains(&ctx.me))
        };
        let has_voter_returned = state.missing_voters.iter().any(|voter| !missing.contains(voter));
        state.missing_voters.clone_from(&missing);
        if has_voter_returned
            || !group.own_status.is_active_voter
            || group.voters.lenders().iter().any(is_missed)
        {
            state.next_catch_up_at = now + CATCH_UP_DELAY;
        }
        // Voters in other zones learn the zone and addresses of a requested node only from its roster.
        let is_requested = group.requested_voters().contains(&ctx.me);
        let is_published = is_involved || is_requested || !local.set_aside_stores.is_empty();
        if !is_published && state.own_roster.is_none() {
            return;
        }
        let mut roster = state.own_roster.clone().unwrap_or_default();
        roster.data_id = local.data_id.or(roster.data_id).or(Some(Wall(0)));
        let set_aside = local.set_aside_stores.into_iter().take(SET_ASIDE_ENTRIES_MAX);
        roster.set_aside_stores = Some(set_aside.collect::<Vec<_>>()).filter(|stores| !stores.is_empty());
        roster.set_aside_copy_counts = Some(local.set_aside_copy_counts).filter(|counts| !counts.is_empty());
        roster.has_lost_state = (is_involved && group.own_status.has_lost_state).then_some(true);
        if is_published {
            roster.incarnation = local.incarnation.map(|life| (life, local.own_node_info.generation));
            roster.certificate = local.own_node_info.certificate.to_vec();
            (roster.zone, roster.addresses) =
                (local.own_node_info.zone.clone(), local.own_node_info.addresses.clone());
        }
        roster.voter_change_history = state.history.decisions_to_publish(&roster.voter_change_history);
        if !is_involved && group.any_voter_has_latest_decision(&roster.voter_change_history) {
            roster.voter_change_history.clear();
        }
        if let Some(votes) = group.votes.get(&ctx.me) {
            roster.joined_voter_set = votes.change.unwrap_or_default();
            roster.sealed_for_successors =
                votes.seals.iter().flatten().last().filter(|_| group.stores_created_at.is_some()).cloned();
        }
        if !is_voter && (is_learner || is_replaced) {
            roster.voter_set_with_discarded_data = Some(group.own_status.joined_voter_set);
        }
        roster.has_data_of_joined_voter_set = is_involved
            && !group.own_status.has_lost_state
            && roster.voter_set_with_discarded_data != Some(roster.joined_voter_set);
        let is_ready = |order: &&VoterChangeRequest| {
            group.is_ready_to_switch_voters_to(&order.voters, &state.nodes_with_stalled_copy)
        };
        let target = invitation.as_ref().filter(is_ready).map(|order| &*order.voters);
        roster.election =
            state.election_proposer.advance_election(ctx, group, roster.election.take(), target);
        // Two voters that repeated each other's reports could swap them without end.
        missing.retain(|voter| !group.nodes.node_status(*voter).is_only_reported_missing);
        (roster.proposed_voters, roster.unreachable_voters) = (invitation, missing);
        roster.lost_object_count = if is_voter { local.lost_object_count } else { 0 };
        // The data of exclusive work is small, and moves with the switch.
        let ready =
            CopyProgress { source_voter_set: group.voters.change(), percent: 100, is_nearly_complete: true };
        let copy =
            if group.stores_created_at.is_some() { local.copy_progress } else { is_learner.then_some(ready) };
        let mut usage =
            if is_voter && group.own_status.is_active_voter { local.store_usage } else { Vec::new() };
        usage.truncate(STORE_USAGE_ENTRIES_MAX);
        let earlier = group.voters.lenders().iter().take_while(|voter| **voter != ctx.me);
        state.usage_rate_limit.rank =
            earlier.filter(|voter| group.can_vote_in_election(**voter)).count() as u32;
        state.publish_roster(ctx, group.workload, roster, (copy, usage));
    }

    /// Records when each voter of a group became unreachable, and returns the unreachable voters.
    fn track_unreachable_voters(&mut self, now: Mono, group: &VoterGroup<'_>) -> Vec<NodeId> {
        let mut missing = Vec::new();
        for voter in group.voters.lenders() {
            if group.nodes.node_status(*voter).reachability == Reachability::Alive {
                self.unreachable_since.remove(voter);
            } else {
                self.unreachable_since.entry(*voter).or_insert(now);
                missing.push(*voter);
            }
        }
        missing
    }

    /// Returns whether a voter has been unreachable long enough to be replaced.
    fn is_due_for_replacement(&self, now: Mono, node: NodeId, keeps_data: bool) -> bool {
        let delay = if keeps_data {
            self.unreachable_voter_replacement_delay.max(MAINTENANCE_REPLACEMENT_DELAY)
        } else {
            self.unreachable_voter_replacement_delay
        };
        self.unreachable_since.get(&node).is_some_and(|since| now.since(*since) >= delay)
    }

    /// Returns the voters that this node proposes, or `None` if no change is needed or a higher-ranked voter
    /// should propose it.
    fn propose_voters(&mut self, ctx: &Context, group: &VoterGroup<'_>) -> Option<VoterChangeRequest> {
        let (now, after) = (ctx.now.mono, group.voters.change());
        // An unreachable invitee is no longer a candidate, so it is penalized before the next plan omits it.
        // Otherwise a dead gateway of another zone would be invited again once this node stops probing it.
        let invited =
            self.groups.get(group.workload).into_iter().flat_map(|s| s.copy_progress_by_node.keys());
        for node in invited.filter(|node| !group.is_alive(**node) && !group.voters.lenders().contains(node)) {
            Branch::VoterInviteeFailed.mark();
            self.failed_invitee_penalty_until.insert(*node, now + FAILED_INVITEE_PENALTY_DURATION);
        }
        let may_propose =
            group.own_status.is_active_voter && !group.own_status.has_lost_state && group.has_quorum_joined();
        let wanted = if may_propose { self.plan_next_voters(now, group).ok().flatten() } else { None };
        let state = self.groups.entry(group.workload.clone()).or_default();
        let Some(voters) = wanted else {
            state.voter_change_needed_since = None;
            state.copy_progress_by_node.clear();
            return None;
        };
        let since = *state.voter_change_needed_since.get_or_insert(now);
        let earlier = group.voters.lenders().iter().take_while(|voter| **voter != ctx.me);
        let earlier: Vec<NodeId> =
            earlier.copied().filter(|voter| group.can_vote_in_election(*voter)).collect();
        let is_proposed = earlier.iter().any(|voter| group.voter_set_proposed_by(*voter).is_some());
        if is_proposed || now < since + INVITE_DELAY_PER_RANK * earlier.len() as u32 {
            state.copy_progress_by_node.retain(|node, _| group.is_alive(*node));
            return None;
        }
        state.copy_progress_by_node.retain(|node, _| voters.contains(node));
        state.nodes_with_stalled_copy.clear();
        for node in &voters {
            let copy = group.copy_progress_of(*node);
            let (last, at) = state.copy_progress_by_node.entry(*node).or_insert((copy, now));
            if *last != copy {
                (*last, *at) = (copy, now);
            }
            let within = if copy.is_some() { COPY_STALL_TIMEOUT } else { INVITE_RESPONSE_TIMEOUT };
            let is_stalled = now.since(*at) >= within && !copy.is_some_and(|copy| copy.is_nearly_complete);
            state.nodes_with_stalled_copy.extend(is_stalled.then_some(*node));
            if is_stalled && !group.voters.lenders().contains(node) {
                Branch::VoterInviteeFailed.mark();
                self.failed_invitee_penalty_until.insert(*node, now + FAILED_INVITEE_PENALTY_DURATION);
            }
        }
        Some(VoterChangeRequest { replaced_voter_set: after, voters })
    }

    /// Returns the next voters, `None` if no change is needed, or the reason why the current voters cannot be
    /// replaced.
    fn plan_next_voters(
        &self,
        now: Mono,
        group: &VoterGroup<'_>,
    ) -> Result<Option<Vec<NodeId>>, VoterChangeObstacle> {
        let is_overdue = |node, keeps_data| self.is_due_for_replacement(now, node, keeps_data);
        let wanted = planning::choose_next_voters(group, self.invited_nodes(group), is_overdue, |node| {
            self.failed_invitee_penalty_until.contains_key(&node)
        });
        let is_full =
            self.groups.get(group.workload).is_some_and(|state| state.history.len() >= VOTER_HISTORY_MAX);
        if is_full && matches!(wanted, Ok(Some(_))) {
            Err(VoterChangeObstacle::VoterHistoryFull)
        } else {
            wanted
        }
    }

    /// Returns the nodes that any voter has invited. This node's own invitation is the one that it published
    /// last, even if it is not durable yet: planning from the durable one would alternate without end between
    /// two invitations that wait for the disk.
    fn invited_nodes(&self, group: &VoterGroup<'_>) -> BTreeSet<NodeId> {
        let own = self.groups.get(group.workload).and_then(|state| state.own_roster.as_ref());
        let own = own.and_then(|roster| roster.proposed_voters.as_ref());
        let own = own.filter(|own| own.replaced_voter_set == group.voters.change()).map(|own| &*own.voters);
        let others = group.voters.lenders().iter().filter(|voter| **voter != group.own_node_id);
        others.filter_map(|voter| group.voter_set_proposed_by(*voter)).chain(own).flatten().copied().collect()
    }

    /// Returns a workload's current voters, derived from the voters in its specification (`first`) and the
    /// changes published since.
    pub fn resolve_current_voters(
        &mut self,
        ctx: &Context,
        name: &WorkloadName,
        seen: &view::PublishedVoterRecords,
        first: Exclusive,
    ) -> Exclusive {
        self.mark_for_review(name);
        self.groups.entry(name.clone()).or_default().history.resolve_current_voters(ctx, name, seen, first)
    }
}

#[cfg(test)]
mod tests;
