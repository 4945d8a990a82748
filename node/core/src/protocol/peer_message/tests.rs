#![expect(deprecated, reason = "the released types show what earlier releases decode")]

use super::*;
use crate::entry::{DatabaseEntry, Entry};
use crate::letter::Letter;
use crate::protocol::slot_repair::{SlotRepairBody, SlotRepairMessage};
use crate::protocol::store_copy::{CopySourceVoterState, KeyListingPage};
use crate::register::{Ballot, Content, RegisterBody, RegisterEntry};
use crate::vault::message::Copy;
use orbweave_golden::pinned;
use orbweave_model::{NodeId, Wall};

#[test]
fn earlier_releases_ignore_the_fields_of_probes() {
    #[derive(Debug, PartialEq, minicbor::Decode)]
    enum Released {
        #[n(18)]
        Ping,
        #[n(19)]
        Pong,
    }
    let decode = |message: PeerMessage| minicbor::decode::<Released>(&wire::encode(&message)).unwrap();
    assert_eq!(decode(PeerMessage::Ping(Some(true))), Released::Ping);
    assert_eq!(decode(PeerMessage::Pong(Some(NodeId([7; 32])), Some(12))), Released::Pong);
}

#[test]
fn message_encodings_are_stable_and_older_nodes_ignore_them() {
    let (workload, key) = ("shop".parse::<WorkloadName>().unwrap(), ("default@5".to_owned(), "a".to_owned()));
    let content = Content { value: Some(vec![7].into()), ..Content::default() };
    let (store, ballot) = (key.0.clone(), Ballot(3, 4));
    let entry = RegisterEntry { workload: workload.clone(), store, key: key.1.clone(), ballot, content };
    let page = KeyListingPage {
        page_number: 1,
        nonce: 2,
        keys: vec![(key.0.clone(), key.1.clone(), ballot, 66)],
        entries: vec![entry.clone()],
        source_state_if_last_page: Some(CopySourceVoterState {
            joined_voter_set: Change::default(),
            sealed_for_voter_set: Some(Change::default()),
        }),
        highest_ballot: Ballot(5, 6),
        total_bytes: 66,
        checksums: None,
        data_id: None,
    };
    let mark = ProgressMark { run: 1, batch_count: 2, tag: 3 };
    let checked_page = KeyListingPage { checksums: Some(vec![8]), ..page.clone() };
    let page_with_data_id = KeyListingPage { data_id: Some(Wall(5)), ..checked_page.clone() };
    let copy = |message| PeerMessage::Copy(workload.clone(), 9, message);
    let repair = |body| {
        let (workload, data_id, voter_set) = (workload.clone(), Some(Wall(5)), Change::default());
        PeerMessage::SlotRepair(SlotRepairMessage { workload, data_id, voter_set, body })
    };
    let slot_data = Copy { version: (4, 1, 9), entries: vec![("a".to_owned(), vec![7].into())] };
    for (name, message) in [
        (
            "copy-scan",
            copy(CopyMessage::RequestKeyPage {
                source_voter_set: Change::default(),
                nonce: 2,
                page_number: 1,
            }),
        ),
        ("copy-page", copy(CopyMessage::KeyPage(Box::new(page)))),
        ("copy-fetch", copy(CopyMessage::FetchRegisters(vec![key]))),
        ("copy-entries", copy(CopyMessage::Registers(vec![entry]))),
        ("copy-restart", copy(CopyMessage::RestartSession)),
        ("copy-close", copy(CopyMessage::CloseSession)),
        ("digest", PeerMessage::StoreDigest(workload.clone(), Change::default(), 7, None, None, None)),
        (
            "digest-with-contents",
            PeerMessage::StoreDigest(workload.clone(), Change::default(), 7, Some(8), Some(mark), None),
        ),
        (
            "digest-with-promise",
            PeerMessage::StoreDigest(workload.clone(), Change::default(), 7, Some(8), None, Some(9)),
        ),
        ("copy-page-with-checksums", copy(CopyMessage::KeyPage(Box::new(checked_page)))),
        ("copy-page-with-data-id", copy(CopyMessage::KeyPage(Box::new(page_with_data_id)))),
        ("progress", PeerMessage::Progress(mark)),
        ("seen-progress", PeerMessage::SeenProgress(vec![mark])),
        ("disk-status", PeerMessage::DiskStatus(false)),
        ("record", PeerMessage::SignedRecord(vec![1, 2].into())),
        ("node-record-request", PeerMessage::NodeRecordRequest),
        ("slot-versions", repair(SlotRepairBody::Versions(vec![(2, slot_data.version)]))),
        ("slot-fetch", repair(SlotRepairBody::Fetch(2))),
        ("slot-data", repair(SlotRepairBody::Data(2, slot_data))),
        ("ping", PeerMessage::Ping(None)),
        ("ping-to-relay", PeerMessage::Ping(Some(true))),
        ("pong", PeerMessage::Pong(None, None)),
        ("pong-relayed", PeerMessage::Pong(Some(NodeId([7; 32])), None)),
        ("pong-with-count", PeerMessage::Pong(None, Some(12))),
    ] {
        let bytes = orbweave_golden::pinned!(&format!("extension-{name}"), &wire::encode(&message));
        assert_eq!(PeerMessage::decode(&bytes), Ok(message));
        assert!(Letter::decode(&bytes).is_err());
    }
}

