//! The holder side of leases: a node runs a slot of exclusive work only while a majority of the voters grants
//! it a lease. The other side is [`super::voter`].
//!
//! The holder measures a lease from the time of its request. A voter measures a longer period from the time
//! of its grant, so the lease expires on the holder first, however late the response arrives. A grant is
//! never returned early, so delayed messages are harmless. A lease is renewed after each third of its
//! duration.
//!
//! The guarantee: as long as clocks drift by at most [`DRIFT_MAX_PPM`] and no process is paused, no slot runs
//! on two nodes at a time. A paused process stops its instance when it resumes, and may execute a few
//! instructions before then. The driver also stops instances at
//! [`Node::lent_until`](crate::Node::lent_until), because the core may be polled late.
//!
//! [`DRIFT_MAX_PPM`]: crate::exclusive::DRIFT_MAX_PPM

use super::Leases;
use super::view::LeasesView;
use super::voter::highest_plausible_ballot;
use crate::common::Quorum;
use crate::context::Context;
use crate::exclusive::{Exclusive, Voter, voter_lease_duration};
use crate::interface::Output;
use crate::message::{Datagram, LeaseAnswer, LeaseRequest};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between lease requests while no majority has granted the lease.
const LEASE_REQUEST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The reason reported while a slot of exclusive work has no lease.
pub(crate) const REASON_NO_LEASE: &str = "this node has no lease from a majority of the voters";
/// The reason reported when this node releases a slot because it cannot reach the voters.
pub(crate) const REASON_VOTERS_UNREACHABLE: &str =
    "a majority of the voters is alive, but unreachable from this node";
/// Maximum number of recent requests per lease whose send times are remembered.
const TRACKED_REQUESTS_MAX: usize = 8;

/// One voter's grant, as recorded by the holder.
#[derive(Debug, Clone, Copy)]
struct ReceivedGrant {
    /// When the granted request was sent.
    requested_at: Mono,
    /// The ballot of the grant, or 0 if the voter runs an older version that does not report ballots.
    ballot: u64,
}

/// The lease on a slot of exclusive work that this node holds or is requesting.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// The start of the period in which this node has been requesting the lease and a majority of the voters
    /// has been alive.
    requesting_since: Mono,
    ballot: u64,
    /// The send time of each recent request, by round number.
    request_times_by_round: BTreeMap<u64, Mono>,
    /// The latest grant from each voter.
    grants: BTreeMap<Voter, ReceivedGrant>,
    /// For each voter, the ballot that the next request must exceed, according to the voter's latest refusal.
    /// The value is 0 if the voter's latest response granted the lease.
    ballot_to_exceed_by_voter: BTreeMap<NodeId, u64>,
    /// Whether the vote is split: another node has some of the grants, and neither node has a majority.
    is_vote_split: bool,
    /// The ballot that `take_new_ballot` last returned.
    taken_ballot: u64,
    next_request_at: Mono,
    expires_at: Mono,
}

impl Lease {
    /// Returns the time of the next request or the expiry, whichever comes first.
    fn next_deadline(&self, now: Mono) -> Mono {
        if self.expires_at > now { self.next_request_at.min(self.expires_at) } else { self.next_request_at }
    }

    /// Returns the time from which the lease's duration is measured. This is the send time of the oldest
    /// request among the most recent grants that form a majority.
    fn majority_granted_at(&self, exclusive: &Exclusive) -> Option<Mono> {
        let has_majority_since = |since: &Mono| {
            exclusive
                .is_most(|voter| self.grants.get(&voter).is_some_and(|grant| grant.requested_at >= *since))
        };
        self.grants.values().map(|grant| grant.requested_at).filter(has_majority_since).max()
    }

    /// Returns the ballot of each voter's unexpired grant.
    fn unexpired_grant_ballots(&self, exclusive: &Exclusive, now: Mono) -> BTreeMap<Voter, u64> {
        let is_valid =
            |grant: &ReceivedGrant| grant.ballot > 0 && grant.requested_at + exclusive.lease() > now;
        let valid_grants = self.grants.iter().filter(|(_, grant)| is_valid(grant));
        valid_grants.map(|(voter, grant)| (*voter, grant.ballot)).collect()
    }

    /// Returns the ballot under which a majority of the voters grants the lease.
    fn majority_ballot(&self, exclusive: &Exclusive, now: Mono) -> Option<u64> {
        let ballots = self.unexpired_grant_ballots(exclusive, now);
        let has_majority = |ballot: &u64| exclusive.is_most(|voter| ballots.get(&voter) == Some(ballot));
        ballots.values().copied().filter(has_majority).max()
    }

