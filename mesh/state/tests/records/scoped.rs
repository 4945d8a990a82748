//! Tests of scoped sessions: a node on scheduled links lists its records, and its host sends only the records
//! that are relevant to it.

use crate::{open, record};
use orbweave_golden::pinned;
use orbweave_model::Wall;
use orbweave_state::record::Record;
use orbweave_state::store::Store;
use orbweave_state::store::index::Key;
use orbweave_state::sync::{Begins, CARRIED_MAX, Opening, Session, Step, SyncError};

const NOW: Wall = Wall(1_800_000_000_000);

fn index_key(record: &Record) -> Key {
    Key { wall: record.hlc().wall, digest: record.digest() }
}

fn received_keys(step: &Step) -> Vec<String> {
    step.received.iter().map(|bytes| open(bytes).id().key.clone()).collect()
}

/// Returns a satellite's store, its host's store, and the keys of the host's records that are relevant to the
/// satellite.
fn satellite_and_host() -> (Store, Store, Vec<Key>) {
    let (mut satellite, mut host) = (Store::new(7), Store::new(8));
    let both = record(1, "both", 1, b"x");
    let due = record(2, "due", 3, b"y");
    for store in [&mut satellite, &mut host] {
        store.merge(both.clone());
    }
    satellite.merge(record(1, "observed", 2, b"z"));
    host.merge(due.clone());
    host.merge(record(2, "of-others", 4, b"of no concern"));
    (satellite, host, vec![index_key(&both), index_key(&due)])
}

/// Returns the responder session of a host of nodes on scheduled links.
fn host_responder() -> Session {
    Session::respond(Opening { begins: Begins::Listed, ..Opening::default() })
}

/// Returns the responder session of a node on scheduled links.
fn satellite_responder() -> Session {
    Session::respond(Opening { begins: Begins::Called, ..Opening::default() })
}

#[test]
fn scoped_session_frames_are_unchanged() {
    let (satellite, host, relevant) = satellite_and_host();
    let (mut caller, call) = Session::call(NOW);
    let mut called = satellite_responder();
    let step = called.handle(&satellite, NOW, &pinned!("scoped-call", &call)).unwrap();
    let list_frame = pinned!("scoped-carry", &step.send[0]);
    assert!(caller.handle(&host, NOW, &list_frame).unwrap().scope_due);
    let step = caller.give(&host, NOW, &relevant).unwrap();
    let transfer = pinned!("scoped-give-and-want", &step.send[0]);
    let step = called.handle(&satellite, NOW, &transfer).unwrap();
    let last = pinned!("scoped-give-last", &step.send[0]);
    assert!(caller.handle(&host, NOW, &last).unwrap().finished);
}

#[test]
fn a_host_sends_relevant_records_and_receives_all_of_the_satellites() {
    let (satellite, host, relevant) = satellite_and_host();
    let (mut satellite_session, list_frame) = Session::carry(&satellite, NOW);
    let mut session = host_responder();
    assert!(session.handle(&host, NOW, &list_frame).unwrap().scope_due);
    let transfer = session.give(&host, NOW, &relevant).unwrap();
    assert!(!transfer.finished, "the host still lacks a record");
    let step = satellite_session.handle(&satellite, NOW, &transfer.send[0]).unwrap();
    assert_eq!((received_keys(&step), step.finished), (vec!["due".to_owned()], true));
    let step = session.handle(&host, NOW, &step.send[0]).unwrap();
    assert_eq!((received_keys(&step), step.finished), (vec!["observed".to_owned()], true));
}

#[test]
fn a_host_that_lacks_nothing_finishes_after_its_response() {
    let (satellite, mut host, relevant) = satellite_and_host();
    for record in satellite.iter() {
        host.merge(record.clone());
    }
    let (mut satellite_session, list_frame) = Session::carry(&satellite, NOW);
    let mut session = host_responder();
    session.handle(&host, NOW, &list_frame).unwrap();
    let transfer = session.give(&host, NOW, &relevant).unwrap();
    assert!(transfer.finished);
    let step = satellite_session.handle(&satellite, NOW, &transfer.send[0]).unwrap();
    assert!(step.finished && step.send.is_empty());
    assert_eq!(received_keys(&step), ["due"]);
}

