//! Golden tests for workload records.

use super::*;

#[test]
fn workload_specs_keep_their_encoding() {
    let spec = WorkloadSpec {
        generation: 2,
        deleted: false,
        release: vec![1, 2, 3],
        replicas: 3,
        requires: "tier in (edge, cloud)".parse().unwrap(),
        need: RESOURCES,
        env: [("KEY".to_owned(), "value".to_owned())].into(),
        route: Some(Route {
            host: Some("hello.mesh".into()),
            path: Some("/hello".into()),
            idempotent: true,
            deadline_ms: 2_000,
        }),
        call_time_ms: 1_000,
        concurrency: 8,
        origin: Some(NodeId([4; 32])),
        reconcile: Some(Reconcile::KeepOriginal),
        policy: None,
        rollout: None,
        health: None,
        namespace: None,
        growth: None,
        links: None,
        part_of: None,
        partition: None,
        exclusive: None,
    };
    let near = |to, within_ms| Near { to, within_ms };
    let policy = Policy {
        prefers: vec![Preference { wants: "tier=edge".parse().unwrap(), weight: 50 }],
        spread: vec![Spread { over: "site".into(), at_most: Some(1), max_skew: None }],
        apart_from: vec!["cache".parse().unwrap()],
        near: vec![
            near(Target::Node(NodeId([5; 32])), None),
            near(Target::Labels("site=north".parse().unwrap()), Some(20)),
            near(Target::Workload("db".parse().unwrap()), None),
        ],
        each_node: None,
    };
    let need = Resources { accelerator_milli: 500, ..RESOURCES };
    let placed = WorkloadSpec { policy: Some(policy), need, ..spec.clone() };
    let each_node = WorkloadSpec { policy: Some(Policy::on_each_node()), ..spec.clone() };
    let previous = Revision { health: None, ..spec.revision() };
    let rollout = Rollout {
        max_unavailable: 2,
        settle_ms: 5_000,
        paused: true,
        previous: Some(previous.clone()),
        attempt: Some(1),
        proven: None,
    };
    let rolled = WorkloadSpec {
        rollout: Some(rollout),
        health: Some("/health".into()),
        generation: 3,
        ..spec.clone()
    };
    assert_eq!(previous.run_key(), spec.run_key());
    assert_ne!(rolled.run_key(), spec.run_key(), "the health check is part of the run key");
    let step = |since, replicas| Growth { since: Wall(since), replicas };
    let grown = WorkloadSpec {
        namespace: "tenant".parse().ok(),
        growth: Some(vec![step(1_800_000_000_000, 2), step(1_800_000_001_000, 3)]),
        ..spec.clone()
    };
    for steps in [vec![step(2, 2), step(1, 3)], vec![step(1, 3), step(2, 3)], vec![step(1, 2)]] {
        let bad = WorkloadSpec { growth: Some(steps), ..spec.clone() };
        assert!(WorkloadSpec::decode(&bad.encode()).is_err(), "{:?}", bad.growth);
    }
    let link = Link { import: "shop:prices/lookup@1.0.0".into(), workload: "shop-prices".parse().unwrap() };
    let linked = WorkloadSpec {
        links: Some(vec![link.clone()]),
        part_of: Some(PartOf { application: "shop".parse().unwrap(), generation: 4 }),
        ..spec.clone()
    };
    assert_ne!(linked.run_key(), spec.run_key(), "links are part of the run key");
    let bad = WorkloadSpec { links: Some(vec![link; LINKS_MAX + 1]), ..spec.clone() };
    assert!(WorkloadSpec::decode(&bad.encode()).is_err(), "too many links");
    let contract =
        Contract { lost_after_ms: 600_000, stop_after_ms: Some(300_000), replace: Replace::Surrogate };
    let contracted = WorkloadSpec { partition: Some(contract), ..spec.clone() };
    assert_eq!(contracted.run_key(), spec.run_key(), "changing the partition contract restarts nothing");
    let bad = Contract { lost_after_ms: u64::MAX, ..contract };
    let bad = WorkloadSpec { partition: Some(bad), ..spec.clone() };
    assert!(WorkloadSpec::decode(&bad.encode()).is_err(), "the timeout is too long");
    let voters = [1, 2, 3].map(|n| NodeId([n; 32])).to_vec();
    let exclusive = |voters: Vec<NodeId>, lease_ms| Some(Exclusive { voters, lease_ms, next: None });
    let leased = WorkloadSpec { exclusive: exclusive(voters.clone(), 10_000), ..spec.clone() };
    assert_eq!(leased.run_key(), spec.run_key(), "changing the voters restarts nothing");
    let followed = |voters| leased.exclusive.as_ref().map(|exclusive| exclusive.followed_by(voters));
    let next = WorkloadSpec { exclusive: followed(vec![voters[2], NodeId([4; 32])]), ..spec.clone() };
    for bad in [
        exclusive(Vec::new(), 10_000),
        exclusive(vec![voters[0]; 3], 10_000),
        exclusive([1, 2, 3, 4, 5, 6].map(|n| NodeId([n; 32])).to_vec(), 10_000),
        exclusive(voters.clone(), 1_000),
        exclusive(voters, u64::MAX),
        followed(Vec::new()),
    ] {
        let bad = WorkloadSpec { exclusive: bad, ..spec.clone() };
        assert!(WorkloadSpec::decode(&bad.encode()).is_err(), "{:?}", bad.exclusive);
    }
    let cases = [
        ("workload-exclusive", leased),
        ("workload-exclusive-followed", next),
        ("workload-contracted", contracted),
        ("workload-linked", linked),
        ("workload-grown", grown),
        ("workload-rolled", rolled),
        ("workload", spec),
        ("workload-placed", placed),
        ("workload-each-node", each_node),
        ("workload-deleted", WorkloadSpec::deletion(9)),
    ];
    for (name, spec) in cases {
        let golden = pinned!(name, &spec.encode());
        for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
            assert_eq!(WorkloadSpec::decode(&bytes), Ok(spec.clone()));
        }
    }
}