    /// Returns whether a majority of the voters grant the lease, but under different ballots. This happens
    /// after several nodes competed for the lease.
    fn is_granted_under_mixed_ballots(&self, exclusive: &Exclusive, now: Mono) -> bool {
        let ballots = self.unexpired_grant_ballots(exclusive, now);
        exclusive.is_most(|voter| ballots.contains_key(&voter))
            && self.majority_ballot(exclusive, now).is_none()
    }

    /// Returns the voters to send requests to. During a change of voters these are both the old and the new
    /// voters, until a majority of the new ones grants the lease.
    fn voters_to_contact(&self, exclusive: &Exclusive, now: Mono) -> BTreeSet<NodeId> {
        if self.is_granted_by_newest_voters(exclusive, now) {
            exclusive.lenders().iter().copied().collect()
        } else {
            exclusive.all()
        }
    }

    /// Returns whether a majority of the newest voter set grants the lease.
    fn is_granted_by_newest_voters(&self, exclusive: &Exclusive, now: Mono) -> bool {
        let (change, newest_voters) = (exclusive.change(), exclusive.lenders());
        Quorum(newest_voters).has_majority(|voter| {
            let grant = self.grants.get(&(change, *voter));
            grant.is_some_and(|grant| grant.requested_at + exclusive.lease() > now)
        })
    }
}

impl Leases {
    /// Returns whether a local slot may run now. A slot of exclusive work needs a valid lease; if it has
    /// none, this starts requesting one.
    pub fn check_or_request_lease(
        &mut self,
        ctx: &Context,
        view: &LeasesView<'_>,
        key: &(WorkloadName, u32),
    ) -> bool {
        if self.exclusive_voters(&key.0).is_none() {
            return true;
        }
        let now = ctx.now.mono;
        if !self.held_leases.contains_key(key) {
            let ballot = self.highest_recorded_ballot(view, key).saturating_add(1);
            self.held_leases.insert(
                key.clone(),
                Lease { requesting_since: now, ballot, next_request_at: now, ..Lease::default() },
            );
        }
        self.held_leases.get(key).is_some_and(|lease| lease.expires_at > now)
    }

    /// Returns the ballot under which a majority of the voters currently grants a slot to this node.
    pub(super) fn granted_ballot(&self, ctx: &Context, key: &(WorkloadName, u32)) -> Option<u64> {
        let lease = self.held_leases.get(key).filter(|lease| lease.expires_at > ctx.now.mono)?;
        lease.majority_ballot(self.exclusive_voters(&key.0)?, ctx.now.mono)
    }

    /// Like [`Self::granted_ballot`], but returns each ballot only once.
    pub(super) fn take_new_ballot(&mut self, ctx: &Context, key: &(WorkloadName, u32)) -> Option<u64> {
        let (ballot, lease) = (self.granted_ballot(ctx, key)?, self.held_leases.get_mut(key)?);
        (std::mem::replace(&mut lease.taken_ballot, ballot) != ballot).then_some(ballot)
    }

    /// Returns the voters of the newest set that currently grant a slot to this node under `ballot`.
    pub(super) fn newest_voters_granting(
        &self,
        ctx: &Context,
        key: &(WorkloadName, u32),
        ballot: u64,
    ) -> impl Iterator<Item = Voter> + use<> {
        let lease = self.held_leases.get(key).zip(self.exclusive_voters(&key.0));
        let newest_set = lease.map(|(_, exclusive)| exclusive.change());
        let grants = lease.map(|(lease, exclusive)| lease.unexpired_grant_ballots(exclusive, ctx.now.mono));
        let is_wanted =
            move |(voter, granted): &(Voter, u64)| Some(voter.0) == newest_set && *granted == ballot;
        grants.into_iter().flatten().filter(is_wanted).map(|(voter, _)| voter)
    }

    /// Returns whether a slot's lease is valid although no majority grants it under one ballot. That happens when
    /// the voters change, and the next renewal ends it.
    pub(super) fn is_ballot_unsettled(&self, ctx: &Context, key: &(WorkloadName, u32)) -> bool {
        let keeps_data = |grant: &ReceivedGrant| grant.ballot > 0;
        self.held_leases
            .get(key)
            .is_some_and(|lease| lease.expires_at > ctx.now.mono && lease.grants.values().all(keeps_data))
    }

    /// Returns the expiry time of each slot's lease.
    pub fn lease_expiries(&self) -> impl Iterator<Item = (&(WorkloadName, u32), Mono)> {
        self.held_leases.iter().map(|(key, lease)| (key, lease.expires_at))
    }

