use super::PartitionDetector;
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::time::Duration;

const NODE: NodeId = NodeId([7; 32]);

fn at(second: u64) -> Mono {
    Mono(0) + Duration::from_secs(second)
}

/// Returns a workload that may run for 30 seconds without a majority of the zone.
fn workload_limit() -> (WorkloadName, Duration) {
    ("till".parse().unwrap(), Duration::from_secs(30))
}

/// Updates the detector for each second in `seconds`, and returns whether the workload is cut off at the end.
fn observe(
    detector: &mut PartitionDetector,
    seconds: std::ops::RangeInclusive<u64>,
    has_majority: bool,
) -> bool {
    let (name, after) = workload_limit();
    let end = at(*seconds.end());
    for second in seconds {
        detector.update_majority_reachability(at(second), has_majority, &[workload_limit()]);
    }
    detector.is_cut_off_from_majority(&name, after, end)
}

#[test]
fn a_node_is_cut_off_after_the_workloads_time_limit_without_a_majority() {
    let mut detector = PartitionDetector::new(at(0));
    assert!(!observe(&mut detector, 0..=100, true));
    assert!(!observe(&mut detector, 101..=129, false));
    assert!(observe(&mut detector, 130..=140, false));
    assert!(observe(&mut detector, 141..=145, true), "the node has not caught up yet");
    assert!(!observe(&mut detector, 146..=160, true));
}

#[test]
fn a_cut_off_workload_is_reported_once() {
    let mut detector = PartitionDetector::new(at(0));
    observe(&mut detector, 0..=100, true);
    let reports = (101..=200).filter(|second| {
        !detector.update_majority_reachability(at(*second), false, &[workload_limit()]).is_empty()
    });
    assert_eq!(reports.count(), 1);
    assert!(
        detector.update_majority_reachability(at(201), false, &[]).is_empty(),
        "no workload needs a majority"
    );
}

#[test]
fn an_absence_counts_from_the_start_of_observation_at_the_earliest() {
    let mut detector = PartitionDetector::new(at(5));
    assert_eq!(detector.member_absent_since(NODE), at(5));
    detector.on_member_lost(NODE, at(10));
    detector.on_member_lost(NODE, at(20));
    assert_eq!(detector.member_absent_since(NODE), at(10));
    detector.reset_after_suspension(at(30));
    assert_eq!(detector.member_absent_since(NODE), at(30));
    detector.clear_member_absence(NODE);
    assert_eq!(detector.member_absent_since(NODE), at(30));
}

#[test]
fn a_member_is_new_until_the_settle_time_has_elapsed() {
    let mut detector = PartitionDetector::new(at(0));
    detector.on_new_member(NODE, at(1));
    assert!(detector.take_new_members_past_sync_time(at(2)).is_empty() && detector.is_new_member(NODE));
    assert_eq!(detector.take_new_members_past_sync_time(at(3)), [NODE]);
    assert!(!detector.is_new_member(NODE));
}
