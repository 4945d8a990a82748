//! Tests that individual faults have their documented effect.

use orbweave_core::interface::EventKind;
use orbweave_simnet::schedule::{Action, Kind};
use orbweave_simnet::{Cluster, FaultOptions, Faults, Schedule, check};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

fn cluster_with_app(seed: u64) -> Cluster {
    let mut cluster = Cluster::of(4, seed, Faults::default());
    cluster.expect(Duration::from_secs(60), check::members_agree);
    let spec = cluster.spec("app", 2);
    cluster.submit(0, "app", &spec);
    cluster.expect(Duration::from_secs(60), |c| check::placed(c, "app", 2));
    cluster
}

#[test]
fn node_with_a_full_disk_keeps_running_but_accepts_no_new_work() {
    let mut cluster = cluster_with_app(1);
    let holder = (0..4).find(|i| cluster.hosts[*i].instances.values().any(|instance| instance.running));
    let full = holder.expect("a node runs the workload");
    cluster.hosts[full].disk_full = true;
    let entry = (full + 1) % 4;
    let everywhere = cluster.spec("other", 4);
    cluster.submit(entry, "other", &everywhere);
    let has_event =
        |cluster: &Cluster, kind| cluster.hosts[full].recent_events.iter().any(|(_, e)| e.kind == kind);
    cluster.expect(Duration::from_secs(30), |c| {
        let refuses = has_event(c, EventKind::DiskFailed);
        if refuses { Ok(()) } else { Err("the node has not reported the disk failure".to_owned()) }
    });
    // The node rejects new submissions from now on, but keeps its replicas.
    let third = cluster.spec("third", 1);
    let refused = cluster.submit(full, "third", &third);
    cluster.run(Duration::from_secs(60));
    assert!(matches!(cluster.hosts[full].replies.get(&refused), Some(Err(_))));
    assert!(cluster.hosts[full].is_up(), "the node must keep running");
    let runs = |cluster: &Cluster, name: &str| {
        let mut instances = cluster.hosts[full].instances.values();
        instances.any(|instance| instance.running && instance.workload.as_str() == name)
    };
    assert!(runs(&cluster, "app") && !runs(&cluster, "other"));
    cluster.hosts[full].disk_full = false;
    cluster.expect(Duration::from_secs(60), |c| check::healthy(c, "app", 2));
    cluster.expect(Duration::from_secs(120), |c| check::healthy(c, "other", 4));
    cluster.expect(Duration::from_secs(30), |c| {
        if has_event(c, EventKind::DiskBack) {
            Ok(())
        } else {
            Err("the node has not reported the disk's recovery".to_owned())
        }
    });
    let pending = cluster.hosts[full].disk.pending();
    assert!(pending < 3, "{pending} batches are pending");
    assert!(cluster.violations().is_empty(), "{:#?}", cluster.violations());
}

#[test]
fn batches_that_wait_for_a_slow_disk_share_a_transaction() {
    let mut cluster = cluster_with_app(3);
    let slow = Duration::from_secs(2);
    cluster.hosts[1].slow_disk = Some(slow);
    let spec = cluster.spec("other", 0);
    let mut commands = Vec::new();
    for n in 0..100 {
        commands.push(cluster.submit(1, &format!("other-{n}"), &spec));
        cluster.run(Duration::from_millis(100));
    }
    // The last command waits for the transaction in progress, and then for its own.
    let all_replied = |c: &Cluster| commands.iter().all(|id| c.hosts[1].replies.contains_key(id));
    assert!(
        cluster.until(slow * 2, all_replied).is_some(),
        "{} batches are pending",
        cluster.hosts[1].disk.pending()
    );
    assert!(cluster.violations().is_empty(), "{:#?}", cluster.violations());
}

#[test]
fn link_cut_twice_needs_two_repairs() {
    let mut cluster = cluster_with_app(2);
    let alone = |cluster: &Cluster| (1..4).all(|i| !cluster.connected(0, i));
    cluster.partition(&[0]);
    cluster.partition(&[0, 1]);
    for other in 1..4 {
        cluster.mend(0, other);
        cluster.mend(other, 0);
    }
    cluster.run(Duration::from_secs(90));
    assert!(cluster.connected(0, 1) && !cluster.connected(0, 2), "one of two cuts is left");
    assert!(!alone(&cluster));
    for (a, b) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        cluster.mend(a, b);
        cluster.mend(b, a);
    }
    cluster.expect(Duration::from_secs(120), |c| check::healthy(c, "app", 2));
}

#[test]
fn every_kind_of_fault_occurs_in_at_least_5_percent_of_seeds() {
    const SEEDS: usize = 300;
    let mut seen: BTreeMap<Kind, usize> = BTreeMap::new();
    for seed in 0..SEEDS as u64 {
        let schedule = Schedule::draw(seed, 20, &FaultOptions::default());
        let mut kinds: BTreeSet<Kind> = schedule.events.iter().filter_map(|event| event.part_of).collect();
        if !schedule.links.gossip {
            kinds.insert(Kind::GossipOff);
        }
        if schedule.hosts.iter().any(|host| host.drift_ppm != 0) {
            kinds.insert(Kind::Drift);
        }
        if schedule.hosts.iter().any(|host| host.previous_version) {
            kinds.insert(Kind::PreviousVersion);
        }
        if schedule.hosts.iter().any(|host| host.certified_hours_ago.is_some()) {
            kinds.insert(Kind::OldCertificates);
        }
        if schedule.hosts.iter().any(|host| !host.zone.is_empty()) {
            kinds.insert(Kind::Zones);
        }
        for kind in kinds {
            *seen.entry(kind).or_default() += 1;
        }
    }
    for kind in Kind::EVENTS.into_iter().chain(Kind::LASTING) {
        let times = seen.get(&kind).copied().unwrap_or(0);
        assert!(times * 20 >= SEEDS, "{} in {times} of {SEEDS} seeds", kind.name());
    }
}

#[test]
fn fault_kind_with_weight_zero_is_never_generated() {
    // Generate enough faults that every enabled kind occurs.
    let options = FaultOptions {
        crash: 0,
        kind_on_ppm: 1_000_000,
        every_ms: (1_000, 2_000),
        ..FaultOptions::default()
    };
    for seed in 0..30 {
        let schedule = Schedule::draw(seed, 20, &options);
        assert!(schedule.events.iter().all(|event| event.part_of != Some(Kind::Crash)));
        assert!(schedule.events.iter().any(|event| matches!(event.action, Action::Freeze(_))));
    }
}