    /// Enables lease requests. Called once the node generation of this process has been persisted.
    pub fn on_node_generation_durable(&mut self, ctx: &Context) {
        if !std::mem::replace(&mut self.is_node_generation_durable, true) {
            let now = ctx.now.mono;
            self.held_leases.values_mut().for_each(|lease| lease.next_request_at = now);
        }
    }

    /// Returns the earliest time at which a lease expires or a request is due.
    pub fn next_lease_deadline(&self, ctx: &Context) -> Option<Mono> {
        self.held_leases.values().map(|lease| lease.next_deadline(ctx.now.mono)).min()
    }

    /// Returns whether a slot's lease has expired, and whether a request is due. Returns `None` if this node
    /// neither holds nor requests the lease.
    pub fn check_lease_deadlines(&self, ctx: &Context, key: &(WorkloadName, u32)) -> Option<(bool, bool)> {
        let now = ctx.now.mono;
        self.held_leases.get(key).map(|lease| (lease.expires_at <= now, lease.next_request_at <= now))
    }

    /// Stops tracking and renewing the lease of a slot that this node has released.
    pub fn drop_lease(&mut self, key: &(WorkloadName, u32)) {
        self.held_leases.remove(key);
    }

    /// Schedules an early renewal of a workload's leases, so that its new voters grant them soon after a
    /// change.
    pub(super) fn schedule_early_renewal(&mut self, ctx: &Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some(exclusive) = self.exclusive_voters(name).cloned() else { return };
        for (_, lease) in self.held_leases.range_mut((name.clone(), 0)..=(name.clone(), u32::MAX)) {
            if lease.expires_at > now && !lease.is_granted_by_newest_voters(&exclusive, now) {
                lease.next_request_at = lease.next_request_at.min(now + LEASE_REQUEST_RETRY_DELAY);
            }
        }
    }

    /// Returns the voters to which the holder of a slot sends both lease requests and slot store requests.
    pub(super) fn voters_to_contact(&self, ctx: &Context, key: &(WorkloadName, u32)) -> BTreeSet<NodeId> {
        let lease = self.held_leases.get(key).zip(self.exclusive_voters(&key.0));
        lease.map(|(lease, exclusive)| lease.voters_to_contact(exclusive, ctx.now.mono)).unwrap_or_default()
    }

    /// Sends the next lease request for a slot to all voters.
    pub fn request_lease(&mut self, ctx: &mut Context, view: &LeasesView<'_>, key: &(WorkloadName, u32)) {
        let now = ctx.now.mono;
        let Some(exclusive) = self.exclusive_voters(&key.0).cloned() else { return };
        let jitter = ctx.jitter(Duration::ZERO, exclusive.lease());
        let is_generation_durable = self.is_node_generation_durable;
        let Some(lease) = self.held_leases.get_mut(key) else { return };
        if !is_generation_durable {
            // After a crash, the next incarnation could reuse this generation, and with it the numbers of its
            // writes.
            lease.next_request_at = now + LEASE_REQUEST_RETRY_DELAY;
            return;
        }
        if std::mem::take(&mut lease.is_vote_split) {
            Branch::LeaseVoteSplit.mark();
            // Wait until the grants of both nodes have expired. The jitter lets one of them request first.
            lease.next_request_at = now + voter_lease_duration(exclusive.lease()) + jitter;
            return;
        }
        let voters = exclusive.lenders().len();
        let refused = highest_plausible_ballot(lease.ballot_to_exceed_by_voter.values().copied(), voters);
        lease.ballot = lease.ballot.max(refused.saturating_add(1));
        // A voter that granted a lower ballot adopts this one, and its replica accepts writes again.
        lease.ballot = lease.ballot.max(lease.majority_ballot(&exclusive, now).unwrap_or(0));
        if lease.is_granted_under_mixed_ballots(&exclusive, now) {
            Branch::LeaseBallotsMixed.mark();
            // Choose a ballot above all granted ones: the slot store needs a majority under a single ballot.
            let ballots = lease.unexpired_grant_ballots(&exclusive, now);
            lease.ballot =
                lease.ballot.max(highest_plausible_ballot(ballots.into_values(), voters).saturating_add(1));
        }
        // Use a unique round number, so that responses to an earlier incarnation or an earlier lease are
        // ignored.
        self.sent_lease_request_count += 1;
        let round = (view.node_generation << 32).saturating_add(self.sent_lease_request_count);
        lease.request_times_by_round.insert(round, now);
        if lease.request_times_by_round.len() > TRACKED_REQUESTS_MAX {
            lease.request_times_by_round.pop_first();
        }
        // Retry quickly during a change of voters, because the previous voters accept no more writes.
        let is_held = lease.expires_at > now && lease.is_granted_by_newest_voters(&exclusive, now);
        lease.next_request_at = now + if is_held { exclusive.lease() / 3 } else { LEASE_REQUEST_RETRY_DELAY };
        let voters = lease.voters_to_contact(&exclusive, now);
        let (workload, slot) = key.clone();
        let request = LeaseRequest { workload, slot, ballot: lease.ballot, round };
        for voter in voters {
            if voter == ctx.me {
                self.on_lease_request(ctx, view, voter, request.clone());
            } else {
                let bytes = Datagram::LeaseRequest(request.clone()).encode();
                ctx.emit(Output::Datagram { to: voter, bytes });
            }
        }
    }

