//! Chooses the nodes that should hold a piece of data. All nodes that know the same members choose the same ones.

use crate::durability::TARGET_COPY_COUNT;
use orbweave_model::{Mono, NodeId};
use orbweave_scheduler::rank;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The slot number under which nodes are ranked as holders of components and ledgers. Standbys are ranked under the
/// same number, so they usually have the component already.
pub(crate) const SPARE_RANK: u32 = u32::MAX;
/// The slot number under which nodes are ranked as coordinators of jobs and schedules.
pub(crate) const COORDINATOR_RANK: u32 = 0;

/// Returns `kept`, followed by as many of the best-ranked candidates as complete the target number of copies.
pub(crate) fn wanted_holders(
    (name, rank): (&str, u32),
    mut kept: Vec<NodeId>,
    candidates: impl Iterator<Item = NodeId>,
) -> Vec<NodeId> {
    let missing = TARGET_COPY_COUNT.saturating_sub(kept.len());
    if missing > 0 {
        let added = rank::placers(name, rank, candidates.filter(|node| !kept.contains(node)), missing);
        kept.extend(added);
    }
    kept
}

/// Returns the coordinators that should follow `current`, given the holders that are wanted.
pub(crate) fn next_coordinators(current: &[NodeId], mut wanted: Vec<NodeId>) -> Vec<NodeId> {
    // A coordinator without a replacement stays, because it may return.
    let others: Vec<NodeId> = current.iter().copied().filter(|node| !wanted.contains(node)).collect();
    wanted.extend(others.into_iter().take(current.len().saturating_sub(wanted.len())));
    // With two coordinators, both would have to respond, so one is more available.
    if wanted.len() == 2 {
        wanted.truncate(1);
    }
    if wanted.len() == current.len() && wanted.iter().all(|node| current.contains(node)) {
        current.to_vec()
    } else {
        wanted
    }
}

/// The time since which each holder of interest has been absent.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, Mono>);

impl Absences {
    pub fn update(&mut self, now: Mono, absent: &BTreeSet<NodeId>) {
        self.0.retain(|node, _| absent.contains(node));
        for node in absent {
            self.0.entry(*node).or_insert(now);
        }
    }

    pub fn duration(&self, now: Mono, node: NodeId) -> Option<Duration> {
        self.0.get(&node).map(|since| now.since(*since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(numbers: &[u8]) -> Vec<NodeId> {
        numbers.iter().map(|n| NodeId([*n; 32])).collect()
    }

    #[test]
    fn holders_are_kept_and_completed_from_the_candidates() {
        let wanted = |kept: &[u8], candidates: &[u8]| {
            wanted_holders(("x", 0), nodes(kept), nodes(candidates).into_iter())
        };
        assert_eq!(wanted(&[1, 2, 3], &[4, 5]), nodes(&[1, 2, 3]));
        assert_eq!(wanted(&[1, 2], &[1, 2, 4]), nodes(&[1, 2, 4]));
        assert_eq!(wanted(&[], &[1, 2, 3, 4, 5]), wanted(&[], &[5, 4, 3, 2, 1]));
        assert_eq!(wanted(&[1], &[1]), nodes(&[1]));
    }

    #[test]
    fn coordinators_never_become_fewer_or_two() {
        let next = |current: &[u8], wanted: &[u8]| next_coordinators(&nodes(current), nodes(wanted));
        assert_eq!(next(&[1, 2, 3], &[2, 3]), nodes(&[1, 2, 3]));
        assert_eq!(next(&[1, 2, 3], &[3, 4]), nodes(&[3, 4, 1]));
        assert_eq!(next(&[1], &[1, 2]), nodes(&[1]));
        assert_eq!(next(&[1], &[2, 3]), nodes(&[2]));
        assert_eq!(next(&[1], &[1, 2, 3]), nodes(&[1, 2, 3]));
        assert_eq!(next(&[1], &[]), nodes(&[1]));
    }
}
