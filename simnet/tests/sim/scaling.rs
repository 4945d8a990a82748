//! Tests that replicas follow the load.

use crate::secs;
use orbweave_core::quota::Quota;
use orbweave_model::Hlc;
use orbweave_model::uses::Autoscale;
use orbweave_scheduler::quota::Bounds;
use orbweave_simnet::scaling::{Invocation, Replay, SERVICE, ZONES, parse_trace, replicas_for_peak};
use orbweave_state::record::{Record, RecordKind};

fn scaling_to(replicas_max: u32, seed: u64) -> Replay {
    Replay::new(seed, 1, Some(Autoscale { replicas_max, target_load_percent: 70, down_after_ms: 60_000 }))
}

/// Offers each zone this many concurrent calls, and returns the zones' numbers of replicas after each second.
fn offer(replay: &mut Replay, calls: [usize; 2], seconds: u64) -> Vec<[usize; 2]> {
    let second = |_| {
        replay.run_second((0..2).flat_map(|zone| vec![(zone, secs(1)); calls[zone]]));
        [0, 1].map(|zone| replay.replicas_in(zone).len())
    };
    (0..seconds).map(second).collect()
}

fn total(counts: &[[usize; 2]]) -> usize {
    counts.last().unwrap().iter().sum()
}

fn explanation(replay: &Replay) -> String {
    let host = (0..2).flat_map(|zone| replay.replicas_in(zone)).next().unwrap().0;
    replay.cluster.hosts[host].up().unwrap().explain_replica_count(&SERVICE.parse().unwrap()).unwrap()
}

#[test]
fn a_cut_off_zone_scales_by_itself_and_survives_the_loss_of_its_nodes_in_turn() {
    for seed in 0..4 {
        let mut replay = scaling_to(20, seed);
        replay.cluster.partition(&ZONES[1]);
        offer(&mut replay, [0, 0], 60);
        offer(&mut replay, [0, 14], 240);
        let shed = replay.totals.shed;
        let steady = offer(&mut replay, [0, 14], 240);
        assert!(steady.iter().all(|counts| *counts == steady[0]), "seed {seed}: {steady:?}");
        assert!(
            matches!(steady[0], [1, 5..=6]) && replay.totals.shed == shed,
            "seed {seed}: {:?}",
            steady[0]
        );

        for host in ZONES[1] {
            replay.cluster.restart(host, secs(40));
            let counts = offer(&mut replay, [0, 14], 70);
            assert!(counts[35][1] >= 5 && counts[69][1] >= 5, "seed {seed}, host {host}: {counts:?}");
        }
        replay.cluster.heal();
        assert_eq!(total(&offer(&mut replay, [0, 0], 300)), 1, "seed {seed}");
    }
}

#[test]
fn connected_zones_share_the_maximum() {
    let mut replay = scaling_to(6, 5);
    replay.cluster.partition(&ZONES[1]);
    offer(&mut replay, [0, 0], 60);
    offer(&mut replay, [6, 6], 200);
    replay.cluster.heal();
    offer(&mut replay, [6, 6], 60);
    assert_eq!(total(&offer(&mut replay, [6, 100], 120)), 6);
    let text = explanation(&replay);
    assert!(text.contains("Other zones have added") && text.contains("`maxReplicas` is reached"), "{text}");
}

#[test]
fn extra_replicas_stay_within_the_quota_and_give_way_to_specified_ones() {
    let mut replay = scaling_to(20, 6);
    let body = Quota { generation: 1, bounds: Bounds { instances: Some(4), ..Bounds::default() } }.encode();
    let cluster = &mut replay.cluster;
    let (mesh, hlc) =
        (cluster.hosts[0].up().unwrap().authority().mesh(), Hlc { wall: cluster.wall(), count: 0 });
    cluster.submit_record(
        0,
        Record::sign(&cluster.world.admission_key(), mesh, RecordKind::QUOTA, "default", hlc, body),
    );
    let counts = offer(&mut replay, [50, 50], 120);
    assert!(counts.iter().all(|counts| counts[0] + counts[1] <= 4) && total(&counts) == 4, "{counts:?}");
    assert!(explanation(&replay).contains("The quota of namespace default allows no more replicas"));

    let spec = replay.cluster.spec("other", 2);
    replay.cluster.submit(0, "other", &spec);
    assert_eq!(total(&offer(&mut replay, [50, 50], 60)), 4);
    let instances = replay.cluster.up().flat_map(|(_, host)| host.instances.values());
    assert_eq!(instances.filter(|instance| instance.workload.as_str() == "other").count(), 2);
}

#[test]
fn scaling_and_trials_of_revisions_survive_crashes_and_partitions() {
    let outcome = orbweave_simnet::sites::requests::run(0);
    assert_eq!(outcome.failure, None, "{}", outcome.story);
}

#[test]
fn a_trace_is_sorted_by_its_start_times() {
    let trace = parse_trace("app,func,end_timestamp,duration\na,f,5,1\na,g,9,7\na,g,9,4.5\n").unwrap();
    assert_eq!(trace[0], Invocation { at: secs(2), duration: secs(7) });
    assert_eq!(replicas_for_peak(&trace), 2);
    assert!(parse_trace("head\na,f,5,-1\n").unwrap_err().starts_with("line 2"));
}