    /// Handles a voter's response to a lease request.
    pub fn on_lease_response(&mut self, ctx: &Context, from: NodeId, response: LeaseAnswer) {
        let now = ctx.now.mono;
        let key = (response.workload, response.slot);
        let voter = (response.change.unwrap_or_default(), from);
        let Some(exclusive) = self.exclusive_voters(&key.0).filter(|e| e.has(voter)).cloned() else { return };
        let Some(lease) = self.held_leases.get_mut(&key) else { return };
        let Some(mut sent) = lease.request_times_by_round.get(&response.round).copied() else { return };
        let could_run = lease.expires_at > now;
        if let Some(refusal) = response.refused {
            lease.ballot_to_exceed_by_voter.insert(from, refusal.highest);
            let wait = Duration::from_millis(refusal.wait_ms);
            let has_some = lease.grants.values().any(|grant| grant.requested_at + exclusive.lease() > now);
            if !could_run && has_some {
                lease.is_vote_split |= wait > exclusive.lease() / 2;
            } else if !could_run && wait > LEASE_REQUEST_RETRY_DELAY {
                lease.next_request_at = now + wait.min(exclusive.lease());
            }
            return;
        }
        if plant::on(Plant::LeaseFromTheAnswer) {
            sent = now;
        }
        lease.ballot_to_exceed_by_voter.insert(from, 0);
        // A voter that runs an older version reports no ballot and keeps no data.
        let ballot = response.ballot.unwrap_or(0);
        let before = lease.grants.get(&voter).map_or(sent, |grant| grant.requested_at);
        lease.grants.insert(voter, ReceivedGrant { requested_at: sent.max(before), ballot });
        lease.grants.retain(|voter, _| exclusive.has(*voter));
        let Some(since) = lease.majority_granted_at(&exclusive) else { return };
        debug_assert!(since <= now, "a lease starts in the future");
        lease.expires_at = since + exclusive.lease();
        if lease.expires_at > now {
            lease.is_vote_split = false;
            let soon = if lease.is_granted_under_mixed_ballots(&exclusive, now) {
                now
            } else {
                since + exclusive.lease() / 3
            };
            let next = soon.max(now + LEASE_REQUEST_RETRY_DELAY);
            lease.next_request_at = lease.next_request_at.min(next);
            if !could_run {
                self.newly_leased_workloads.insert(key.0);
            }
        }
    }

    /// Returns whether this node should release a slot because it cannot get the lease. This is the case if a
    /// majority of the voters is alive, but has not granted the lease for three lease periods. Either the
    /// links to the voters are broken, or another node has the lease.
    pub fn is_lease_unobtainable(
        &mut self,
        ctx: &Context,
        view: &LeasesView<'_>,
        key: &(WorkloadName, u32),
    ) -> bool {
        let now = ctx.now.mono;
        let Some(exclusive) = self.exclusive_voters(&key.0) else { return false };
        let timeout = 3 * voter_lease_duration(exclusive.lease());
        let is_majority_alive =
            exclusive.is_most(|(_, voter)| voter == ctx.me || view.queries.is_alive(voter));
        let Some(lease) = self.held_leases.get_mut(key) else { return false };
        // While this node suspects that it is isolated, it treats silent nodes as alive, so their liveness
        // cannot be trusted.
        if !is_majority_alive || view.queries.is_isolation_suspected() {
            lease.requesting_since = now;
        }
        let has_timed_out =
            now >= lease.expires_at.max(lease.requesting_since).max(view.liveness_observed_since) + timeout;
        has_timed_out && view.queries.can_run_elsewhere(&key.0)
    }
}
