//! Tests for placement preferences and constraints.

use super::*;
use orbweave_scheduler::policy::{Near, Policy, Preference, Spread, Target};

const PLACEMENT: &str = "\
    prefers:
      - { wants: [\"site in (hamburg, kiel)\", '!spot'], weight: 80 }
      - { wants: [tier=edge] }
    spread:
      - { over: example.org/site, atMost: 1, maxSkew: 2 }
      - over: node
    apartFrom: [db, cache]
    near:
      - { workload: db, within: 20ms }
      - { labels: [site=hamburg, tier=edge] }
      - { node: abababababababababababababababababababababababababababababababab, within: 1h }";

/// Returns the placement policy of the full manifest with its `requires` line replaced by `placement`.
fn parse_policy(placement: &str) -> Option<Policy> {
    workload_spec(&FULL_MANIFEST.replace(REQUIRES, placement)).policy
}

/// Asserts that replacing the `requires` line with each case's line yields its error, given from the column
/// number onwards.
fn assert_placement_errors(cases: &[(&str, &str)]) {
    for (line, error) in cases {
        assert_eq!(error_with(REQUIRES, line), format!("manifest:10:{error}"), "{line}");
    }
}

#[test]
fn placement_policy_is_copied_to_the_workload_spec() {
    let name = |text: &str| text.parse::<WorkloadName>().unwrap();
    let prefers = |wants: &str, weight| Preference { wants: wants.parse().unwrap(), weight };
    let spread = |over: &str, at_most, max_skew| Spread { over: over.into(), at_most, max_skew };
    let near = |to, within_ms| Near { to, within_ms };
    let policy = Policy {
        prefers: vec![prefers("site in (hamburg, kiel), !spot", 80), prefers("tier=edge", 50)],
        spread: vec![spread("example.org/site", Some(1), Some(2)), spread("node", None, None)],
        apart_from: vec![name("db"), name("cache")],
        near: vec![
            near(Target::Workload(name("db")), Some(20)),
            near(Target::Labels("site=hamburg, tier=edge".parse().unwrap()), None),
            near(Target::Node(NodeId([0xab; 32])), Some(3_600_000)),
        ],
        each_node: None,
    };
    assert_eq!(policy.beyond(), None);
    assert_eq!(parse_policy(PLACEMENT), Some(policy));
    assert_eq!(parse_policy(REQUIRES), None, "`requires` alone creates no policy");
    assert_eq!(parse_policy("prefers: []\n    spread: []\n    apartFrom: []\n    near: []"), None);
}

#[test]
fn each_node_is_accepted_instead_of_a_replica_count() {
    let spec = workload_spec(&FULL_MANIFEST.replace("replicas: 3", "replicas: each-node"));
    assert!(spec.is_on_each_node());
    assert_eq!(spec.policy(), &Policy::on_each_node());
    assert_eq!(spec.replicas as usize, limit::MEMBERS_MAX);
    assert_eq!(spec.rollout.map(|rollout| rollout.max_unavailable), Some(1));
}

#[test]
fn unknown_and_missing_placement_fields_are_reported() {
    assert_placement_errors(&[
        ("prefer: []", "5: spec.placement: unknown field `prefer`; did you mean `prefers`?"),
        (
            "prefers: [{ want: [a] }]",
            "17: spec.placement.prefers[0]: unknown field `want`; did you mean `wants`?",
        ),
        ("prefers: [{ weight: 1 }]", "15: spec.placement.prefers[0]: the field `wants` is missing"),
        (
            "spread: [{ over: site, most: 1 }]",
            "28: spec.placement.spread[0]: unknown field `most`; did you mean `atMost`?",
        ),
        ("spread: [{ atMost: 1 }]", "14: spec.placement.spread[0]: the field `over` is missing"),
        (
            "near: [{ workloads: db }]",
            "14: spec.placement.near[0]: unknown field `workloads`; did you mean `workload`?",
        ),
    ]);
}

#[test]
fn placement_values_are_validated() {
    assert_placement_errors(&[
        (
            "prefers: [{ wants: [a], weight: 0 }]",
            "37: spec.placement.prefers[0].weight: 0 is out of bounds: 1 to 100 are allowed",
        ),
        (
            "prefers: [{ wants: [a], weight: 101 }]",
            "37: spec.placement.prefers[0].weight: 101 is out of bounds: 1 to 100 are allowed",
        ),
        (
            "prefers: [{ wants: [a], weight: much }]",
            "37: spec.placement.prefers[0].weight: must be a whole number from 1 to 100, but \"much\" was \
             given",
        ),
        (
            "prefers: [{ wants: [] }]",
            "24: spec.placement.prefers[0].wants: at least one condition is needed, such as `tier=edge`",
        ),
        (
            "prefers: [{ wants: a=b }]",
            "24: spec.placement.prefers[0].wants: must be a list, but \"a=b\" was given",
        ),
        (
            "spread: [{ over: site, atMost: 0 }]",
            "36: spec.placement.spread[0].atMost: 0 is out of bounds: 1 to 131072 are allowed",
        ),
        (
            "spread: [{ over: node, maxSkew: 0 }]",
            "37: spec.placement.spread[0].maxSkew: 0 is out of bounds: 1 to 131072 are allowed",
        ),
        (
            "spread: [{ over: a=b }]",
            "22: spec.placement.spread[0].over: \"a=b\" is not a valid label key: use 1 to 63 letters, \
             digits, '-', '_', '.' and '/', or `node` for individual nodes",
        ),
        (
            "apartFrom: [db, Cache]",
            "21: spec.placement.apartFrom[1]: \"Cache\" is not a valid name: use 1 to 63 lower-case letters, digits and \
             '-', beginning and ending with a letter or digit",
        ),
    ]);
}

#[test]
fn near_requires_exactly_one_valid_target() {
    assert_placement_errors(&[
        (
            "near: [{ workload: db, node: abababababababababababababababababababababababababababababababab }]",
            "12: spec.placement.near[0]: exactly one of `workload`, `labels` and `node` is required, but 2 \
             were given",
        ),
        (
            "near: [{ within: 20ms }]",
            "12: spec.placement.near[0]: exactly one of `workload`, `labels` and `node` is required, but 0 \
             were given",
        ),
        (
            "near: [{ workload: Db }]",
            "24: spec.placement.near[0].workload: \"Db\" is not a valid name: use 1 to 63 lower-case letters, digits and \
             '-', beginning and ending with a letter or digit",
        ),
        (
            "near: [{ node: abc }]",
            "20: spec.placement.near[0].node: a node id must be 64 hexadecimal digits, but \"abc\" is not",
        ),
        (
            "near: [{ labels: [] }]",
            "22: spec.placement.near[0].labels: at least one condition is needed, such as `tier=edge`",
        ),
        (
            "near: [{ labels: [a, b within c] }]",
            "26: spec.placement.near[0].labels[1]: \"b within c\" is not a condition: write key, !key, \
             key=value, key!=value, key in (a, b) or key notin (a, b)",
        ),
        (
            "near: [{ workload: db, within: 2h }]",
            "36: spec.placement.near[0].within: 2h is out of bounds: 1ms to 1h are allowed",
        ),
        (
            "near: [{ workload: db, within: 20 }]",
            "36: spec.placement.near[0].within: \"20\" is not a valid duration: write 500ms, 10s, 5m, 1h, \
             7d or a sum such as 1h30m",
        ),
    ]);
}

#[test]
fn number_of_placement_rules_is_limited() {
    for (field, item, allowed, item_name) in [
        ("prefers", "{ wants: [a] }", 16, "preferences"),
        ("spread", "{ over: a }", 4, "labels to spread over"),
        ("apartFrom", "a", 16, "workloads"),
        ("near", "{ workload: a }", 4, "targets"),
    ] {
        let list = |n: usize| format!("{field}: [{}]", vec![item; n].join(", "));
        assert!(parse_policy(&list(allowed)).is_some(), "{field}");
        let (given, column) = (allowed + 1, 7 + field.len());
        let error = format!(
            "manifest:10:{column}: spec.placement.{field}: too many {item_name}: {given}, but the limit is \
             {allowed}"
        );
        assert_eq!(error_with(REQUIRES, &list(given)), error);
    }
}
