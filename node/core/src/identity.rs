//! Detects whether another process is running with this node's key.
//!
//! Peers send a node the latest record signed with its key if that differs from the node's own. Such a record
//! comes either from an incarnation that is missing from the store, after a restored backup or a deleted
//! store, or from another process on a cloned disk. In both cases the node supersedes the record with the
//! next generation. Only a running process responds with a still higher generation; until it does, both
//! processes run.

pub use crate::protocol::node_info::Life;
use orbweave_model::{Hlc, Wall};

/// Maximum number of this node's incarnations (process runs) that its database remembers. Peers do not report
/// older incarnations.
const INCARNATIONS_MAX: usize = 16;

/// Tracks this node's incarnations, and other processes that use its key.
#[derive(Debug, Default)]
pub(crate) struct IdentityTracker {
    /// The incarnation of this process. `None` if the process uses the protocol of the first Orbweave
    /// release, which has no incarnations.
    pub own_incarnation: Option<Life>,
    /// The numbers of this node's incarnations that its database remembers, newest first.
    known_incarnation_numbers: Vec<u64>,
    /// The node generation with which this process started. If a peer reports an incarnation with a lower
    /// generation, that incarnation does not count as missing from the database.
    start_generation: u64,
    last_conflict: Option<ConflictingIncarnation>,
    duplicate_process_started_at: Option<Wall>,
}

#[derive(Debug)]
struct ConflictingIncarnation {
    incarnation: Option<Life>,
    /// The timestamp of the record with which this node superseded the conflicting incarnation. A later
    /// record from that incarnation shows that it is still running.
    superseded_at: Hlc,
}

/// The status of another incarnation that signed a record with this node's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherIncarnationStatus {
    /// The incarnation may have stopped. This node supersedes it with the next generation.
    PresumedStopped,
    /// The incarnation is running and started after this one, so it will exit by itself.
    RunningAndStartedLater,
    /// The incarnation is running and started before this one.
    RunningAndStartedEarlier,
}

impl IdentityTracker {
    /// Creates the tracker for the new incarnation `own`. `incarnations` lists the earlier incarnations that
    /// the node's database remembers.
    pub fn new(incarnations: Vec<u64>, own: Option<Life>, start_generation: u64) -> Self {
        let incarnations = own
            .map(|incarnation| incarnation.number)
            .into_iter()
            .chain(incarnations)
            .take(INCARNATIONS_MAX)
            .collect();
        Self {
            own_incarnation: own,
            known_incarnation_numbers: incarnations,
            start_generation,
            ..Self::default()
        }
    }

    /// Returns the incarnation numbers to persist.
    pub fn incarnation_numbers(&self) -> Vec<u64> {
        self.known_incarnation_numbers.clone()
    }

    /// Records an incarnation of this node that a peer reported, and returns whether it was missing from this
    /// node's database. Returns `false` for Orbweave versions that do not report incarnations.
    pub fn record_incarnation(&mut self, incarnation: Option<Life>, generation: u64) -> bool {
        let is_missing = |incarnation: &Life| {
            generation >= self.start_generation
                && !self.known_incarnation_numbers.contains(&incarnation.number)
        };
        let Some(Life { number, .. }) = incarnation.filter(is_missing) else { return false };
        self.known_incarnation_numbers.insert(0, number);
        self.known_incarnation_numbers.truncate(INCARNATIONS_MAX);
        true
    }

    /// Classifies another incarnation that signed a record with this node's key at `hlc`.
    pub fn classify_conflicting_incarnation(
        &mut self,
        other: Option<Life>,
        hlc: Hlc,
    ) -> OtherIncarnationStatus {
        // A running process responds with a higher generation after this node has superseded it.
        let has_responded = self
            .last_conflict
            .as_ref()
            .is_some_and(|met| met.incarnation == other && hlc > met.superseded_at);
        self.last_conflict = Some(ConflictingIncarnation {
            incarnation: other,
            superseded_at: Hlc { wall: Wall(u64::MAX), count: 0 },
        });
        if !has_responded {
            return OtherIncarnationStatus::PresumedStopped;
        }
        // A version that does not report its start time never exits voluntarily.
        let order = |incarnation: Option<Life>| {
            incarnation.map(|incarnation| (incarnation.began, incarnation.number))
        };
        if order(other) > order(self.own_incarnation) {
            return OtherIncarnationStatus::RunningAndStartedLater;
        }
        self.duplicate_process_started_at = Some(other.map_or(Wall(0), |incarnation| incarnation.began));
        OtherIncarnationStatus::RunningAndStartedEarlier
    }

