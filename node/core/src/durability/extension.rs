//! Messages added after [`Letter`](crate::letter::Letter) was released. They use the same transport, with
//! variant numbers that older nodes ignore.

use crate::exclusive::Change;
use crate::register::{Ballot, RegisterEntry};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{WorkloadName, limit};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Extension {
    /// A message of the protocol that copies a workload's stores, with the session ID chosen by the receiver
    /// of the data.
    #[n(16)]
    Copy(#[n(0)] WorkloadName, #[n(1)] u64, #[n(2)] CopyMessage),
    /// A record that should not wait for gossip.
    #[n(17)]
    Record(#[n(0)] ByteVec),
    /// Probes a voter in another zone, which membership does not cover.
    #[n(18)]
    Ping,
    #[n(19)]
    Pong,
    /// The sum of the sender's register ballots, sent to another voter of the given set.
    #[n(20)]
    Digest(#[n(0)] WorkloadName, #[n(1)] Change, #[n(2)] u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum CopyMessage {
    /// Requests the next page, and acknowledges the earlier ones. Page 0 starts the session.
    #[n(0)]
    Scan {
        /// The voter set to copy from.
        #[n(0)]
        base: Change,
        /// The nonce of the previous page.
        #[n(1)]
        nonce: u64,
        #[n(2)]
        page: u64,
    },
    #[n(1)]
    Page(#[n(0)] Box<Page>),
    /// Requests registers by store and key.
    #[n(2)]
    Fetch(#[n(0)] Vec<(String, String)>),
    /// The response to `Fetch`: as many of the requested registers as fit into one message.
    #[n(3)]
    Entries(#[n(0)] Vec<RegisterEntry>),
    /// The session is unknown to the source, so the receiver must start again.
    #[n(4)]
    Restart,
    /// The receiver has finished, so the source can end the session.
    #[n(5)]
    Close,
}

/// One page of a source's key listing. The source lists all keys in order, then the keys written since the
/// session started.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Page {
    #[n(0)]
    pub number: u64,
    /// Distinguishes this session from an earlier one with the same ID.
    #[n(1)]
    pub nonce: u64,
    /// The store, key, ballot and size of each register.
    #[n(2)]
    pub keys: Vec<(String, String, Ballot, u64)>,
    /// Registers in full, to save a round trip while writes are paused.
    #[n(3)]
    pub entries: Vec<RegisterEntry>,
    /// The source's voter state, present only if it had no more keys to list.
    #[n(4)]
    pub end: Option<SourceState>,
    /// The highest ballot that the source has promised.
    #[n(5)]
    pub highest_ballot: Ballot,
    /// The total size of the source's stores and containers.
    #[n(6)]
    pub total_bytes: u64,
}

/// The persisted voter set membership of a copy's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct SourceState {
    /// The voter set that the source joined last.
    #[n(0)]
    pub term: Change,
    /// The latest successor set for which the source sealed its copy. It accepts no more writes in earlier
    /// sets.
    #[n(1)]
    pub sealed_for: Option<Change>,
}

impl Extension {
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a message", bytes, limit::LETTER_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::letter::Letter;
    use crate::register::Content;

    #[test]
    fn message_encodings_are_stable_and_older_nodes_ignore_them() {
        let (workload, key) =
            ("shop".parse::<WorkloadName>().unwrap(), ("default@5".to_owned(), "a".to_owned()));
        let content = Content { value: Some(vec![7].into()), ..Content::default() };
        let (store, ballot) = (key.0.clone(), Ballot(3, 4));
        let entry = RegisterEntry { workload: workload.clone(), store, key: key.1.clone(), ballot, content };
        let page = Page {
            number: 1,
            nonce: 2,
            keys: vec![(key.0.clone(), key.1.clone(), ballot, 66)],
            entries: vec![entry.clone()],
            end: Some(SourceState { term: Change::default(), sealed_for: Some(Change::default()) }),
            highest_ballot: Ballot(5, 6),
            total_bytes: 66,
        };
        let copy = |message| Extension::Copy(workload.clone(), 9, message);
        for (name, message) in [
            ("copy-scan", copy(CopyMessage::Scan { base: Change::default(), nonce: 2, page: 1 })),
            ("copy-page", copy(CopyMessage::Page(Box::new(page)))),
            ("copy-fetch", copy(CopyMessage::Fetch(vec![key]))),
            ("copy-entries", copy(CopyMessage::Entries(vec![entry]))),
            ("copy-restart", copy(CopyMessage::Restart)),
            ("copy-close", copy(CopyMessage::Close)),
            ("digest", Extension::Digest(workload.clone(), Change::default(), 7)),
            ("record", Extension::Record(vec![1, 2].into())),
            ("ping", Extension::Ping),
            ("pong", Extension::Pong),
        ] {
            let bytes = orbweave_golden::pinned!(&format!("extension-{name}"), &wire::encode(&message));
            assert_eq!(Extension::decode(&bytes), Ok(message));
            assert!(Letter::decode(&bytes).is_err());
        }
    }
}
