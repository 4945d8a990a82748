//! Tests which changes to a secret count as lost.

use super::*;
use crate::lineage::with_lineage;
use orbweave_model::Hlc;
use rand::{Rng, SeedableRng};

/// Makes a change on `node`, which is `time` milliseconds into the test. A `branch` of `None` stands for an earlier
/// release, and a `value` of `None` for a deletion.
fn change(
    node: &mut Fixture,
    author: &SecretKey,
    branch: Option<u64>,
    time: u64,
    value: Option<u8>,
) -> Record {
    let (next, lineage) = node.secrets().next_change("db", branch.unwrap_or(0));
    let version = branch.map_or(node.secrets().get("db").map_or(0, |(of, _)| of.version) + 1, |_| next);
    let hash = value.map(|value| Hash([value; 32]));
    let body = Secret { version, hash, origin: key(ORIGIN).node_id(), zone: "north".into() }.encode();
    let body = if branch.is_some() { with_lineage(&body, &lineage).unwrap() } else { body };
    sign(node, author, time, body)
}

fn sign(node: &mut Fixture, author: &SecretKey, time: u64, body: Vec<u8>) -> Record {
    let (mesh, hlc) = (node.credentials.mesh, Hlc { wall: Wall(START_TIME.wall.0 + time), count: 0 });
    let bytes = Record::sign(author, mesh, RecordKind::SECRET, "db", hlc, body);
    let record = Record::open(&bytes, mesh, &AcceptAllSignatures).unwrap();
    receive(node, &record);
    record
}

fn receive(node: &mut Fixture, record: &Record) {
    node.store.merge(record.clone());
    let heads = node.secrets().select_heads("db", Some(record));
    node.catalogue.set_secret_heads(&mut node.ctx, "db", heads);
}

fn send(from: &Fixture, to: &mut Fixture) {
    let records = from.store.rivals(RecordKind::SECRET, "db").chain(from.catalogue.displaced_records());
    records.for_each(|record| receive(to, record));
}

/// Returns the times of the lost changes.
fn lost(node: &Fixture) -> BTreeSet<u64> {
    node.secrets().conflicts().flat_map(|of| of.lost).map(|of| of.signed_at.0 - START_TIME.wall.0).collect()
}

#[test]
fn exactly_the_changes_that_no_later_author_had_seen_are_reported() {
    let TestMesh { operator, second_operator, .. } = TestMesh::new();
    for seed in 0..100 {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
        let mut nodes = [(); 3].map(|()| Fixture::new());
        // The changes that each node has seen, and those that an author had seen.
        let (mut seen, mut replaced) = ([(); 3].map(|()| BTreeSet::new()), BTreeSet::new());
        for time in 1..30 {
            let (at, to) = (rng.next_u32() as usize % 3, rng.next_u32() as usize % 3);
            if let Ok([from, other]) = nodes.get_disjoint_mut([at, to]) {
                send(from, other);
                seen[to] = &seen[to] | &seen[at];
            } else {
                let author = if rng.next_u32() % 2 == 0 { &operator } else { &second_operator };
                change(&mut nodes[at], author, Some(at as u64), time, Some(time as u8));
                assert_eq!(lost(&nodes[at]), [].into(), "seed {seed}");
                replaced = &replaced | &seen[at];
                seen[at].insert(time);
            }
        }
        let mut all = Fixture::new();
        nodes.iter().for_each(|node| send(node, &mut all));
        let in_effect = all.secrets().get("db").map(|(_, at)| at.0 - START_TIME.wall.0);
        let expected =
            seen.iter().flatten().filter(|time| !replaced.contains(*time) && Some(**time) != in_effect);
        assert_eq!(lost(&all), expected.copied().collect(), "seed {seed}");
    }
}

#[test]
fn changes_of_earlier_releases_conflict_if_their_versions_and_times_show_it() {
    let (operator, mut a, mut b) = (TestMesh::new().operator, Fixture::new(), Fixture::new());
    let first = change(&mut a, &operator, None, 1, Some(1));
    change(&mut a, &operator, Some(1), 2, Some(2));
    change(&mut a, &operator, None, 3, Some(3));
    send(&a, &mut b);
    receive(&mut b, &first);
    assert_eq!(lost(&b), [].into());
    change(&mut a, &operator, None, 4, None);
    change(&mut b, &operator, None, 5, Some(5));
    send(&a, &mut b);
    assert_eq!(lost(&b), [4].into());
    change(&mut b, &operator, None, 6, Some(6));
    assert_eq!((lost(&b), b.catalogue.displaced_records().count()), ([].into(), 0));
}

#[test]
fn two_deletions_and_a_version_that_is_signed_again_lose_nothing() {
    let TestMesh { operator, second_operator, .. } = TestMesh::new();
    let (mut a, mut b) = (Fixture::new(), Fixture::new());
    let set = change(&mut a, &operator, Some(1), 1, Some(1));
    sign(&mut a, &second_operator, 2, set.body().to_vec());
    assert_eq!(a.catalogue.secret_heads()["db"].len(), 1);
    send(&a, &mut b);
    change(&mut a, &operator, Some(1), 3, None);
    change(&mut b, &operator, Some(2), 4, None);
    send(&a, &mut b);
    assert_eq!(lost(&b), [].into());
}

#[test]
fn a_lineage_keeps_its_encoding_and_leaves_the_secret_readable() {
    let secret = Secret { version: 1, hash: Some(HASH), origin: NodeId([4; 32]), zone: "north".into() };
    let body = with_lineage(&secret.encode(), &crate::secrets::changes::first_lineage(7)).unwrap();
    assert_eq!(Secret::decode(&orbweave_golden::pinned!("secret-with-lineage", &body)), Ok(secret));
}
