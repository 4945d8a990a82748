//! Exclusive work, as specifications name it: who lends its slots, and for how long.

use crate::common::Quorum;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, wire};
use std::collections::BTreeSet;
use std::time::Duration;

/// Voters of one workload.
pub const VOTERS_MAX: usize = 5;
/// Replicas of one exclusive workload: each has a lease of its own.
pub const EXCLUSIVE_REPLICAS_MAX: u32 = 128;
/// The shortest and the longest lease.
pub const LEASE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(120));
/// How far clocks may run from true time, in millionths: what is promised of exclusive work
/// holds as long as none is worse. Crystals are a hundred times better.
pub const DRIFT_MAX_PPM: u32 = 10_000;

/// The change numbers that a restart of the voters skips.
const RESTART_GAP: u64 = 1_024;

/// A node as a voter, and the change by which it came to lend.
pub type Voter = (Change, NodeId);

/// What a specification says of exclusive work: a slot runs only while most of the voters lend
/// it to the node that holds it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Exclusive {
    /// Who lends.
    #[n(0)]
    pub voters: Vec<NodeId>,
    /// For how long, in milliseconds. It stays the same for as long as the workload's name is known.
    #[n(1)]
    pub lease_ms: u64,
    /// Who lends after them.
    #[n(2)]
    pub next: Option<Successors>,
}

/// Voters that follow others.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Successors {
    /// By which change.
    #[n(0)]
    pub change: Change,
    /// The change by which those before came to lend.
    #[n(1)]
    pub after: Change,
    /// The voters.
    #[n(2)]
    pub voters: Vec<NodeId>,
}

/// A change of voters: in the upper half how many there were, and in the lower a part of the hash
/// of who they are. Two that people ask for at once have one number, and are not the same. The
/// first voters came by none, which is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(transparent)]
pub struct Change(#[n(0)] u64);

impl Change {
    /// How many there were, with this one.
    pub fn number(self) -> u64 {
        self.0 >> 32
    }

    fn next(self, voters: &[NodeId]) -> Self {
        let hash = Hash::of(&wire::encode(&(self.0, voters)));
        let part = hash.as_bytes().iter().take(4).fold(0, |part, byte| part << 8 | u64::from(*byte));
        Self((self.number() + 1).min(u64::from(u32::MAX)) << 32 | part)
    }
}

impl Exclusive {
    /// The same work, lent for as long, by these voters from the next change on.
    pub fn followed_by(&self, voters: Vec<NodeId>) -> Self {
        let next = Successors { change: self.change().next(&voters), after: self.change(), voters };
        Self { voters: self.lenders().to_vec(), lease_ms: self.lease_ms, next: Some(next) }
    }

    /// These voters, starting with the data that they have and without the consent of the previous voters: for
    /// stores that were deleted, or to recover from one surviving copy.
    #[doc(hidden)]
    pub fn restarted_with(&self, voters: Vec<NodeId>) -> Self {
        // Above any change that the previous voters may have made unseen.
        let after = Change((self.change().number() + RESTART_GAP).min(u64::from(u32::MAX - 1)) << 32);
        let next = Successors { change: after.next(&voters), after, voters: voters.clone() };
        Self { voters, lease_ms: self.lease_ms, next: Some(next) }
    }

    /// Whether it is the result of [`Exclusive::restarted_with`].
    #[doc(hidden)]
    pub fn is_restart(&self) -> bool {
        let is_gap = |after: Change| after.number() > 0 && after.0 as u32 == 0;
        self.next.as_ref().is_some_and(|next| is_gap(next.after) && next.voters == self.voters)
    }

    /// Who lends in the end.
    pub fn lenders(&self) -> &[NodeId] {
        self.next.as_ref().map_or(&self.voters, |next| &next.voters)
    }

    /// The change by which these came to lend.
    pub fn change(&self) -> Change {
        self.next.as_ref().map_or(Change::default(), |next| next.change)
    }

    /// The voters, and those after them, each with the change by which they came to lend.
    fn terms(&self) -> impl Iterator<Item = (Change, &[NodeId])> {
        let first = self.next.as_ref().map_or(Change::default(), |next| next.after);
        std::iter::once((first, &*self.voters))
            .chain(self.next.as_ref().map(|next| (next.change, &*next.voters)))
    }

    /// A node as the last voter that it is.
    pub fn voter(&self, node: NodeId) -> Voter {
        let last = self.terms().filter(|(_, voters)| voters.contains(&node)).last();
        (last.map_or(Change::default(), |(change, _)| change), node)
    }

    /// Whether a node is a voter that came to lend by this change.
    pub fn has(&self, (change, node): Voter) -> bool {
        self.terms().any(|(of, voters)| of == change && voters.contains(&node))
    }

    /// Whether a node is one of them.
    pub fn names(&self, node: &NodeId) -> bool {
        self.terms().any(|(_, voters)| voters.contains(node))
    }

    /// All of them.
    pub fn all(&self) -> BTreeSet<NodeId> {
        self.terms().flat_map(|(_, voters)| voters).copied().collect()
    }

    /// Whether most of the voters did something as such, or most of those after them: who is one
    /// of both counts for those with whom it did it. Either is as good, since the second ones do
    /// nothing before most of the first have stopped.
    pub fn is_most(&self, did: impl Fn(Voter) -> bool) -> bool {
        self.terms().any(|(change, voters)| Quorum(voters).is_most(|node| did((change, *node))))
    }

    /// For how long they lend: counted by the holder from when it asked.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// What is out of bounds, and the most that is allowed.
    pub(crate) fn beyond(&self, replicas: u32) -> Option<(&'static str, u64)> {
        let (least, most) = (LEASE.0.as_millis() as u64, LEASE.1.as_millis() as u64);
        let has_count = |(_, voters): (Change, &[NodeId])| (1..=VOTERS_MAX).contains(&voters.len());
        let are_distinct =
            |(_, voters): (Change, &[NodeId])| voters.iter().collect::<BTreeSet<_>>().len() == voters.len();
        let bounds = [
            (!self.terms().all(has_count), "voters, or none,", VOTERS_MAX as u64),
            (!self.terms().all(are_distinct), "vote of one voter", 1),
            (!(least..=most).contains(&self.lease_ms), "milliseconds of a lease, or less than 2,000,", most),
            (
                replicas > EXCLUSIVE_REPLICAS_MAX,
                "replicas of exclusive work",
                u64::from(EXCLUSIVE_REPLICAS_MAX),
            ),
        ];
        bounds.into_iter().find(|(beyond, ..)| *beyond).map(|(_, what, max)| (what, max))
    }
}

/// How long a voter lends a slot, by its own clock, that is lent for so long by the holder's:
/// longer by what both may drift, so that the holder's time is over first.
pub(crate) fn lent_for(lease: Duration) -> Duration {
    lease + lease.saturating_mul(3 * DRIFT_MAX_PPM) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_holder_is_done_before_the_fastest_voter() {
        let drift = f64::from(DRIFT_MAX_PPM) / 1e6;
        for (least, most) in [LEASE] {
            for lease in [least, most] {
                let holder = lease.as_secs_f64() / (1.0 - drift);
                let voter = lent_for(lease).as_secs_f64() / (1.0 + drift);
                assert!(holder < voter, "{holder} {voter}");
            }
        }
    }
}
