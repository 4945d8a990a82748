//! Golden tests for the messages and persisted entries of replicated stores.

use crate::with_unknown_key;
use orbweave_core::entry::{DatabaseEntry, StoreEntry};
use orbweave_core::exclusive::Exclusive;
use orbweave_core::object::{ObjectChange, ObjectEntry, Upload, Version};
use orbweave_core::peer_message::PeerMessage;
use orbweave_core::register::{
    Ballot, Content, ForwardedTask, Place, RegisterAct, RegisterBody, RegisterEntry, RegisterMessage,
    RegisterPiece, StoreVoters,
};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_golden::pinned;
use orbweave_model::wire::{decode_open, encode};
use orbweave_model::{Hash, NodeId, UploadId, Wall};

const BALLOT: Ballot = Ballot(1_800_000_000_000_000, 7);

fn content() -> Content {
    Content { value: Some(b"12".to_vec().into()), writes: 3, marks: vec![(5, 6)], expires: Some(Wall(9)) }
}

fn entry() -> RegisterEntry {
    let (store, key) = ("default@9".to_owned(), "a".to_owned());
    RegisterEntry { workload: "shop".parse().unwrap(), store, key, ballot: BALLOT, content: content() }
}

#[test]
fn register_messages_keep_their_encoding() {
    let place = || Place {
        workload: "shop".parse().unwrap(),
        change: Exclusive { voters: Vec::new(), lease_ms: 5_000, next: None }.change(),
        store: "default@9".to_owned(),
        key: "a".to_owned(),
    };
    let next = Some(Ballot(BALLOT.0 + 1, 8));
    let value = || b"12".to_vec().into();
    let acts = vec![
        RegisterAct::Get,
        RegisterAct::Set(Some(value())),
        RegisterAct::Add(-5),
        RegisterAct::Swap(None, value()),
    ];
    let upload = UploadId([7; 16]);
    let changes = [
        ObjectChange::Begin(upload),
        ObjectChange::Finish(upload, 9, Hash([8; 32])),
        ObjectChange::Abandon(upload),
        ObjectChange::Delete,
    ];
    let changes = changes.map(RegisterAct::Change).into();
    let results = vec![
        Ok(RegisterPiece::Value(Some(value()))),
        Ok(RegisterPiece::Done),
        Ok(RegisterPiece::Number(7)),
        Ok(RegisterPiece::Swapped(true)),
        Err("full".to_owned()),
    ];
    for (name, body) in [
        ("register-read", RegisterBody::Read(place())),
        ("register-prepare", RegisterBody::Prepare(place(), BALLOT)),
        ("register-accept", RegisterBody::Accept(place(), BALLOT, content(), next)),
        ("register-forget", RegisterBody::Forget(place(), BALLOT)),
        ("register-list", RegisterBody::List(place())),
        ("register-copy", RegisterBody::Copy("shop".parse().unwrap(), Some(("s".into(), "k".into())))),
        ("register-held", RegisterBody::Held(BALLOT, content())),
        ("register-promised", RegisterBody::Promised(BALLOT, content(), 99)),
        ("register-accepted", RegisterBody::Accepted),
        ("register-refused", RegisterBody::Refused(BALLOT)),
        ("register-listed", RegisterBody::Listed(vec![("a".into(), BALLOT, true)], true)),
        ("register-copied", RegisterBody::Copied(vec![entry()], BALLOT, false)),
        (
            "register-forward",
            RegisterBody::Forward(place(), ForwardedTask { mark: (5, 6), until: BALLOT.0, acts }),
        ),
        ("register-answered", RegisterBody::Answered(results)),
        (
            "register-ask-objects",
            RegisterBody::Forward(place(), ForwardedTask { mark: (5, 7), until: 1, acts: changes }),
        ),
    ] {
        let envelope = PeerMessage::Registers(vec![RegisterMessage { round: 4, body }], None);
        let golden = pinned!(name, &envelope.encode());
        assert_eq!(PeerMessage::decode(&golden), Ok(envelope));
    }
}

#[test]
fn persisted_voter_entries_keep_their_encoding() {
    for (name, entry) in [
        ("entry-register", StoreEntry::Register(entry())),
        ("entry-promised-ballot", StoreEntry::Promised("shop".parse().unwrap(), BALLOT.0)),
    ] {
        let entry = DatabaseEntry::Store(entry);
        let golden = pinned!(name, &encode(&entry));
        assert_eq!(decode_open("an entry", &golden, 10_000), Ok(entry));
    }
}

#[test]
fn object_entries_keep_their_encoding() {
    let (upload, begun) = (UploadId([7; 16]), Wall(9));
    let current = Some(Version { upload, size: 11, hash: Hash([8; 32]), written: Wall(10) });
    let entry = ObjectEntry { current, uploads: vec![Upload { id: UploadId([6; 16]), begun }] };
    let golden = pinned!("object", &entry.encode().unwrap());
    for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
        assert_eq!(ObjectEntry::decode(Some(&bytes)), Ok(entry.clone()));
    }
}

#[test]
fn store_voters_keep_their_encoding() {
    let voters = Exclusive { voters: vec![NodeId([4; 32])], lease_ms: 2_000, next: None };
    let mut options = WorkloadOptions::default();
    (options.stores, options.drops_stores) = (Some(StoreVoters { voters, since: Wall(9) }), Some(true));
    let golden = pinned!("workload-with-stores", &WorkloadSpec::deletion(9).encode_with(&options));
    for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
        assert_eq!(WorkloadOptions::decode(&bytes), Ok(options.clone()));
    }
}
