//! Tests that reconciliation makes two stores equal, at a cost proportional to their difference.

use crate::exchange::{NOW, Side, equal, reconcile, run_session};
use crate::{MESH, open, record};
use orbweave_model::Wall;
use orbweave_state::record::Record;
use orbweave_state::store::Store;
use orbweave_state::sync::{Opening, Session, SyncError, WireVersion};
use orbweave_trust::Strict;
use proptest::prelude::*;

fn store(names: impl IntoIterator<Item = u32>, wall: u64, body: &[u8]) -> Store {
    let mut store = Store::default();
    for n in names {
        store.merge(record(1, &format!("w{n}"), wall, body));
    }
    store
}

#[test]
fn equal_stores_finish_in_one_round_trip_of_less_than_200_bytes() {
    for count in [0, 1, 10, 1_000, 5_000] {
        let (mut a, mut b) = (store(0..count, 1, b"x"), store(0..count, 1, b"x"));
        let cost = reconcile(&mut a, &mut b);
        println!("{count} records in common: {cost:?}");
        assert!(cost.bytes < 200 && cost.frames == 2, "{count} records: {cost:?}");
    }
}

#[test]
fn updates_since_the_last_session_need_no_ranges_and_little_overhead() {
    let (a, b) = (store(0..1_000, 1, b"x"), store(0..1_000, 1, b"x"));
    let (mut a, mut b) = (Side::new(1, a), Side::new(2, b));
    run_session(&mut a, &mut b, NOW, 1, usize::MAX);
    for n in 0..100_u32 {
        // Side a supersedes existing records, and side b adds new ones.
        a.store.merge(record(1, &format!("w{}", n * 3), 10 + u64::from(n), &[1; 200]));
        b.store.merge(record(1, &format!("x{n}"), 10 + u64::from(n), &[2; 200]));
    }
    let cost = run_session(&mut a, &mut b, NOW, 3, usize::MAX);
    println!("100 changes on each side: {cost:?}");
    assert!(cost.completed && !cost.used_ranges && cost.turns <= 8, "{cost:?}");
    assert!(equal(&a.store, &b.store) && a.store.len() == 1_100);
    assert!(cost.bytes * 10 < cost.record_bytes * 11, "{cost:?}");
    // The next session finds no difference.
    let cost = run_session(&mut b, &mut a, NOW, 5, usize::MAX);
    assert!(cost.completed && cost.frames == 2 && cost.bytes < 200, "{cost:?}");
}

#[test]
fn without_cursors_only_the_newer_record_of_an_identity_is_transferred() {
    for salt in 1..=16 {
        let (a, b) = (store(0..300, 1, b"x"), store(0..300, 1, b"x"));
        let (mut a, mut b) = (Side::new(1, a), Side::new(2, b));
        for n in 0..40 {
            let side = if n % 2 == 0 { &mut a } else { &mut b };
            side.store.merge(record(1, &format!("w{}", n * 7), 2 + n, &[7; 300]));
        }
        let cost = run_session(&mut a, &mut b, NOW, salt, usize::MAX);
        assert!(cost.completed && equal(&a.store, &b.store));
        let newer: usize = a.store.iter().filter(|r| r.body().len() == 300).map(|r| r.bytes().len()).sum();
        assert_eq!(cost.record_bytes, newer, "salt {salt}: {cost:?}");
    }
}

#[test]
fn one_session_in_eight_ignores_identity_tags_if_updates_did_not_suffice() {
    let mut salts_ignoring_tags = Vec::new();
    for salt in 1..=16 {
        let (a, b) = (store(0..300, 1, b"x"), store(0..300, 1, b"x"));
        let (mut a, mut b) = (Side::new(1, a), Side::new(2, b));
        run_session(&mut a, &mut b, NOW, 1, usize::MAX);
        // A cursor advances past records that its owner rejects.
        b.store.merge(record(1, "w7", 2, &[7; 300]));
        a.rejects_from = Some(Wall(2));
        run_session(&mut a, &mut b, NOW, 3, usize::MAX);
        a.rejects_from = None;
        let cost = run_session(&mut b, &mut a, NOW, salt, usize::MAX);
        assert!(cost.completed && equal(&a.store, &b.store));
        let newer = b.store.iter().find(|r| r.body().len() == 300).map_or(0, |r| r.bytes().len());
        assert!(cost.used_ranges && cost.record_bytes >= newer, "salt {salt}: {cost:?}");
        if cost.record_bytes > newer {
            salts_ignoring_tags.push(salt);
        }
    }
    assert_eq!(salts_ignoring_tags, [8, 16]);
}

