//! The specification of exclusive work: the voters that grant leases on its slots, and the lease duration.

use crate::common::Quorum;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, wire};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of voters of one workload.
pub const VOTERS_MAX: usize = 5;
/// Maximum number of replicas of an exclusive workload. Each replica has its own lease.
pub const EXCLUSIVE_REPLICAS_MAX: u32 = 128;
/// Minimum and maximum duration of a lease on a slot of exclusive work.
pub const LEASE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(120));
/// Maximum tolerated clock drift, in parts per million. The guarantees of exclusive work hold as long as no
/// node's clock drifts more than this. Typical crystal oscillators drift a hundred times less.
pub const DRIFT_MAX_PPM: u32 = 10_000;

/// Amount added to the sequence number of a voter set when new voters are forced, without the previous
/// voters' consent. The gap skips any changes that the previous voters made unnoticed.
const FORCED_VOTER_CHANGE_SEQUENCE_GAP: u64 = 1_024;

/// A voter, identified by the ID of its voter set (a [`Change`]) and its node ID.
pub type Voter = (Change, NodeId);

/// The settings of exclusive work. A slot runs only while a quorum of the voters grants its holder a lease.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Exclusive {
    /// The voters that grant leases.
    #[n(0)]
    pub voters: Vec<NodeId>,
    /// Lease duration in milliseconds. It cannot change as long as the workload's name is known to the mesh.
    #[n(1)]
    pub lease_ms: u64,
    /// The voter set that succeeds `voters`, if any.
    #[n(2)]
    pub next: Option<Successors>,
}

/// A voter set that replaces a previous voter set.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Successors {
    /// ID of this voter set, that is, of the voter change that creates it.
    #[n(0)]
    pub change: Change,
    /// ID of the previous voter set, which this set replaces.
    #[n(1)]
    pub after: Change,
    /// The members of the new voter set.
    #[n(2)]
    pub voters: Vec<NodeId>,
}