#[test]
fn a_satellite_with_more_records_than_fit_in_a_list_lists_the_newest() {
    let mut satellite = Store::default();
    for n in 0..CARRIED_MAX as u64 + 3 {
        satellite.merge(record(1, &format!("w{n}"), 1 + n, b"x"));
    }
    let (mut satellite_session, list_frame) = Session::carry(&satellite, NOW);
    let host = Store::default();
    let mut session = host_responder();
    session.handle(&host, NOW, &list_frame).unwrap();
    let transfer = session.give(&host, NOW, &[]).unwrap();
    let step = satellite_session.handle(&satellite, NOW, &transfer.send[0]).unwrap();
    let step = session.handle(&host, NOW, &step.send[0]).unwrap();
    let oldest = step.received.iter().map(|bytes| open(bytes).hlc().wall).min();
    assert_eq!((step.received.len(), oldest), (CARRIED_MAX, Some(Wall(4))));
}

#[test]
fn a_satellite_that_sends_more_than_was_requested_is_rejected() {
    let (satellite, mut host, relevant) = satellite_and_host();
    let (mut satellite_session, list_frame) = Session::carry(&satellite, NOW);
    let mut session = host_responder();
    session.handle(&host, NOW, &list_frame).unwrap();
    session.give(&host, NOW, &relevant).unwrap();
    // Another host requests both records, while this host requested only one.
    let (empty_store, mut other) = (Store::default(), host_responder());
    other.handle(&empty_store, NOW, &list_frame).unwrap();
    let request_all = other.give(&empty_store, NOW, &[]).unwrap().send.remove(0);
    let both = satellite_session.handle(&satellite, NOW, &request_all).unwrap().send.remove(0);
    assert!(matches!(session.handle(&host, NOW, &both), Err(SyncError::TooMuch)));
    host.merge(record(1, "later", 5, b"x"));
    assert!(matches!(session.handle(&host, NOW, &both), Err(SyncError::OutOfTurn)), "the session has ended");
}

#[test]
fn an_unexpected_frame_ends_the_session() {
    let (satellite, host, _) = satellite_and_host();
    let (_, call) = Session::call(NOW);
    let (mut satellite_session, list_frame) = Session::carry(&satellite, NOW);
    let out_of_turn = |outcome| matches!(outcome, Err(SyncError::OutOfTurn));
    assert!(
        out_of_turn(satellite_session.handle(&satellite, NOW, &list_frame)),
        "a list in response to a list"
    );
    let (mut caller, _) = Session::call(NOW);
    assert!(out_of_turn(caller.handle(&host, NOW, &call)), "a list request in response to a list request");
    let mut session = host_responder();
    assert!(out_of_turn(session.give(&host, NOW, &[])), "no list was received");
    session.handle(&host, NOW, &list_frame).unwrap();
    assert!(out_of_turn(session.handle(&host, NOW, &list_frame)), "a second list");
    let (mut ordinary, _) = Session::initiate(&host, NOW, Opening::default()).unwrap();
    assert!(out_of_turn(ordinary.handle(&host, NOW, &list_frame)), "an ordinary session was started");
}

#[test]
fn a_peer_not_on_scheduled_links_can_only_start_a_full_reconciliation() {
    let (satellite, host, _) = satellite_and_host();
    let (_, hello) = Session::initiate(&host, NOW, Opening::default()).unwrap();
    let (_, list_frame) = Session::carry(&satellite, NOW);
    let (_, call) = Session::call(NOW);
    let refuses = |mut session: Session, frame: &[u8]| {
        matches!(session.handle(&host, NOW, frame), Err(SyncError::OutOfTurn))
    };
    let default_responder = || Session::respond(Opening::default());
    assert!(
        refuses(default_responder(), &list_frame)
            && refuses(default_responder(), &call)
            && !refuses(default_responder(), &hello)
    );
    assert!(
        !refuses(host_responder(), &list_frame)
            && refuses(host_responder(), &call)
            && !refuses(host_responder(), &hello)
    );
    assert!(
        refuses(satellite_responder(), &list_frame)
            && !refuses(satellite_responder(), &call)
            && refuses(satellite_responder(), &hello)
    );
}