const MARK: ProgressMark = ProgressMark { run: 1, batch_count: 2, tag: 3 };

#[test]
fn a_mark_leaves_a_message_readable_for_earlier_releases() {
    let messages = vec![RegisterMessage { round: 7, body: RegisterBody::Accepted }];
    let marked = PeerMessage::Registers(messages.clone(), Some(MARK));
    let bytes = pinned!("letter-with-progress-mark", &marked.encode());
    assert_eq!(PeerMessage::decode(&bytes), Ok(marked));
    let (released, unmarked) = (Letter::Registers(messages.clone()), PeerMessage::Registers(messages, None));
    assert_eq!(unmarked.encode(), released.encode());
    assert_eq!(Letter::decode(&bytes), Ok(released));
}

#[test]
fn a_data_id_leaves_a_message_readable_for_earlier_releases() {
    let (workload, words) = ("till".parse().unwrap(), crate::vault::message::Words::Open);
    let message = VaultMessage { workload, slot: 2, ballot: 3, opening: 4, words, change: None };
    let with_id = PeerMessage::SlotStore(message.clone(), None, Some(Wall(5)));
    let bytes = pinned!("letter-with-data-id", &with_id.encode());
    assert_eq!(PeerMessage::decode(&bytes), Ok(with_id));
    assert_eq!(Letter::decode(&bytes), Ok(Letter::Vault(message)));
}

#[test]
fn entry_encodings_are_stable_and_earlier_releases_skip_them() {
    let gateways = vec![(NodeId([4; 32]), vec!["192.0.2.1:7400".to_owned()])];
    let contact = crate::entry::ZoneContact { last_seen: Wall(3), gateways };
    for (name, entry) in [
        ("progress", DatabaseEntry::Progress(1, 2)),
        ("earlier-runs", DatabaseEntry::EarlierRuns(vec![(1, 2)], Wall(3))),
        ("peer-progress", DatabaseEntry::PeerProgress(NodeId([4; 32]), vec![MARK])),
        ("damaged", DatabaseEntry::Damaged),
        ("zone", DatabaseEntry::Zone("east".to_owned(), NodeId([4; 32]), 5, None)),
        ("zone-contact", DatabaseEntry::Zone("east".to_owned(), NodeId([4; 32]), 5, Some(contact))),
        (
            "last-component",
            DatabaseEntry::LastComponent("shop".parse().unwrap(), orbweave_model::Hash([6; 32])),
        ),
    ] {
        let bytes = pinned!(&format!("node-entry-{name}"), &wire::encode(&entry));
        assert_eq!(wire::decode_open("an entry", &bytes, usize::MAX), Ok(entry));
        assert!(wire::decode_open::<Entry>("an entry", &bytes, usize::MAX).is_err());
    }
}
