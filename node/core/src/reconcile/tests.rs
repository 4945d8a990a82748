//! Unit tests of the reconcile queue.

use super::ReconcileQueue;
use crate::catalogue::Catalogue;
use crate::testing::{START_TIME, TestMesh};
use orbweave_model::WorkloadName;
use orbweave_trust::RollbackGuard;
use std::collections::BTreeSet;
use std::time::Duration;

/// Returns a catalogue of workloads with the given names and replica counts.
fn catalogue(workloads: &[(&WorkloadName, u32)]) -> Catalogue {
    let (papers, mut catalogue) = (TestMesh::new(), Catalogue::new(RollbackGuard::new()));
    let mut ctx = papers.context(1);
    for (name, replicas) in workloads {
        papers.submit_spec((&mut ctx, &mut catalogue), name, &papers.spec(*replicas), false);
    }
    catalogue
}

#[test]
fn a_large_workload_is_evaluated_ten_times_a_second_at_most() {
    let (large, small): (WorkloadName, WorkloadName) = ("large".parse().unwrap(), "small".parse().unwrap());
    let catalogue = catalogue(&[(&large, 2_000), (&small, 1)]);
    let mut queue = ReconcileQueue::new(START_TIME.mono);
    let both = || [small.clone(), large.clone(), small.clone()];
    queue.enqueue_many(both());
    assert_eq!(queue.take_due(START_TIME.mono, &catalogue), [large.clone(), small.clone()]);
    queue.enqueue_many(both());
    assert_eq!(queue.take_due(START_TIME.mono, &catalogue), std::slice::from_ref(&small));
    let later = START_TIME.mono + Duration::from_millis(100);
    assert_eq!(
        (queue.is_empty(), queue.next_due(), queue.postponed_until(&large)),
        (true, Some(later), Some(later))
    );
    assert_eq!(queue.take_due(later, &catalogue), [large]);
    assert_eq!(queue.next_due(), None);
}

#[test]
fn every_workload_is_evaluated_within_five_minutes_though_nothing_changed() {
    let names: Vec<WorkloadName> = (0..61).map(|n| format!("workload-{n}").parse().unwrap()).collect();
    let catalogue = catalogue(&names.iter().map(|name| (name, 1)).collect::<Vec<_>>());
    let mut queue = ReconcileQueue::new(START_TIME.mono);
    let mut evaluated = BTreeSet::new();
    for second in 0..300 {
        let now = START_TIME.mono + Duration::from_secs(second);
        queue.enqueue_periodic_chunk_if_due(now, &catalogue);
        let due = queue.take_due(now, &catalogue);
        assert!(due.len() <= 3, "one chunk at a time");
        evaluated.extend(due);
    }
    assert_eq!(evaluated, names.into_iter().collect());
}
