//! Tests for the `partition` section of a manifest.

use super::*;
use orbweave_scheduler::contract::{Contract, Replace};
use orbweave_scheduler::rivals::Reconcile;

#[test]
fn partition_settings_are_copied_to_the_workload_spec() {
    let parse_partition = |partition: &str| {
        let spec = workload_spec(&format!("{FULL_MANIFEST}  partition: {partition}\n"));
        (spec.partition, spec.reconcile)
    };
    let contract =
        |lost_after_ms, stop_after_ms, replace| Some(Contract { lost_after_ms, stop_after_ms, replace });
    for (partition, agreed) in [
        ("{}", (None, None)),
        ("{ class: replicated, reconcile: best-score }", (None, Some(Reconcile::BestScore))),
        ("{ lostAfter: 10m, stopAfter: 5m }", (contract(600_000, Some(300_000), Replace::Lost), None)),
        ("{ class: pinned }", (contract(0, None, Replace::Never), Some(Reconcile::KeepOriginal))),
        (
            "{ replace: never, reconcile: keep-newest }",
            (contract(0, None, Replace::Never), Some(Reconcile::KeepNewest)),
        ),
        (
            "{ replace: surrogate, lostAfter: 2m }",
            (contract(120_000, None, Replace::Surrogate), Some(Reconcile::KeepOriginal)),
        ),
    ] {
        assert_eq!(parse_partition(partition), agreed, "{partition}");
    }
}

#[test]
fn exclusive_work_has_a_lease_but_no_voters_yet() {
    let lease = |partition: &str| {
        let exclusive = workload_spec(&format!("{FULL_MANIFEST}  partition: {partition}\n")).exclusive;
        exclusive.map(|exclusive| (exclusive.voters.len(), exclusive.lease_ms))
    };
    assert_eq!(lease("{ class: exclusive }"), Some((0, 10_000)));
    assert_eq!(lease("{ class: exclusive, unfenced: true, lease: 1m }"), Some((0, 60_000)));
    assert_eq!(lease("{ class: pinned }"), None);
}

#[test]
fn conflicting_partition_settings_are_reported() {
    for (partition, error) in [
        (
            "{ class: pinned, replace: lost }",
            "14: spec.partition: with `class: pinned`, replicas are never replaced: remove `replace` or \
             `class`",
        ),
        (
            "{ replace: never, lostAfter: 5m }",
            "14: spec.partition: `lostAfter` has no effect if replicas are never replaced: remove \
             `lostAfter`",
        ),
        (
            "{ replace: surrogate, reconcile: keep-newest }",
            "14: spec.partition: a surrogate always returns the slot to the original replica: remove \
             `reconcile`",
        ),
        (
            "{ class: exclusive, unfenced: true, lostAfter: 1m }",
            "14: spec.partition: with `class: exclusive`, the lease determines the behaviour: remove \
             `lostAfter`, `stopAfter`, `replace` and `reconcile`",
        ),
        ("{ lease: 10s }", "14: spec.partition: `lease` and `unfenced` require `class: exclusive`"),
        ("{ stopAfter: 1s }", "27: spec.partition.stopAfter: 1s is out of bounds: 30s to 30d are allowed"),
        ("{ lostAfter: 31d }", "27: spec.partition.lostAfter: 31d is out of bounds: 1s to 30d are allowed"),
        ("{ lostafter: 5m }", "16: spec.partition: unknown field `lostafter`; did you mean `lostAfter`?"),
    ] {
        let text = error_with("  env:", &format!("  partition: {partition}\n  env:"));
        assert_eq!(text, format!("manifest:13:{error}"), "{partition}");
    }
}
