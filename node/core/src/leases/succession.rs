//! Handover of exclusive work from one voter set to the next, even if some of the previous voters are gone.
//!
//! A specification names the current voters and their successors. As soon as a current voter reads it, the
//! voter **seals** its grants: it persists the successors and grants no more leases in that set, even after a
//! restart. A successor starts once a majority of the previous voters have sealed. That majority intersects
//! every quorum that ever granted a lease or committed a write, so the successor learns which node may still
//! hold each slot, and obtains the newest committed data.
//!
//! Seals outlive the specification that caused them. If a later specification, whose author was unaware of
//! the change, names voters of which a majority have sealed, their successors grant the leases.
//!
//! Holders are not notified. A holder sends requests to both sets, and holds a slot while a majority of
//! either set grants it.
//!
//! The `voters` module agrees on each change before any voter seals. Two changes named by specifications on
//! different sides of a partition may each be sealed by some voters. If neither has a majority, no more
//! leases are granted for the workload.

mod slot_data;

use super::view::LeasesView;
use super::voter::{LeaseGrant, highest_plausible_ballot};
use super::{Leases, VoterRole};
use crate::common::Quorum;
use crate::context::AfterCommitAction;
use crate::context::Context;
use crate::exclusive::{Change, EXCLUSIVE_REPLICAS_MAX, Exclusive, Successors, voter_lease_duration};
use crate::voting::{Vote, Votes};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Mono, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a voter that joins late waits for the data of the previous voters.
const PREVIOUS_VOTER_DATA_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of seals that a voter keeps, one per past voter change. A seal is a persisted promise to
/// grant no more leases in the replaced voter set.
const RETAINED_SUCCESSOR_SETS_MAX: usize = 8;
/// Placeholder node ID for the holder of a slot that the previous voters granted to different nodes.
///
/// Any of those nodes may hold the slot until its lease expires, so until then the slot is neither renewed
/// nor granted to another node. No real node has this ID.
pub(crate) const UNKNOWN_HOLDER: NodeId = NodeId([0; 32]);

/// This node's membership in a workload's voter sets: the set that it joined most recently, and the sets that
/// it has handed over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct VoterSetMembership {
    /// The ID of the voter change that made this node a voter.
    pub joined_voter_set: Change,
    /// The successor voters of each recent voter change for which this node stopped granting leases.
    pub sealed_successor_sets: Vec<Successors>,
    /// The time of the last seal, unless this node has restarted since, or may have sealed earlier and forgotten it.
    pub sealed_at: Option<Wall>,
}

impl VoterSetMembership {
    pub(crate) fn from_votes(votes: &Votes) -> Self {
        Self {
            joined_voter_set: votes.change.unwrap_or_default(),
            sealed_successor_sets: votes.seals.clone().unwrap_or_default(),
            sealed_at: None,
        }
    }

    /// Returns the number of the latest voter change for which this node sealed its grants (stopped granting
    /// leases), or 0 if there is none.
    fn last_sealed_voter_change_number(&self) -> u64 {
        self.sealed_successor_sets.last().map_or(0, |seal| seal.change.number())
    }
}

/// A new voter's progress in taking over from the previous voters.
#[derive(Debug, Default)]
pub(crate) struct VoterHandover {
    /// The voter change in progress.
    voter_change: Change,
    /// For each slot, the previous voters from which this node has received the slot's data.
    data_senders_by_slot: BTreeMap<u32, BTreeSet<NodeId>>,
    /// When this node learned of the voter change.
    started_at: Mono,
    /// The voter change for which this node has copied the workload's shared stores, if any.
    stores_copied_for_voter_change: Option<Change>,
    last_request_at: Option<Mono>,
}

impl VoterHandover {
    pub fn has_copied_stores(&self, change: Change) -> bool {
        self.stores_copied_for_voter_change == Some(change)
    }

    pub fn mark_stores_copied(&mut self, change: Option<Change>) {
        self.stores_copied_for_voter_change = change.or(self.stores_copied_for_voter_change);
    }
}

/// The reason why a specification may not change a workload's voters.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VoterChangeError {
    #[error("{name} has a lease of {}ms, which cannot be changed: keep that `lease` in the manifest, or deploy \
         under another name", .lease_ms)]
    LeaseDurationChanged { name: WorkloadName, lease_ms: u64 },
    #[error("{name} already has different voters: use `orbweave voters` to list or change them")]
    VotersMismatch { name: WorkloadName },
    #[error(
        "the voters of {name} are already being changed: wait until a majority of the new voters has taken \
         over"
    )]
    ChangeInProgress { name: WorkloadName },
    #[error(
        "this node cannot reach a majority of the voters of {name}, so the voters cannot be replaced: retry \
         when they are back, or run `orbweave store recover {name}` if they are lost for good"
    )]
    NoQuorumOfCurrentVoters { name: WorkloadName },
    #[error(
        "too few of the new voters of {name} are alive to form a majority: start those nodes, or choose \
         other voters"
    )]
    NoQuorumOfNewVoters { name: WorkloadName },
}

