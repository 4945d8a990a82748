//! Tests that forged or malformed input has no effect on a node.

use crate::{cluster_with_app, secs};
use orbweave_core::interface::Input;
use orbweave_core::io::SyncId;
use orbweave_core::message::Datagram;
use orbweave_model::Hash;
use orbweave_simnet::{Cluster, Faults, check};
use proptest::prelude::*;
use std::cell::RefCell;

thread_local! {
    static CLUSTER: RefCell<Cluster> = RefCell::new(cluster_with_app(3, 2, 1, Faults::default()));
}

/// Returns a snapshot of host 0's records, slots and instance count.
fn node_snapshot(cluster: &Cluster) -> (Vec<Hash>, String, usize) {
    let host = &cluster.hosts[0];
    let node = host.up().unwrap();
    let slots = node.slots(&"app".parse().unwrap());
    (
        node.digests().collect(),
        format!("{slots:?}").split("here").next().unwrap().to_owned(),
        host.instances.len(),
    )
}

/// Feeds inputs to host 0, and returns whether its state is unchanged.
fn is_unchanged_by(inputs: impl FnOnce(&Cluster) -> Vec<Input>) -> bool {
    CLUSTER.with_borrow_mut(|cluster| {
        let before = node_snapshot(cluster);
        for input in inputs(cluster) {
            cluster.send_input(0, input);
        }
        node_snapshot(cluster) == before
    })
}

/// Returns one of the mesh's valid records.
fn valid_record(cluster: &Cluster, which: usize) -> Vec<u8> {
    let records: Vec<&[u8]> = cluster.hosts[1].disk.records().collect();
    records[which % records.len()].to_vec()
}

fn mutate(bytes: &mut Vec<u8>, edits: &[(usize, u8, u8)]) {
    for (at, kind, byte) in edits {
        let at = at % bytes.len().max(1);
        match kind % 4 {
            0 if !bytes.is_empty() => bytes[at] ^= byte | 1,
            1 => bytes.insert(at, *byte),
            2 if !bytes.is_empty() => drop(bytes.remove(at)),
            _ => bytes.truncate(at),
        }
    }
}

