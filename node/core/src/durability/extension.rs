//! Node-to-node messages that were added after the [`Letter`](crate::letter::Letter) message type was
//! released. They use the same transport, with variant numbers that older nodes ignore.

use crate::exclusive::Change;
use crate::protocol::progress::ProgressMark;
use crate::register::{Ballot, RegisterEntry};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{WorkloadName, limit};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum DurabilityMessage {
    /// A message of the protocol that copies a workload's stores. Holds the workload, the session ID and the
    /// message. The node that receives the data chooses the session ID.
    #[n(16)]
    Copy(#[n(0)] WorkloadName, #[n(1)] u64, #[n(2)] CopyMessage),
    /// A signed record, sent directly to the peer so that it arrives sooner than by gossip.
    #[n(17)]
    SignedRecord(#[n(0)] ByteVec),
    /// A liveness probe for a voter in another zone, which the membership protocol does not monitor.
    #[n(18)]
    Ping,
    #[n(19)]
    Pong,
    /// A digest of the sender's copy of a workload's stores, which another voter compares with its own. Holds
    /// the workload, the voter set, the sum of the registers' ballots, the sum of the checksums of their
    /// contents, and the sender's progress mark.
    #[n(20)]
    StoreDigest(
        #[n(0)] WorkloadName,
        #[n(1)] Change,
        #[n(2)] u64,
        #[n(3)] Option<u64>,
        #[n(4)] Option<ProgressMark>,
    ),
    /// The sender's progress mark.
    #[n(21)]
    Progress(#[n(0)] ProgressMark),
    /// The latest progress marks of the receiver that the sender has seen.
    #[n(22)]
    SeenProgress(#[n(0)] Vec<ProgressMark>),
    /// Whether the sender can write to its disk. It is repeated while the sender cannot.
    #[n(23)]
    DiskStatus(#[n(0)] bool),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum CopyMessage {
    /// Requests the next page of the source's key listing, and acknowledges the earlier pages. Page 0 starts
    /// the copy session.
    #[n(0)]
    RequestKeyPage {
        /// The voter set to copy from.
        #[n(0)]
        source_voter_set: Change,
        /// The nonce of the previous page.
        #[n(1)]
        nonce: u64,
        #[n(2)]
        page_number: u64,
    },
    #[n(1)]
    KeyPage(#[n(0)] Box<KeyListingPage>),
    /// Requests registers by store and key.
    #[n(2)]
    FetchRegisters(#[n(0)] Vec<(String, String)>),
    /// The response to `FetchRegisters`: as many of the requested registers as fit into one message.
    #[n(3)]
    Registers(#[n(0)] Vec<RegisterEntry>),
    /// The session is unknown to the source, so the receiver must start again.
    #[n(4)]
    RestartSession,
    /// The receiver has finished, so the source can end the session.
    #[n(5)]
    CloseSession,
}

/// One page of the key listing that a source node sends while its stores are copied. The source lists all
/// keys in order, then the keys written since the session started.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct KeyListingPage {
    #[n(0)]
    pub page_number: u64,
    /// A nonce that distinguishes this copy session from an earlier session with the same ID.
    #[n(1)]
    pub nonce: u64,
    /// The store, key, ballot and size of each register.
    #[n(2)]
    pub keys: Vec<(String, String, Ballot, u64)>,
    /// Complete registers, included to save the receiver a round trip while writes are paused.
    #[n(3)]
    pub entries: Vec<RegisterEntry>,
    /// The source node's voter state. Present only if the source had no more keys to list.
    #[n(4)]
    pub source_state_if_last_page: Option<CopySourceVoterState>,
    /// The highest ballot that the source has promised.
    #[n(5)]
    pub highest_ballot: Ballot,
    /// The total size of the source's stores and containers.
    #[n(6)]
    pub total_bytes: u64,
    /// The checksum of each listed register's contents. Earlier releases send none.
    #[n(7)]
    pub checksums: Option<Vec<u32>>,
}

/// The persisted voter state of the node from which stores are being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct CopySourceVoterState {
    /// The voter set that the source joined last.
    #[n(0)]
    pub joined_voter_set: Change,
    /// The latest successor voter set for which the source node has sealed its copy. A sealed copy accepts no
    /// writes under earlier voter sets.
    #[n(1)]
    pub sealed_for_voter_set: Option<Change>,
}

impl DurabilityMessage {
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
        };
        let mark = ProgressMark { run: 1, batch_count: 2, tag: 3 };
        let checked_page = KeyListingPage { checksums: Some(vec![8]), ..page.clone() };
        let copy = |message| DurabilityMessage::Copy(workload.clone(), 9, message);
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
            ("digest", DurabilityMessage::StoreDigest(workload.clone(), Change::default(), 7, None, None)),
            (
                "digest-with-contents",
                DurabilityMessage::StoreDigest(workload.clone(), Change::default(), 7, Some(8), Some(mark)),
            ),
            ("copy-page-with-checksums", copy(CopyMessage::KeyPage(Box::new(checked_page)))),
            ("progress", DurabilityMessage::Progress(mark)),
            ("seen-progress", DurabilityMessage::SeenProgress(vec![mark])),
            ("disk-status", DurabilityMessage::DiskStatus(false)),
            ("record", DurabilityMessage::SignedRecord(vec![1, 2].into())),
            ("ping", DurabilityMessage::Ping),
            ("pong", DurabilityMessage::Pong),
        ] {
            let bytes = orbweave_golden::pinned!(&format!("extension-{name}"), &wire::encode(&message));
            assert_eq!(DurabilityMessage::decode(&bytes), Ok(message));
            assert!(Letter::decode(&bytes).is_err());
        }
    }
}