impl Leases {
    /// Returns a workload's effective voters: those in its specification or, if those have handed over to
    /// successors, the successors.
    pub fn effective_voters_of(&self, name: &WorkloadName) -> Option<&Exclusive> {
        self.voter_sets.get(name).map(|(voters, _)| voters)
    }

    /// Returns a workload's voters if the workload is exclusive work.
    pub fn exclusive_voters(&self, name: &WorkloadName) -> Option<&Exclusive> {
        let grants_leases = |(_, duty): &&(Exclusive, VoterRole)| matches!(duty, VoterRole::GrantLeases(_));
        self.voter_sets.get(name).filter(grants_leases).map(|(voters, _)| voters)
    }

    /// Returns whether a majority of a workload's newest voters report that they have taken over. Only then
    /// may the voters be changed again.
    pub fn is_handover_complete(&self, name: &WorkloadName, votes: &[(NodeId, Votes)]) -> bool {
        let next = self.effective_voters_of(name).and_then(|exclusive| exclusive.next.as_ref());
        next.is_none_or(|next| have_successors_taken_over(votes, next))
    }

    /// Recomputes a workload's voters after its specification or its vote records changed. `specified` is
    /// `None` if the workload has no voters.
    pub fn update_voters(
        &mut self,
        ctx: &Context,
        view: &LeasesView<'_>,
        name: &WorkloadName,
        specified: Option<(Exclusive, VoterRole)>,
    ) {
        self.voter_sets_joined_by_others.remove(name);
        let Some((specified, duty)) = specified else {
            self.voter_sets.remove(name);
            return;
        };
        let votes = view.queries.votes_of(name);
        let exclusive = effective_voters(specified, &votes);
        let has_joined = |(voter, votes): &(NodeId, Votes)| {
            *voter != ctx.me
                && exclusive.lenders().contains(voter)
                && votes.change == Some(exclusive.change())
        };
        self.voter_sets_joined_by_others.extend(votes.iter().any(has_joined).then(|| name.clone()));
        if exclusive.next.is_some() && exclusive.names(&ctx.me) {
            self.voter_handovers.entry(name.clone()).or_default();
        }
        let has_next = exclusive.next.is_some();
        self.voter_sets.insert(name.clone(), (exclusive, duty));
        self.apply_recovered_lease_duration(name);
        if has_next {
            self.schedule_early_renewal(ctx, name);
        }
    }

    /// Returns the ID of the voter change that made this node a voter of a workload.
    pub(super) fn joined_voter_set(&self, name: &WorkloadName) -> Change {
        self.voter_set_memberships.get(name).map_or(Change::default(), |term| term.joined_voter_set)
    }

    /// Returns whether this node currently grants leases for a workload.
    ///
    /// A voter stops granting leases when a voter change starts. It does not resume if a later specification
    /// reverts that change, although `orbweave voters` still lists it.
    pub(super) fn is_active_voter(&self, me: NodeId, name: &WorkloadName, exclusive: &Exclusive) -> bool {
        let sealed_for = self
            .voter_set_memberships
            .get(name)
            .map_or(0, VoterSetMembership::last_sealed_voter_change_number);
        exclusive.lenders().contains(&me)
            && self.joined_voter_set(name) == exclusive.change()
            && sealed_for <= exclusive.change().number()
    }

