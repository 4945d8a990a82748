//! Tests that stores in different zones compare only mesh-wide records.

use crate::exchange::{NOW, Side, live_digests, run_session};
use crate::{key, open, signed_envelope};
use orbweave_model::Wall;
use orbweave_state::record::{Record, RecordKind, Scope};
use orbweave_state::store::{NODE_RECORD_LIFE, SUMMARY_LIFE, Store};
use orbweave_state::sync::{Opening, Session, SyncError, WireVersion};
use proptest::prelude::*;

/// Generates an unexpired record of any kind, signed by one of a few authors.
fn any_record() -> impl Strategy<Value = Record> {
    (1..9_u8, 1..4_u8, 0..6_u32, 0..1_000_u64).prop_map(|(kind, author, name, ago)| {
        let own = [RecordKind::NODE, RecordKind::SUMMARY].contains(&RecordKind(kind));
        let name = if own { key(author).public().to_string() } else { format!("n{name}") };
        open(&signed_envelope(author, RecordKind(kind), &name, NOW.0 - ago, 0, b"x"))
    })
}

fn side(id: u8, records: Vec<Record>, scope: Scope) -> Side {
    let mut store = Store::new(u64::from(id));
    for record in records {
        store.merge(record);
    }
    Side { scope, ..Side::new(id, store) }
}

fn records_in_scope(store: &Store, scope: Scope) -> Vec<&Record> {
    store.iter().filter(|record| record.id().kind.scope() == scope).collect()
}

proptest! {
    #[test]
    fn two_zones_end_with_the_same_for_the_mesh_and_their_own_for_the_zone(
        ours in prop::collection::vec(any_record(), 0..40),
        theirs in prop::collection::vec(any_record(), 0..40),
        more in prop::collection::vec(any_record(), 0..10),
        salt in any::<u64>(),
    ) {
        let (mut a, mut b) = (side(1, ours, Scope::Mesh), side(2, theirs, Scope::Mesh));
        let before = (records_in_scope(&a.store, Scope::Zone).len(), records_in_scope(&b.store, Scope::Zone).len());
        let cost = run_session(&mut a, &mut b, NOW, salt >> 1, usize::MAX);
        prop_assert!(cost.completed);
        let mesh = |side: &Side| records_in_scope(&side.store, Scope::Mesh).iter().map(|r| r.digest()).collect::<Vec<_>>();
        prop_assert_eq!(mesh(&a), mesh(&b));
        prop_assert_eq!(before, (records_in_scope(&a.store, Scope::Zone).len(), records_in_scope(&b.store, Scope::Zone).len()));
        // Later records are sent as updates, except for zone-local ones.
        for record in more {
            a.store.merge(record);
        }
        let cost = run_session(&mut b, &mut a, NOW, salt >> 2, usize::MAX);
        prop_assert!(cost.completed);
        prop_assert_eq!(mesh(&a), mesh(&b));
        prop_assert_eq!(before.1, records_in_scope(&b.store, Scope::Zone).len());
    }

    #[test]
    fn what_is_compared_at_any_cutoff_is_what_holds_then(
        records in prop::collection::vec(any_record(), 0..40),
        later in 0..4_000_000_u64,
    ) {
        let store = side(1, records, Scope::Mesh).store;
        let cutoff = Wall(NOW.0 + later);
        let holds = live_digests(&store, cutoff);
        let mesh = records_in_scope(&store, Scope::Mesh).into_iter().filter(|r| holds.contains(&r.digest())).count();
        prop_assert_eq!(store.live_in(Scope::Mesh, cutoff).total().count, mesh as u64);
        prop_assert_eq!(store.live(cutoff).total().count, holds.len() as u64);
    }
}

#[test]
#[expect(deprecated, reason = "it tests version 1")]
fn a_remote_peer_that_compares_zone_local_records_is_rejected() {
    let store = side(1, Vec::new(), Scope::Zone).store;
    let scoped = |scope, speaks| Opening { scope, speaks, ..Opening::default() };
    let (_, hello) = Session::initiate(&store, NOW, scoped(Scope::Zone, WireVersion::Current)).unwrap();
    let mut other = Session::respond(scoped(Scope::Mesh, WireVersion::Current));
    assert_eq!(other.handle(&store, NOW, &hello).unwrap_err(), SyncError::OutOfScope);
    // The previous version has no zones, so nodes in other zones reject it.
    let (_, hello) = Session::initiate(&store, NOW, scoped(Scope::Zone, WireVersion::Previous)).unwrap();
    let mut other = Session::respond(scoped(Scope::Mesh, WireVersion::Current));
    assert_eq!(other.handle(&store, NOW, &hello).unwrap_err(), SyncError::OutOfScope);
    let initiated = Session::initiate(&store, NOW, scoped(Scope::Mesh, WireVersion::Previous));
    assert_eq!(initiated.err(), Some(SyncError::OutOfScope));
    // A narrower scope is accepted.
    let (_, hello) = Session::initiate(&store, NOW, scoped(Scope::Mesh, WireVersion::Current)).unwrap();
    let mut other = Session::respond(scoped(Scope::Zone, WireVersion::Current));
    assert!(other.handle(&store, NOW, &hello).unwrap().finished);
}

#[test]
fn a_zone_assignment_expires_with_its_gateways_summary_and_not_with_its_node_record() {
    let own = |kind, wall| open(&signed_envelope(1, kind, &key(1).public().to_string(), wall, 0, b""));
    let assignment = open(&signed_envelope(1, RecordKind::ALLOTMENT, "w", 10, 0, b""));
    let ttl = |ms: u64, ttl: std::time::Duration| Wall(ms + ttl.as_millis() as u64);
    let mut store = Store::default();
    store.merge(assignment.clone());
    store.merge(own(RecordKind::NODE, 900));
    assert_eq!(store.expires(&assignment), Some(ttl(10, SUMMARY_LIFE)));
    store.merge(own(RecordKind::SUMMARY, 500));
    assert_eq!(store.expires(&assignment), Some(ttl(500, SUMMARY_LIFE)));
    assert!(NODE_RECORD_LIFE < SUMMARY_LIFE);
    let removed = store.expire(ttl(500, SUMMARY_LIFE), &key(9).public(), |_| false);
    assert_eq!(removed.len(), 3);
}
