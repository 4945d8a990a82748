//! Tests that merging is commutative, associative and idempotent, and that the store enforces its limits.

use crate::{key, open, record, signed_envelope};
use orbweave_model::{Hash, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::{Merge, NODE_RECORD_LIFE, Store};
use proptest::prelude::*;
use std::sync::LazyLock;

/// Records with few identities and colliding timestamps, which cover every kind of conflict.
static POOL: LazyLock<Vec<Record>> = LazyLock::new(|| {
    let mut pool = Vec::new();
    for author in 1..4 {
        for name in ["a", "b"] {
            for (wall, count) in [(1, 0), (1, 1), (2, 0)] {
                for body in [&b"x"[..], b"y"] {
                    pool.push(open(&signed_envelope(author, RecordKind::WORKLOAD, name, wall, count, body)));
                }
            }
        }
    }
    pool
});

fn store_of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Store {
    let mut store = Store::default();
    for record in records {
        store.merge(record.clone());
    }
    store
}

fn digests(store: &Store) -> Vec<Hash> {
    store.iter().map(Record::digest).collect()
}

fn pool_indices() -> impl Strategy<Value = Vec<usize>> {
    proptest::collection::vec(0..36_usize, 0..30)
}

fn pick(indices: &[usize]) -> Vec<&'static Record> {
    indices.iter().map(|i| &POOL[i % POOL.len()]).collect()
}

proptest! {
    #[test]
    fn the_order_of_records_does_not_matter(order in pool_indices(), seed: u64) {
        let mut shuffled = order.clone();
        shuffled.sort_by_key(|i| Hash::of(&[&seed.to_le_bytes()[..], &i.to_le_bytes()].concat()));
        prop_assert_eq!(digests(&store_of(pick(&order))), digests(&store_of(pick(&shuffled))));
    }

    #[test]
    fn merging_stores_is_associative_commutative_and_idempotent(a in pool_indices(), b in pool_indices(), c in pool_indices()) {
        let merged = |first: &Store, second: &Store| store_of(first.iter().chain(second.iter()));
        let [a, b, c] = [a, b, c].map(|indices| store_of(pick(&indices)));
        let left = merged(&merged(&a, &b), &c);
        prop_assert_eq!(digests(&left), digests(&merged(&a, &merged(&b, &c))));
        prop_assert_eq!(digests(&merged(&a, &b)), digests(&merged(&b, &a)));
        prop_assert_eq!(digests(&merged(&left, &left)), digests(&left));
        prop_assert_eq!(digests(&merged(&left, &a)), digests(&left));
    }

    #[test]
    fn records_of_a_banned_author_are_removed_in_any_order(order in pool_indices(), at in 0..30_usize) {
        let at = at.min(order.len());
        let mut store = store_of(pick(&order[..at]));
        store.bar(key(2).public());
        for record in pick(&order[at..]) {
            store.merge(record.clone());
        }
        let others = store_of(pick(&order).into_iter().filter(|r| r.id().author != key(2).public()));
        prop_assert_eq!(digests(&store), digests(&others));
    }
}

#[test]
fn merge_reports_its_outcome() {
    let mut store = Store::default();
    let (old, new) = (record(1, "a", 1, b"x"), record(1, "a", 2, b"x"));
    assert_eq!(store.merge(old.clone()), Merge::Applied { replaced: false });
    assert_eq!(store.merge(old.clone()), Merge::Known);
    assert_eq!(store.merge(new), Merge::Applied { replaced: true });
    assert_eq!(store.merge(old), Merge::Stale);
    assert_eq!(store.merge(record(2, "a", 1, b"x")), Merge::Applied { replaced: false });
    assert_eq!(store.len(), 2);
}

#[test]
fn a_claim_expires_with_its_holders_node_record_and_own_records_are_kept() {
    let ttl_ms = NODE_RECORD_LIFE.as_millis() as u64;
    let node = |author: u8, wall| {
        open(&signed_envelope(author, RecordKind::NODE, &key(author).public().to_string(), wall, 0, b""))
    };
    let claim = |author, wall| open(&signed_envelope(author, RecordKind::CLAIM, "a", wall, 0, b""));
    let mut store =
        store_of(&[claim(1, 10), claim(2, 10), node(2, 500), claim(3, 10), record(1, "kept", 1, b"")]);
    let removed = store.expire(Wall(10 + ttl_ms), &key(3).public(), |_| false);
    assert_eq!(removed.iter().map(|r| r.id().author).collect::<Vec<_>>(), [key(1).public()]);
    assert_eq!(store.expire(Wall(500 + ttl_ms), &key(3).public(), |_| false).len(), 2);
    assert_eq!(store.expire(Wall(u64::MAX), &key(3).public(), |_| false).len(), 0);
    assert_eq!(store.len(), 2);
}

#[test]
fn renewals_of_a_barred_key_are_removed_in_any_arrival_order() {
    let (barred, other) = (key(2).public().to_string(), key(3).public().to_string());
    let renewal = |subject: &str| open(&signed_envelope(1, RecordKind::CERTIFICATE, subject, 1, 0, b"x"));
    let mut store = Store::default();
    store.merge(renewal(&barred));
    store.merge(renewal(&other));
    assert_eq!(store.bar(key(2).public()), [renewal(&barred).id().clone()]);
    assert_eq!(store.merge(renewal(&barred)), Merge::Barred);
    assert_eq!(store.len(), 1);
}

#[test]
fn the_range_of_an_unknown_kind_sets_its_scope_and_lifetime() {
    use orbweave_state::record::Scope::{Mesh, Zone};
    for (number, scope, is_permanent) in
        [(40, Zone, false), (70, Zone, true), (100, Mesh, false), (140, Mesh, true), (211, Zone, false)]
    {
        let kind = RecordKind(number);
        let mut store = store_of(&[open(&signed_envelope(1, kind, "a", 10, 0, b""))]);
        store.expire(Wall(u64::MAX), &key(3).public(), |_| false);
        assert_eq!((kind.scope(), store.len() == 1), (scope, is_permanent), "kind {number}");
    }
}