    /// Checks that a new specification may name the voters `after`, and returns the reason if not.
    pub fn validate_voter_change(
        &self,
        name: &WorkloadName,
        after: &Exclusive,
        votes: &[(NodeId, Votes)],
        is_alive: impl Fn(&NodeId) -> bool,
    ) -> Result<(), VoterChangeError> {
        let Some(before) = self.effective_voters_of(name).filter(|before| *before != after) else {
            return Ok(());
        };
        if before.lease_ms != after.lease_ms {
            return Err(VoterChangeError::LeaseDurationChanged {
                name: name.clone(),
                lease_ms: before.lease_ms,
            });
        }
        if *after == before.with_forced_voters(after.lenders().to_vec()) {
            return Ok(());
        }
        if *after != before.followed_by(after.lenders().to_vec()) {
            return Err(VoterChangeError::VotersMismatch { name: name.clone() });
        }
        if !self.is_handover_complete(name, votes) {
            return Err(VoterChangeError::ChangeInProgress { name: name.clone() });
        }
        // The previous voters stop as soon as they learn of the change, and no successor starts until a
        // majority of them has sealed.
        let has_live_quorum = |voters: &[NodeId]| Quorum(voters).has_majority(&is_alive);
        if !has_live_quorum(before.lenders()) {
            return Err(VoterChangeError::NoQuorumOfCurrentVoters { name: name.clone() });
        }
        if !has_live_quorum(after.lenders()) {
            return Err(VoterChangeError::NoQuorumOfNewVoters { name: name.clone() });
        }
        Ok(())
    }

    /// Advances all voter changes. As a previous voter, this node stops granting leases. As a new voter, it
    /// takes over the previous voters' grants.
    pub fn advance_voter_handovers(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        for name in self.voter_handovers.keys().cloned().collect::<Vec<_>>() {
            let Some(Exclusive { voters, next: Some(next), lease_ms }) =
                self.effective_voters_of(&name).cloned()
            else {
                self.voter_handovers.remove(&name);
                continue;
            };
            let grant_duration = voter_lease_duration(Duration::from_millis(lease_ms));
            if self.may_have_unrecorded_grants(ctx, &name, grant_duration) {
                continue;
            }
            self.stop_granting_leases(ctx, &name, &voters, &next);
            if next.change.number() <= self.joined_voter_set(&name).number() || !next.voters.contains(&ctx.me)
            {
                self.voter_handovers.remove(&name);
                continue;
            }
            let succession = self.voter_handovers.entry(name.clone()).or_default();
            if succession.voter_change != next.change {
                let (began, copied_for) = (ctx.now.mono, succession.stores_copied_for_voter_change);
                *succession = VoterHandover {
                    voter_change: next.change,
                    started_at: began,
                    stores_copied_for_voter_change: copied_for,
                    ..VoterHandover::default()
                };
            }
            self.take_over_grants(ctx, view, &name, &voters, &next, grant_duration);
        }
    }

    /// Returns whether an earlier incarnation may have granted a lease that is still valid but is not
    /// recorded on disk.
    fn may_have_unrecorded_grants(
        &self,
        ctx: &Context,
        name: &WorkloadName,
        grant_duration: Duration,
    ) -> bool {
        !self.voter_set_memberships.contains_key(name) && ctx.now.mono < ctx.started_at + grant_duration
    }

    fn stop_granting_leases(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        voters: &[NodeId],
        next: &Successors,
    ) {
        if !voters.contains(&ctx.me) {
            return;
        }
        let is_complete = self.is_workload_complete(ctx, name);
        let term = self.voter_set_memberships.entry(name.clone()).or_default();
        // A voter never seals for two different successor sets under the same change number.
        if term.last_sealed_voter_change_number() < next.change.number() {
            term.sealed_successor_sets.push(next.clone());
            term.sealed_at = is_complete.then(|| ctx.wall_time());
            if term.sealed_successor_sets.len() > RETAINED_SUCCESSOR_SETS_MAX {
                term.sealed_successor_sets.remove(0);
            }
            self.publish_votes(ctx, name, Vec::new());
        }
    }

    /// Returns the previous voters that have stopped granting leases in order to hand over to `next`, each
    /// with its vote record.
    pub(super) fn votes_of_voters_that_stopped_granting(
        &self,
        view: &LeasesView<'_>,
        name: &WorkloadName,
        voters: &[NodeId],
        next: &Successors,
    ) -> BTreeMap<NodeId, Votes> {
        let votes = view.queries.votes_of(name).into_iter();
        votes.filter(|(voter, votes)| voters.contains(voter) && votes.has_sealed(next)).collect()
    }

