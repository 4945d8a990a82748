//! Tests that the checkers detect the violations that they are meant to detect.

use crate::{cluster_with_app, secs};
use orbweave_core::interface::Input;
use orbweave_simnet::adversary::{Liar, Lie};
use orbweave_simnet::dice::Dice;
use orbweave_simnet::{Cluster, Faults, HostOptions, check};

#[test]
fn the_same_seed_gives_the_same_trace_with_adversaries_too() {
    let trace = |seed| {
        let mut cluster = cluster_with_app(6, 3, seed, Faults::rough());
        cluster.add_adversary(Box::new(Liar::new(Dice::new(seed), 2, Lie::FalsifiesFrames)));
        cluster.run(secs(60));
        (cluster.trace(), cluster.violations().len())
    };
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1).0, trace(2).0);
}

#[test]
fn mesh_with_a_placeable_vacant_slot_is_not_converged() {
    let mut cluster = cluster_with_app(3, 2, 1, Faults::default());
    cluster.expect(secs(60), check::whole);
    let holder = cluster.up().find(|(_, h)| !h.instances.is_empty()).expect("a node runs the workload").0;
    cluster.kill(holder);
    assert!(check::whole(&cluster).is_err());
    cluster.expect(secs(60), check::whole);
}

#[test]
fn mesh_is_converged_if_no_node_matches_a_vacant_slot() {
    let mut cluster = cluster_with_app(3, 1, 1, Faults::default());
    let mut spec = cluster.spec("elsewhere", 2);
    spec.requires = "zone=nowhere".parse().expect("a selector");
    cluster.submit(0, "elsewhere", &spec);
    // Nodes keep only one of two records from the same millisecond.
    cluster.run(secs(1));
    cluster.expect(secs(60), check::whole);
    spec.requires = Default::default();
    spec.generation = 2;
    cluster.submit(0, "elsewhere", &spec);
    let vacant = (0..100).any(|_| {
        cluster.run(std::time::Duration::from_millis(1));
        check::whole(&cluster).is_err_and(|why| why.contains("would admit it"))
    });
    assert!(vacant);
    cluster.expect(secs(60), check::whole);
}

#[test]
fn forged_record_on_disk_is_detected() {
    let mut cluster = cluster_with_app(3, 1, 1, Faults::default());
    let genuine: Vec<u8> = {
        let is_by_host_1 =
            |b: &&[u8]| cluster.read(b).is_some_and(|r| r.id().author == cluster.hosts[1].id.into());
        cluster.hosts[1].disk.records().find(is_by_host_1).expect("host 1 has its own node record").to_vec()
    };
    let record = cluster.read(&genuine).expect("a record");
    let hlc = orbweave_model::Hlc { wall: cluster.wall() + secs(1), count: 0 };
    let id = record.id().clone();
    // Signed with the author's key, as if the key had been stolen.
    let key = cluster.hosts[1].key.clone();
    let mesh = cluster.world.mesh;
    let stolen =
        orbweave_state::record::Record::sign(&key, mesh, id.kind, &id.key, hlc, record.body().to_vec());
    cluster.send_input(0, Input::Gossip { bytes: stolen });
    let seen = cluster
        .violations()
        .iter()
        .any(|v| v.checker == "records" && v.words.contains("not created by its author"));
    assert!(seen, "{:?}", cluster.violations());
}

#[test]
fn replicas_beyond_the_hosts_capacity_are_not_placed() {
    let mut hosts = vec![HostOptions::default(); 4];
    for host in &mut hosts {
        host.capacity.cpu_milli = 250;
    }
    let mut cluster = Cluster::with(hosts, 2, Faults::rough());
    cluster.expect(secs(60), check::members_agree);
    for (n, name) in ["one", "two", "three"].into_iter().enumerate() {
        let spec = cluster.spec(name, 4);
        cluster.submit(n, name, &spec);
    }
    cluster.run(secs(120));
    cluster.expect(secs(60), check::whole);
    let running: usize = cluster.hosts.iter().map(|host| host.instances.len()).sum();
    assert_eq!(running, 8, "each host has capacity for two replicas");
    assert!(cluster.violations().is_empty(), "{:#?}", cluster.violations());
}