#[test]
fn ten_differences_in_a_thousand_records_need_little_overhead() {
    let (mut a, mut b) = (store(0..1_000, 1, b"x"), store(0..1_000, 1, b"x"));
    for n in 0..10 {
        let side = if n % 2 == 0 { &mut a } else { &mut b };
        side.merge(record(1, &format!("w{}", n * 97), 2, b"newer"));
    }
    let cost = reconcile(&mut a, &mut b);
    println!("10 of 1,000 records differ: {cost:?}");
    assert!(equal(&a, &b));
    assert!(cost.bytes < 32 * 1_024 && cost.frames <= 12, "{cost:?}");
}

#[test]
fn many_large_records_are_sent_in_several_frames() {
    let (mut a, mut b) = (store(0..40, 1, &[7; 40_000]), store(40..70, 1, &[8; 40_000]));
    let cost = reconcile(&mut a, &mut b);
    assert!(equal(&a, &b) && a.len() == 70);
    assert!(cost.frames > 6, "{cost:?}");
}

#[test]
fn an_unexpected_or_malformed_frame_ends_the_session() {
    let full = store(0..5, 1, b"x");
    let (_, hello) = Session::initiate(&full, NOW, Opening::default()).unwrap();
    let ranges = Session::respond(Opening::default()).handle(&full, NOW, &hello).unwrap().send.remove(0);
    assert_eq!(
        Session::respond(Opening::default()).handle(&full, NOW, &ranges).err(),
        Some(SyncError::OutOfTurn)
    );
    let (mut initiator, _) = Session::initiate(&full, NOW, Opening::default()).unwrap();
    assert_eq!(initiator.handle(&full, NOW, &hello).err(), Some(SyncError::OutOfTurn));
    assert_eq!(
        initiator.handle(&full, NOW, &ranges).err(),
        Some(SyncError::OutOfTurn),
        "an ended session rejects frames"
    );
    for bad in [&b""[..], b"\xff", b"\x82\x00", b"\x82\x09\xa0", &[&hello[..], b"\0"].concat()] {
        assert!(
            matches!(Session::respond(Opening::default()).handle(&full, NOW, bad), Err(SyncError::Wire(_))),
            "{bad:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_two_stores_become_equal(
        both in proptest::collection::vec(0..200_u32, 0..60),
        left in proptest::collection::vec((0..200_u32, 1..4_u64), 0..20),
        right in proptest::collection::vec((0..200_u32, 1..4_u64), 0..20),
    ) {
        let (mut a, mut b) = (store(both.iter().copied(), 1, b"x"), store(both.iter().copied(), 1, b"x"));
        for (side, changes) in [(&mut a, left), (&mut b, right)] {
            for (n, wall) in changes {
                side.merge(record(1, &format!("w{n}"), wall, b"y"));
            }
        }
        reconcile(&mut a, &mut b);
        prop_assert!(equal(&a, &b));
    }

    #[test]
    fn stores_of_two_versions_become_equal_whoever_begins(
        both in 0..40_u32, left in 0..20_u32, right in 0..20_u32, first_is_old in any::<bool>(), second_is_old in any::<bool>()
    ) {
        let of = |id, extra: std::ops::Range<u32>, old| {
            #[expect(deprecated, reason = "it tests version 1")]
            let speaks = if old { WireVersion::Previous } else { WireVersion::Current };
            Side { wire_version: speaks, ..Side::new(id, store((0..both).chain(extra), 1, b"x")) }
        };
        let (mut a, mut b) = (of(1, 100..100 + left, first_is_old), of(2, 200..200 + right, second_is_old));
        let cost = run_session(&mut a, &mut b, NOW, 1, usize::MAX);
        prop_assert!(equal(&a.store, &b.store), "{:?}", cost);
    }

    #[test]
    fn a_mutated_frame_brings_no_panic_and_no_false_record(
        edits in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..5), which in 0..3_usize
    ) {
        let (a, b) = (store(0..40, 1, b"x"), store(20..60, 1, b"x"));
        let (mut first, hello) = Session::initiate(&a, NOW, Opening::default()).unwrap();
        let mut second = Session::respond(Opening::default());
        let mut frame = hello;
        for turn in 0..3 {
            if turn == which {
                for (at, with) in &edits {
                    let at = at % frame.len();
                    frame[at] = *with;
                }
            }
            let (session, store) = if turn % 2 == 0 { (&mut second, &b) } else { (&mut first, &a) };
            let Ok(step) = session.handle(store, NOW, &frame) else { return Ok(()) };
            for bytes in step.received {
                if let Ok(record) = Record::open(&bytes, MESH, &Strict) {
                    prop_assert!(a.get(record.id()).or(b.get(record.id())).is_some());
                }
            }
            let Some(next) = step.send.into_iter().next() else { return Ok(()) };
            frame = next;
        }
    }
}

#[test]
fn reopening_a_record_preserves_its_digest() {
    let original = record(3, "a", 5, b"body");
    assert_eq!(open(original.bytes()).digest(), original.digest());
}