    /// Takes over the grants of the previous voters once that is safe.
    ///
    /// If a majority of the successors is lost before taking over, they cannot be replaced, and the workload
    /// waits until they return.
    fn take_over_grants(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        name: &WorkloadName,
        voters: &[NodeId],
        next: &Successors,
        grant_duration: Duration,
    ) {
        let sealed = self.votes_of_voters_that_stopped_granting(view, name, voters, next);
        let majority = if plant::on(Plant::FollowsUnsealed) { 0 } else { Quorum(voters).majority_size() };
        let Some(succession) = self.voter_handovers.get(name) else { return };
        // While the previous voters respond, a late voter takes their data too, so that there are three copies.
        let alive = sealed.keys().filter(|voter| **voter == ctx.me || view.queries.is_alive(**voter)).count();
        let inherits =
            alive >= majority && ctx.now.mono < succession.started_at + PREVIOUS_VOTER_DATA_TIMEOUT;
        let mut has_inherited = false;
        let granted = if let Some((stores, _)) = self.shared_store_voters(name) {
            // Copying the stores has already established that a majority of the previous voters sealed.
            if !succession.has_copied_stores(next.change) && !stores.has_forced_voters() {
                return;
            }
            BTreeMap::new()
        } else if !inherits && have_successors_taken_over(&view.queries.votes_of(name), next) {
            Branch::VoterJoinedLate.mark();
            // This node was offline, and the previous voters may be gone. A majority of the other successors
            // has all the state, so every quorum includes one of them.
            BTreeMap::new()
        } else if sealed.len() >= majority {
            has_inherited = true;
            latest_grants(&sealed, voters.len())
        } else {
            return;
        };
        // If this node is also a previous voter, its own grants must be included.
        if voters.contains(&ctx.me) && !sealed.contains_key(&ctx.me) {
            return;
        }
        let lacks =
            |slot: &u32| succession.data_senders_by_slot.get(slot).map_or(0, BTreeSet::len) < majority;
        // The seal of a voter that lost its state names no slots, although they may have data.
        let slots = if has_inherited { self.slots_in_use(view, name) } else { BTreeSet::new() };
        let missing_slots: Vec<u32> = slots.into_iter().filter(lacks).collect();
        if !missing_slots.is_empty() {
            return self.request_slot_data(ctx, name, &missing_slots, &sealed);
        }
        if has_inherited {
            let is_last_seal = |votes: &Votes| votes.seals.iter().flatten().last() == Some(next);
            let sealers = sealed.iter().filter(|(_, votes)| is_last_seal(votes));
            let times = sealers.filter_map(|(voter, _)| view.queries.last_seal_time(name, *voter));
            self.on_slots_inherited(ctx, name, times, majority);
        }
        let until = ctx.now.mono + grant_duration;
        // Increment the ballot so that holders reopen their stores: the data from the previous voters may
        // have been forged.
        let above = |vote: Vote| Vote { ballot: vote.ballot.saturating_add(1), ..vote };
        let votes: Vec<Vote> = granted.into_values().map(above).collect();
        for vote in &votes {
            let granted =
                LeaseGrant { vote: *vote, granted_at: ctx.now.mono, expires_at: until, is_durable: false };
            self.granted_leases.insert((name.clone(), vote.slot), granted);
        }
        debug_assert!(next.change.number() > self.joined_voter_set(name).number(), "joined an older set");
        self.voter_set_memberships.entry(name.clone()).or_default().joined_voter_set = next.change;
        self.publish_votes(
            ctx,
            name,
            vec![AfterCommitAction::StartGrantingInheritedLeases { workload: name.clone(), votes }],
        );
    }

    /// Marks the grants that this node took over as durable.
    pub fn on_takeover_persisted(&mut self, name: &WorkloadName, votes: &[Vote]) {
        for vote in votes {
            let grant = self.granted_leases.get_mut(&(name.clone(), vote.slot));
            grant.into_iter().filter(|grant| grant.vote == *vote).for_each(|grant| grant.is_durable = true);
        }
    }
}

/// Returns whether a majority of the successors `next` report that they have taken over.
fn have_successors_taken_over(votes: &[(NodeId, Votes)], next: &Successors) -> bool {
    let follows =
        |(voter, votes): &&(NodeId, Votes)| next.voters.contains(voter) && votes.change == Some(next.change);
    votes.iter().filter(follows).count() >= Quorum(&next.voters).majority_size()
}

/// Returns the effective voters. Starts from the voters in the specification, and follows each voter change
/// that a majority of the outgoing voters have sealed.
///
/// If the specification does not name the successors, they are known only from the seals. If the voters that
/// sealed are then lost permanently before the next deployment, no leases are granted once their records
/// expire.
pub(crate) fn effective_voters(mut exclusive: Exclusive, votes: &[(NodeId, Votes)]) -> Exclusive {
    // If two changes were requested concurrently, the specification may name the one that was not sealed.
    if let Some(next) = &mut exclusive.next
        && let Some(sealed) = successors_sealed_by_majority(&exclusive.voters, next.after, votes)
    {
        *next = sealed;
    }
    while let Some(next) = successors_sealed_by_majority(exclusive.lenders(), exclusive.change(), votes) {
        exclusive = Exclusive { voters: exclusive.lenders().to_vec(), next: Some(next), ..exclusive };
    }
    exclusive
}