    /// Records that this node has superseded the other incarnation by announcing a higher generation.
    pub fn mark_other_incarnation_superseded(&mut self, at: Hlc) {
        if let Some(met) = &mut self.last_conflict {
            met.superseded_at = at;
        }
    }

    /// Returns the start time of an older running process with this node's key, if one was detected.
    pub fn duplicate_process_started_at(&self) -> Option<Wall> {
        self.duplicate_process_started_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Life = Life { number: 5, began: Wall(1_000) };

    fn at(ms: u64) -> Hlc {
        Hlc { wall: Wall(ms), count: 0 }
    }

    /// Returns the classification of another incarnation after it has responded `responses` times.
    fn classify(other: Option<Life>, responses: u64) -> OtherIncarnationStatus {
        let mut identity = IdentityTracker::new(Vec::new(), Some(OWN), 0);
        let mut last = identity.classify_conflicting_incarnation(other, at(0));
        for n in 1..=responses {
            identity.mark_other_incarnation_superseded(at(2 * n));
            last = identity.classify_conflicting_incarnation(other, at(2 * n + 1));
        }
        last
    }

    #[test]
    fn younger_of_two_running_processes_exits() {
        let incarnation = |number, began| Some(Life { number, began: Wall(began) });
        assert_eq!(classify(incarnation(1, 500), 0), OtherIncarnationStatus::PresumedStopped);
        assert_eq!(classify(incarnation(1, 500), 1), OtherIncarnationStatus::RunningAndStartedEarlier);
        assert_eq!(classify(incarnation(9, 1_500), 1), OtherIncarnationStatus::RunningAndStartedLater);
        assert_eq!(
            classify(incarnation(1, 1_000), 1),
            OtherIncarnationStatus::RunningAndStartedEarlier,
            "the number breaks a tie in start time"
        );
        assert_eq!(classify(incarnation(9, 1_000), 1), OtherIncarnationStatus::RunningAndStartedLater);
        assert_eq!(
            classify(None, 1),
            OtherIncarnationStatus::RunningAndStartedEarlier,
            "an old version cannot exit voluntarily"
        );
    }

    #[test]
    fn store_keeps_the_latest_incarnations() {
        let incarnation = |number| Some(Life { number, began: Wall(0) });
        let mut incarnations = Vec::new();
        for number in 0..20 {
            incarnations =
                IdentityTracker::new(incarnations, incarnation(number), number).incarnation_numbers();
        }
        let mut identity = IdentityTracker::new(incarnations, incarnation(20), 20);
        assert!(
            !identity.record_incarnation(incarnation(20), 20)
                && !identity.record_incarnation(incarnation(5), 20)
                && !identity.record_incarnation(None, 20)
        );
        assert!(
            !identity.record_incarnation(incarnation(4), 4),
            "the incarnation is so old that it was evicted"
        );
        assert!(identity.record_incarnation(incarnation(77), 20));
        assert!(
            !identity.record_incarnation(incarnation(77), 20),
            "a missing incarnation is reported only once"
        );
    }

    #[test]
    fn stopped_incarnation_is_not_a_duplicate_however_often_it_is_reported() {
        let mut identity = IdentityTracker::new(Vec::new(), Some(OWN), 0);
        let other = Some(Life { number: 1, began: Wall(500) });
        for hlc in [700, 600, 900, 800] {
            assert_eq!(
                identity.classify_conflicting_incarnation(other, at(hlc)),
                OtherIncarnationStatus::PresumedStopped
            );
            identity.mark_other_incarnation_superseded(at(2_000));
        }
        assert_eq!(identity.duplicate_process_started_at(), None);
    }
}