fn edits() -> impl Strategy<Value = Vec<(usize, u8, u8)>> {
    proptest::collection::vec((any::<usize>(), any::<u8>(), any::<u8>()), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_mutated_record_changes_nothing_by_gossip_or_datagram(which: usize, edits in edits()) {
        let sound = is_unchanged_by(|cluster| {
            let mut bytes = valid_record(cluster, which);
            let original = bytes.clone();
            mutate(&mut bytes, &edits);
            if bytes == original {
                return Vec::new();
            }
            let from = cluster.hosts[1].id;
            let datagram = Datagram::Record(&bytes).encode();
            vec![Input::Gossip { bytes: bytes.clone() }, Input::Datagram { from, bytes: datagram }, Input::Datagram { from, bytes }]
        });
        prop_assert!(sound);
    }

    #[test]
    fn arbitrary_bytes_change_nothing(bytes in proptest::collection::vec(any::<u8>(), 0..300), number: u64) {
        let sound = is_unchanged_by(|cluster| {
            let peer = cluster.hosts[1].id;
            vec![
                Input::Gossip { bytes: bytes.clone() },
                Input::Datagram { from: peer, bytes: bytes.clone() },
                Input::Sync { id: SyncId { peer, ours: false, number }, bytes: bytes.clone() },
                Input::Sync { id: SyncId { peer, ours: true, number }, bytes },
            ]
        });
        prop_assert!(sound);
    }

    #[test]
    fn a_mutated_reconciliation_brings_nothing_that_is_not_signed(edits in edits(), number: u64) {
        let sound = is_unchanged_by(|cluster| {
            let peer = cluster.hosts[1].id;
            let store = orbweave_state::store::Store::default();
            let (_, mut hello) = orbweave_state::sync::Session::initiate(&store, cluster.wall(), Default::default()).unwrap();
            let id = SyncId { peer, ours: false, number };
            let genuine = Input::Sync { id, bytes: hello.clone() };
            mutate(&mut hello, &edits);
            let mut records = minicbor::to_vec((2_u8, (0_u8,))).unwrap();
            mutate(&mut records, &edits);
            vec![Input::Sync { id: SyncId { number: number ^ 1, ..id }, bytes: hello.clone() }, genuine, Input::Sync { id, bytes: hello }, Input::Sync { id, bytes: records }]
        });
        prop_assert!(sound);
    }
}

#[test]
fn offers_and_responses_with_extreme_numbers_cause_no_panic() {
    use orbweave_core::message::{Answer, Offer};
    use orbweave_model::Resources;
    use orbweave_scheduler::verdict::Verdict;
    let mut cluster = cluster_with_app(3, 2, 2, Faults::default());
    let from = cluster.hosts[1].id;
    for n in [0, 1, u64::from(u32::MAX), u64::MAX / 2, u64::MAX] {
        for generation in [0, 1, n] {
            let small = n.min(u64::from(u32::MAX)) as u32;
            let offer = Offer {
                id: n,
                workload: "app".parse().unwrap(),
                generation,
                slot: small,
                epoch_seen: n,
                held: small,
                score: n as i64,
                count: Some(small),
            };
            let free = Resources {
                cpu_milli: small,
                memory_bytes: n,
                instances: small,
                accelerator_milli: small,
                power_milliwatt: Some(small),
            };
            let response = Answer { id: n, verdict: Verdict::Fits, free, held: small, load: small };
            for message in [Datagram::Offer(offer), Datagram::Answer(response)] {
                cluster.send_input(0, Input::Datagram { from, bytes: message.encode() });
            }
        }
    }
    cluster.run(secs(60));
    cluster.expect(secs(30), |c| check::healthy(c, "app", 2));
}

#[test]
fn records_signed_by_a_non_member_are_ignored() {
    use orbweave_model::Hlc;
    use orbweave_state::record::{Record, RecordKind};
    let mut cluster = cluster_with_app(3, 2, 3, Faults::default());
    let outsider_key = cluster.world.node_key("stranger");
    let before = node_snapshot(&cluster);
    let spec = cluster.spec("evil", 3).encode();
    let claim = orbweave_core::claim::Claim::default().encode();
    for (kind, key, body) in [
        (RecordKind::WORKLOAD, "evil".to_owned(), spec),
        (RecordKind::CLAIM, "app".to_owned(), claim),
        (RecordKind::NODE, outsider_key.node_id().to_string(), vec![0xa0]),
        (RecordKind::TRUST, "revoke".to_owned(), vec![0x82, 0x40, 0x80]),
        (RecordKind(77), "what".to_owned(), vec![0xa0]),
    ] {
        let hlc = Hlc { wall: cluster.wall(), count: 0 };
        let bytes = Record::sign(&outsider_key, cluster.world.mesh, kind, &key, hlc, body);
        cluster.send_input(0, Input::Gossip { bytes });
    }
    assert_eq!(node_snapshot(&cluster), before);
}

#[test]
fn claim_from_a_forgotten_incarnation_is_retracted() {
    use orbweave_core::claim::{Claim, ClaimRange};
    use orbweave_model::Hlc;
    use orbweave_scheduler::rivals::Phase;
    use orbweave_state::record::{Record, RecordKind};
    let mut cluster = cluster_with_app(3, 3, 4, Faults::default());
    let mut spec = cluster.spec("app", 1);
    spec.generation = 2;
    cluster.submit(0, "app", &spec);
    cluster.expect(secs(60), |c| check::healthy(c, "app", 1));
    for author in 0..3 {
        // Two of the three nodes hold no slot, and have published empty claims.
        let slots = (0..1).map(|slot| ClaimRange::one(slot, 50, Phase::Running, i64::MAX, Some(2)));
        let body = Claim::of(slots).encode();
        let hlc = Hlc { wall: cluster.wall() + secs(5), count: 0 };
        let key = &cluster.hosts[author].key;
        let bytes = Record::sign(key, cluster.world.mesh, RecordKind::CLAIM, "app", hlc, body);
        // Gossip delivers the claim to every node, and to its author last.
        for host in [1, 2, 0].map(|offset| (author + offset) % 3) {
            cluster.send_input(host, Input::Gossip { bytes: bytes.clone() });
        }
        cluster.run(secs(1));
        cluster.expect(secs(3), |c| check::healthy(c, "app", 1));
        assert_eq!(check::placed(&cluster, "app", 1), Ok(()), "{}", cluster.story(50));
    }
}