/// The ID of a voter set, which also identifies the change of voters that created the set.
///
/// The upper 32 bits are a sequence number. The lower 32 bits come from a hash of the voters, so that two
/// concurrent changes get different IDs. The initial voter set has the ID 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(transparent)]
pub struct Change(#[n(0)] u64);

impl Change {
    /// Returns the sequence number: the number of changes up to and including this one.
    pub fn number(self) -> u64 {
        self.0 >> 32
    }

    fn next_voter_set_id(self, voters: &[NodeId]) -> Self {
        let hash = Hash::of(&wire::encode(&(self.0, voters)));
        let part = hash.as_bytes().iter().take(4).fold(0, |part, byte| part << 8 | u64::from(*byte));
        Self((self.number() + 1).min(u64::from(u32::MAX)) << 32 | part)
    }
}

impl Exclusive {
    /// Returns these settings with `voters` as the next voter set. The lease duration is unchanged.
    pub fn followed_by(&self, voters: Vec<NodeId>) -> Self {
        let next =
            Successors { change: self.change().next_voter_set_id(&voters), after: self.change(), voters };
        Self { voters: self.lenders().to_vec(), lease_ms: self.lease_ms, next: Some(next) }
    }

    /// Returns these settings with `voters` forced as the new voter set, without the previous voters'
    /// consent. The new set starts from whatever data its members have. Used for deleted stores, and to
    /// recover a store from one surviving copy.
    #[doc(hidden)]
    pub fn with_forced_voters(&self, voters: Vec<NodeId>) -> Self {
        // Skip past any change that the previous voters may have made unnoticed.
        let after = Change(
            (self.change().number() + FORCED_VOTER_CHANGE_SEQUENCE_GAP).min(u64::from(u32::MAX - 1)) << 32,
        );
        let next = Successors { change: after.next_voter_set_id(&voters), after, voters: voters.clone() };
        Self { voters, lease_ms: self.lease_ms, next: Some(next) }
    }

    /// Returns whether the latest voter set was installed without the previous voters' consent, by
    /// [`Exclusive::with_forced_voters`].
    #[doc(hidden)]
    pub fn has_forced_voters(&self) -> bool {
        let is_gap = |after: Change| after.number() > 0 && after.0 as u32 == 0;
        self.next.as_ref().is_some_and(|next| is_gap(next.after) && next.voters == self.voters)
    }

    /// Returns how often voters were forced in the history of these voters, roughly.
    pub(crate) fn forced_change_count(&self) -> u64 {
        self.change().number() / FORCED_VOTER_CHANGE_SEQUENCE_GAP
    }

    /// Returns the latest voter set: the successors if there are any, and otherwise `voters`.
    pub fn lenders(&self) -> &[NodeId] {
        self.next.as_ref().map_or(&self.voters, |next| &next.voters)
    }

    /// Returns the ID of the latest voter set.
    pub fn change(&self) -> Change {
        self.next.as_ref().map_or(Change::default(), |next| next.change)
    }

    /// Returns the voter set and its successor, if any, each with its ID.
    fn voter_sets(&self) -> impl Iterator<Item = (Change, &[NodeId])> {
        let first = self.next.as_ref().map_or(Change::default(), |next| next.after);
        std::iter::once((first, &*self.voters))
            .chain(self.next.as_ref().map(|next| (next.change, &*next.voters)))
    }

    /// Returns `node` paired with the ID of the latest voter set that contains it.
    pub fn voter(&self, node: NodeId) -> Voter {
        let last = self.voter_sets().filter(|(_, voters)| voters.contains(&node)).last();
        (last.map_or(Change::default(), |(change, _)| change), node)
    }

    /// Returns whether `node` belongs to the voter set whose ID is `change`.
    pub fn has(&self, (change, node): Voter) -> bool {
        self.voter_sets().any(|(set_change, voters)| set_change == change && voters.contains(&node))
    }

    /// Returns whether `node` belongs to the voter set or to its successor.
    pub fn names(&self, node: &NodeId) -> bool {
        self.voter_sets().any(|(_, voters)| voters.contains(node))
    }

    /// Returns all members of the voter set and of its successor.
    pub fn all(&self) -> BTreeSet<NodeId> {
        self.voter_sets().flat_map(|(_, voters)| voters).copied().collect()
    }

    /// Returns whether `predicate` holds for a majority of either the current voter set or its successor.
    ///
    /// A node in both sets counts only for the set in which it acted. Either majority suffices, because the
    /// successors do not act until a majority of the previous set has stopped.
    pub fn is_most(&self, predicate: impl Fn(Voter) -> bool) -> bool {
        self.voter_sets()
            .any(|(change, voters)| Quorum(voters).has_majority(|node| predicate((change, *node))))
    }

    /// Returns the lease duration. A lease holder measures this duration from the time at which it requested
    /// the lease.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// Checks the number of voters, the lease duration and `replicas` against their limits. If any limit is
    /// exceeded, returns the description and maximum value of the first such limit.
    pub(crate) fn exceeded_limit(&self, replicas: u32) -> Option<(&'static str, u64)> {
        let (lease_min_ms, lease_max_ms) = (LEASE.0.as_millis() as u64, LEASE.1.as_millis() as u64);
        let has_count = |(_, voters): (Change, &[NodeId])| (1..=VOTERS_MAX).contains(&voters.len());
        let are_distinct =
            |(_, voters): (Change, &[NodeId])| voters.iter().collect::<BTreeSet<_>>().len() == voters.len();
        let bounds = [
            (!self.voter_sets().all(has_count), "voters (or no voters)", VOTERS_MAX as u64),
            (!self.voter_sets().all(are_distinct), "entry for the same voter", 1),
            (
                !(lease_min_ms..=lease_max_ms).contains(&self.lease_ms),
                "ms of lease duration (or less than 2,000 ms)",
                lease_max_ms,
            ),
            (
                replicas > EXCLUSIVE_REPLICAS_MAX,
                "replicas of exclusive work",
                u64::from(EXCLUSIVE_REPLICAS_MAX),
            ),
        ];
        bounds.into_iter().find(|(is_exceeded, ..)| *is_exceeded).map(|(_, what, max)| (what, max))
    }
}

/// Returns how long a voter considers a lease valid, by the voter's clock. This is the holder's lease
/// duration plus a margin for the drift of both clocks, so that the lease always expires on the holder first.
pub(crate) fn voter_lease_duration(lease: Duration) -> Duration {
    lease + lease.saturating_mul(3 * DRIFT_MAX_PPM) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_expires_on_the_slowest_holder_before_the_fastest_voter() {
        let drift = f64::from(DRIFT_MAX_PPM) / 1e6;
        for (shortest, longest) in [LEASE] {
            for lease in [shortest, longest] {
                let holder = lease.as_secs_f64() / (1.0 - drift);
                let voter = voter_lease_duration(lease).as_secs_f64() / (1.0 + drift);
                assert!(holder < voter, "{holder} {voter}");
            }
        }
    }
}