/// Returns the agreed successor voters, if any. Successors are agreed once a majority of `voters` have
/// stopped granting leases in order to hand over to them.
pub(crate) fn successors_sealed_by_majority(
    voters: &[NodeId],
    after: Change,
    votes: &[(NodeId, Votes)],
) -> Option<Successors> {
    let own = || votes.iter().filter(|(voter, _)| voters.contains(voter)).map(|(_, votes)| votes);
    let is_next = |seal: &&Successors| {
        seal.after == after
            && seal.change > after
            && own().filter(|votes| votes.has_sealed(seal)).count() >= Quorum(voters).majority_size()
    };
    own().flat_map(|votes| votes.seals.iter().flatten()).find(is_next).cloned()
}

/// Returns the latest grant of each slot, with the highest ballot. The holder is `UNKNOWN_HOLDER` if the
/// voters name different holders or a ballot is implausibly high.
fn latest_grants(sealed: &BTreeMap<NodeId, Votes>, voters: usize) -> BTreeMap<u32, Vote> {
    let mut grants = BTreeMap::<u32, Vec<Vote>>::new();
    let votes = sealed.values().flat_map(|votes| &votes.votes);
    for vote in votes.filter(|vote| vote.slot < EXCLUSIVE_REPLICAS_MAX) {
        grants.entry(vote.slot).or_default().push(*vote);
    }
    let last = |(slot, votes): (u32, Vec<Vote>)| {
        let ballot = highest_plausible_ballot(votes.iter().map(|vote| vote.ballot), voters);
        let is_unambiguous = votes.iter().all(|vote| vote.holder == votes[0].holder && vote.ballot <= ballot);
        let holder = if is_unambiguous { votes[0].holder } else { UNKNOWN_HOLDER };
        (slot, Vote { slot, ballot, holder })
    };
    grants.into_iter().map(last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn votes(grants: &[(u32, u64, u8)]) -> Votes {
        let vote = |(slot, ballot, holder): &(u32, u64, u8)| Vote {
            slot: *slot,
            ballot: *ballot,
            holder: node(*holder),
        };
        Votes { votes: grants.iter().map(vote).collect(), ..Votes::default() }
    }

    #[test]
    fn a_slot_keeps_its_holder_unless_voters_name_different_holders() {
        let sealed = BTreeMap::from([
            (node(1), votes(&[(0, 4, 7), (1, 2, 7), (3, u64::MAX, 9)])),
            (node(2), votes(&[(0, 3, 7), (1, 5, 8), (3, 6, 9), (u32::MAX, 1, 9)])),
        ]);
        let expected = votes(&[(0, 4, 7), (1, 5, 0), (3, 6, 0)]).votes;
        assert_eq!(latest_grants(&sealed, 3).into_values().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn seals_outlive_the_specification_that_caused_them() {
        let all = |nodes: [u8; 3]| nodes.map(node).to_vec();
        let first = Exclusive { voters: all([1, 2, 3]), lease_ms: 5_000, next: None };
        let second = first.followed_by(all([3, 4, 5]));
        let third = second.followed_by(all([5, 6, 7]));
        let sealed = |by: u8, changes: &[&Exclusive]| {
            let seals = changes.iter().filter_map(|exclusive| exclusive.next.clone()).collect();
            (node(by), Votes { seals: Some(seals), ..Votes::default() })
        };
        assert_eq!(
            effective_voters(first.clone(), &[sealed(1, &[&second])]),
            first,
            "one seal is not a quorum"
        );
        let one = [sealed(1, &[&second]), sealed(4, &[&second])];
        assert_eq!(effective_voters(first.clone(), &one), first, "a seal from a non-voter does not count");
        let conflicting = first.followed_by(all([5, 6, 7]));
        let two = [sealed(1, &[&second]), sealed(2, &[&conflicting])];
        assert_eq!(effective_voters(first.clone(), &two), first, "seals for different changes do not add up");
        let both = [sealed(1, &[&second]), sealed(2, &[&second]), sealed(3, &[&conflicting])];
        assert_eq!(
            effective_voters(conflicting, &both),
            second,
            "the specification names the change that was not sealed"
        );
        let majority = [sealed(1, &[&second]), sealed(3, &[&second, &third]), sealed(4, &[&third])];
        assert_eq!(effective_voters(first, &majority), third);
        assert_eq!(effective_voters(second, &majority), third);
    }
}
