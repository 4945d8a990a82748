//! Golden tests for workload messages: custody transfers, persisted entries, and the topics in a
//! specification. The bundle envelope is pinned next to its own code.

use crate::with_unknown_key;
use orbweave_core::WorkloadSpec;
use orbweave_core::entry::DatabaseEntry;
use orbweave_core::messages::custody::{
    Answer, Custody, CustodyEntry, CustodyMessage, Offered, Reply, Share, Transfer,
};
use orbweave_core::messages::{MessageId, Topics};
use orbweave_core::peer_message::PeerMessage;
use orbweave_core::workload::WorkloadOptions;
use orbweave_golden::pinned;
use orbweave_model::uses::{ContainerUse, DESTINATIONS_MAX, FILES_MAX, FileUse, StoreUse, Uses};
use orbweave_model::wire::{decode_open, encode};
use orbweave_model::{Hash, NodeId, Wall};

const MESSAGE: MessageId = MessageId(Hash([7; 32]));

fn share() -> Share {
    Share { subscribers: vec!["stock".parse().unwrap()], all_but: Some(vec!["audit".parse().unwrap()]) }
}

#[test]
fn custody_messages_keep_their_encoding() {
    let answer = |reply| CustodyMessage::Answer(vec![Answer { ticket: 9, reply }]);
    let (ticket, bundle) = (9, vec![1, 2, 3].into());
    let cases = [
        (
            "letter-custody-transfer",
            CustodyMessage::Transfer(Transfer {
                ticket,
                bundle,
                share: share(),
                left_ms: 86_400_000,
                hops: 1,
            }),
        ),
        (
            "letter-custody-offer",
            CustodyMessage::Offer(vec![Offered {
                ticket,
                message: MESSAGE,
                share: share(),
                bytes: 3,
                hops: 1,
                left_ms: 60_000,
            }]),
        ),
        ("letter-custody-taken", answer(Reply::Taken)),
        ("letter-custody-wanted", answer(Reply::Wanted)),
        ("letter-custody-full", answer(Reply::Full)),
        ("letter-custody-refused", answer(Reply::Refused)),
    ];
    for (golden, message) in cases {
        let envelope = PeerMessage::from(message);
        assert_eq!(PeerMessage::decode(&pinned!(golden, &envelope.encode())), Ok(envelope));
    }
}

#[test]
fn persisted_custody_entries_keep_their_encoding() {
    let custody = Custody {
        message: MESSAGE,
        share: share(),
        expires: Wall(1_800_000_000_000),
        left_ms: 60_000,
        hops: 2,
        from: None,
    };
    let handed_over = Custody { from: Some(NodeId([7; 32])), ..custody.clone() };
    for (name, custody) in [("custody", &custody), ("custody-handed-over", &handed_over)] {
        let golden = pinned!(name, &encode(custody));
        for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
            assert_eq!(decode_open(name, &bytes, 10_000), Ok(custody.clone()));
        }
    }
    for (golden, entry) in [
        ("entry-bundle", CustodyEntry::Bundle(vec![1, 2, 3].into())),
        ("entry-custody", CustodyEntry::Custody(custody)),
    ] {
        let entry = DatabaseEntry::Message(entry);
        assert_eq!(decode_open(golden, &pinned!(golden, &encode(&entry)), 10_000), Ok(entry));
    }
}

#[test]
fn topics_are_encoded_after_the_fields_of_the_first_release() {
    let spec = WorkloadSpec::deletion(9);
    let mut options = WorkloadOptions::default();
    assert_eq!(spec.encode_with(&options), spec.encode());
    let mut topics = Topics::default();
    topics.publishes = vec!["orders.*".parse().unwrap()];
    topics.subscribes = vec!["stock.>".parse().unwrap(), "prices".parse().unwrap()];
    options.topics = Some(topics);
    let golden = pinned!("workload-with-topics", &spec.encode_with(&options));
    for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
        assert_eq!(WorkloadSpec::decode(&bytes), Ok(spec.clone()));
        assert_eq!(WorkloadOptions::decode(&bytes), Ok(options.clone()));
    }
}

#[test]
fn capabilities_are_encoded_after_topics() {
    let (spec, mut options) = (WorkloadSpec::deletion(9), WorkloadOptions::default());
    let (mut uses, mut store) = (Uses::default(), StoreUse::default());
    uses.config.insert("region".into(), "eu-central".into());
    uses.http = vec!["api.example.com".parse().unwrap(), "*.internal:8443".parse().unwrap()];
    uses.tcp = vec!["[2001:db8::1]:5432".parse().unwrap()];
    uses.stores.insert("default".into(), store.clone());
    (store.url, store.secret) = (Some("redis://cache.internal:6379".into()), Some("cache-login".into()));
    uses.stores.insert("sessions".into(), store);
    options.uses = Some(uses.clone());
    let golden = pinned!("workload-with-uses", &spec.encode_with(&options));
    for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
        assert_eq!(WorkloadSpec::decode(&bytes), Ok(spec.clone()));
        assert_eq!(WorkloadOptions::decode(&bytes), Ok(options.clone()));
    }
    uses.http = vec!["a.example".parse().unwrap(); DESTINATIONS_MAX + 1];
    options.uses = Some(uses);
    assert!(WorkloadOptions::decode(&spec.encode_with(&options)).is_err(), "too many destinations");
}

#[test]
fn containers_are_encoded_after_the_other_capabilities() {
    let (spec, mut options) = (WorkloadSpec::deletion(9), WorkloadOptions::default());
    let (mut folder, mut bucket) = (ContainerUse::default(), ContainerUse::default());
    folder.folder = Some("photos".into());
    (bucket.s3, bucket.region) = (Some("https://s3.internal/archive".into()), Some("garage".into()));
    bucket.secret = Some("s3-key".into());
    let mut uses = Uses::default();
    uses.containers = [("images".into(), folder), ("archive".into(), bucket)].into();
    options.uses = Some(uses);
    let golden = pinned!("workload-with-containers", &spec.encode_with(&options));
    assert_eq!(WorkloadOptions::decode(&golden), Ok(options.clone()));
    let mut shared = ContainerUse::default();
    shared.mesh = Some(1 << 30);
    let uses = options.uses.get_or_insert_default();
    uses.containers = [("images".into(), shared)].into();
    let golden = pinned!("workload-with-objects", &spec.encode_with(&options));
    assert_eq!(WorkloadOptions::decode(&golden), Ok(options));
}

#[test]
fn files_are_encoded_after_containers() {
    let (spec, mut options) = (WorkloadSpec::deletion(9), WorkloadOptions::default());
    let (mut uses, mut scratch) = (Uses::default(), FileUse::default());
    scratch.bytes_max = Some(64 << 20);
    uses.files = [("/tmp".into(), scratch), ("/assets".into(), FileUse::default())].into();
    options.uses = Some(uses.clone());
    let golden = pinned!("workload-with-files", &spec.encode_with(&options));
    assert_eq!(WorkloadOptions::decode(&golden), Ok(options.clone()));
    uses.files = (0..=FILES_MAX).map(|n| (format!("/{n}"), FileUse::default())).collect();
    options.uses = Some(uses);
    assert!(WorkloadOptions::decode(&spec.encode_with(&options)).is_err(), "too many paths");
}
