//! Golden tests for every wire type. A change here changes the protocol, and nodes of the previous version
//! must still be able to read it. `UPDATE_GOLDEN=1` regenerates the files.

use crate::{MESH, key, open, record, signed_envelope};
use orbweave_golden::pinned;
use orbweave_model::{Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_state::sync::{Opening, Session, WireVersion};
use orbweave_trust::{Domain, Strict};

const NOW: Wall = Wall(1_800_000_000_000);

#[test]
fn the_record_encoding_is_unchanged() {
    let golden = pinned!("record", &signed_envelope(1, RecordKind::WORKLOAD, "hello", NOW.0, 2, b"body"));
    let record = open(&golden);
    assert_eq!((record.id().key.as_str(), record.body()), ("hello", &b"body"[..]));
    assert_eq!(record.hlc(), Hlc { wall: NOW, count: 2 });
}

#[test]
fn a_record_with_an_unknown_field_is_decoded_and_keeps_its_bytes() {
    let old = signed_envelope(1, RecordKind(200), "hello", NOW.0, 2, b"body");
    let mut payload = minicbor::Decoder::new(&old[1..]).bytes().unwrap().to_vec();
    payload[0] += 1;
    minicbor::Encoder::new(&mut payload).u8(99).unwrap().str("of a later version").unwrap();
    let signature = key(1).sign(Domain::Record, &[MESH.as_bytes(), &payload[..]].concat());
    let mut newer = Vec::new();
    minicbor::Encoder::new(&mut newer).array(2).unwrap().bytes(&payload).unwrap().encode(signature).unwrap();
    let golden = pinned!("record-newer", &newer);
    let record = Record::open(&golden, MESH, &Strict).unwrap();
    assert_eq!((&record.bytes()[..], record.body()), (&newer[..], &b"body"[..]));
}

/// Returns two stores that differ slightly.
fn stores() -> (Store, Store) {
    let (mut a, mut b) = (Store::new(7), Store::new(8));
    for store in [&mut a, &mut b] {
        store.merge(record(1, "both", 1, b"x"));
    }
    a.merge(record(1, "left", 2, b"y"));
    b.merge(record(2, "right", 3, b"z"));
    (a, b)
}

#[test]
#[expect(deprecated, reason = "it tests version 1")]
fn version_1_frames_are_unchanged() {
    let (a, b) = stores();
    let opening = Opening { speaks: WireVersion::Previous, ..Opening::default() };
    let (mut first, hello) = Session::initiate(&a, NOW, opening).unwrap();
    let mut second = Session::respond(Opening::default());
    let hello = pinned!("sync-hello", &hello);
    let ranges = second.handle(&b, NOW, &hello).unwrap().send.remove(0);
    let ranges = pinned!("sync-ranges", &ranges);
    let records = first.handle(&a, NOW, &ranges).unwrap().send.remove(0);
    let records = pinned!("sync-records-and-want", &records);
    let step = second.handle(&b, NOW, &records).unwrap();
    assert_eq!(step.received.len(), 1);
    let last = pinned!("sync-records-last", &step.send[0]);
    let step = first.handle(&a, NOW, &last).unwrap();
    assert!(step.finished && step.received.len() == 1);
}

/// Checks each frame of a session against a golden file named by its turn number.
fn assert_golden_session(name: &str, a: &mut Store, b: &mut Store, openings: [Opening; 2]) {
    let (mut first, mut frame) = Session::initiate(a, NOW, openings[0]).unwrap();
    let mut second = Session::respond(openings[1]);
    for turn in 0.. {
        let golden = pinned!(&format!("sync2-{name}-{turn}"), &frame);
        let (session, store) = if turn % 2 == 0 { (&mut second, &mut *b) } else { (&mut first, &mut *a) };
        let mut step = session.handle(store, NOW, &golden).unwrap();
        for bytes in &step.received {
            store.merge(open(bytes));
        }
        if step.answer_due {
            step = session.answer(store).unwrap();
        }
        if step.send.is_empty() {
            assert!(step.finished);
            return;
        }
        frame = step.send.remove(0);
    }
}

#[test]
fn version_2_frames_are_unchanged() {
    let salted = |seen| Opening { seen, salt: 5, ..Opening::default() };
    let (mut a, mut b) = stores();
    assert_golden_session("ranges", &mut a, &mut b, [salted(None); 2]);
    assert_golden_session("equal", &mut a, &mut b, [salted(None); 2]);
    let seen = [salted(Some(b.mark())), salted(Some(a.mark()))];
    a.merge(record(1, "left", 5, b"newer"));
    b.merge(record(2, "more", 6, b"news"));
    assert_golden_session("news", &mut a, &mut b, seen);
    assert!(crate::exchange::equal(&a, &b));
}

#[test]
fn a_frame_with_an_unknown_field_is_accepted() {
    let store = Store::default();
    let (_, hello) = Session::initiate(&store, NOW, Opening::default()).unwrap();
    let mut newer = hello;
    assert_eq!(newer[..2], [0x82, 0x00]);
    assert!((0xa4..0xb0).contains(&newer[2]));
    newer[2] += 1;
    minicbor::Encoder::new(&mut newer).u8(99).unwrap().str("of a later version").unwrap();
    assert!(Session::respond(Opening::default()).handle(&store, NOW, &newer).is_ok());
}
