//! Progress marks, with which peers reveal that a node's disk went back in time, and the database entries that
//! were added after [`Entry`](crate::entry::Entry) was released.

use crate::job::message::JobMessage;
use crate::letter::Letter;
use crate::messaging::custody::CustodyMessage;
use crate::protocol::register::RegisterMessage;
use crate::protocol::vault::message::VaultMessage;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, Wall, limit};

/// How far one process of a node had written to its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct ProgressMark {
    /// The process: its start time in the upper bits, and a random number in the lower ones.
    #[n(0)]
    pub run: u64,
    /// The number of durable batches with data or votes.
    #[n(1)]
    pub batch_count: u64,
    /// A keyed hash that only the node can compute, so that no peer can make it distrust its disk.
    #[n(2)]
    pub tag: u64,
}

/// A [`Letter`] with its sender's progress mark as a second field, which earlier releases skip.
#[derive(Encode, Decode)]
enum MarkedLetter {
    #[n(0)]
    Job(#[n(0)] JobMessage, #[n(1)] Option<ProgressMark>),
    #[n(1)]
    Vault(#[n(0)] VaultMessage, #[n(1)] Option<ProgressMark>),
    #[n(2)]
    Custody(#[n(0)] CustodyMessage, #[n(1)] Option<ProgressMark>),
    #[n(3)]
    Registers(#[n(0)] Vec<RegisterMessage>, #[n(1)] Option<ProgressMark>),
}

impl Letter {
    pub(crate) fn encode_with_mark(self, mark: Option<ProgressMark>) -> Vec<u8> {
        if mark.is_none() {
            return self.encode();
        }
        wire::encode(&match self {
            Self::Job(message) => MarkedLetter::Job(message, mark),
            Self::Vault(message) => MarkedLetter::Vault(message, mark),
            Self::Custody(message) => MarkedLetter::Custody(message, mark),
            Self::Registers(messages) => MarkedLetter::Registers(messages, mark),
        })
    }

    pub(crate) fn decode_with_mark(bytes: &[u8]) -> Result<(Self, Option<ProgressMark>), WireError> {
        Ok(match wire::decode_open("a peer message", bytes, limit::LETTER_BYTES_MAX)? {
            MarkedLetter::Job(message, mark) => (Self::Job(message), mark),
            MarkedLetter::Vault(message, mark) => (Self::Vault(message), mark),
            MarkedLetter::Custody(message, mark) => (Self::Custody(message), mark),
            MarkedLetter::Registers(messages, mark) => (Self::Registers(messages), mark),
        })
    }
}

/// A database entry about the node itself or its peers. Earlier releases skip these variant numbers.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum NodeEntry {
    /// The run and the batch count of the last process that wrote data or votes.
    #[n(32)]
    Progress(#[n(0)] u64, #[n(1)] u64),
    /// The final batch count of each earlier run, and the start time up to which runs are forgotten.
    #[n(33)]
    EarlierRuns(#[n(0)] Vec<(u64, u64)>, #[n(1)] Wall),
    /// The latest marks that a peer has sent.
    #[n(34)]
    PeerProgress(#[n(0)] NodeId, #[n(1)] Vec<ProgressMark>),
    /// The driver dropped damaged parts of the database.
    #[n(35)]
    Damaged,
    /// Another zone: its name, a gateway, and its number of nodes.
    #[n(36)]
    Zone(#[n(0)] String, #[n(1)] NodeId, #[n(2)] u32),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Entry;
    use crate::register::RegisterBody;
    use orbweave_golden::pinned;

    const MARK: ProgressMark = ProgressMark { run: 1, batch_count: 2, tag: 3 };

    #[test]
    fn a_mark_leaves_a_message_readable_for_earlier_releases() {
        let letter = Letter::Registers(vec![RegisterMessage { round: 7, body: RegisterBody::Accepted }]);
        let bytes = pinned!("letter-with-progress-mark", &letter.clone().encode_with_mark(Some(MARK)));
        assert_eq!(Letter::decode(&bytes).as_ref(), Ok(&letter));
        assert_eq!(Letter::decode_with_mark(&bytes), Ok((letter.clone(), Some(MARK))));
        assert_eq!(Letter::decode_with_mark(&letter.encode()), Ok((letter, None)));
    }

    #[test]
    fn entry_encodings_are_stable_and_earlier_releases_skip_them() {
        for (name, entry) in [
            ("progress", NodeEntry::Progress(1, 2)),
            ("earlier-runs", NodeEntry::EarlierRuns(vec![(1, 2)], Wall(3))),
            ("peer-progress", NodeEntry::PeerProgress(NodeId([4; 32]), vec![MARK])),
            ("damaged", NodeEntry::Damaged),
            ("zone", NodeEntry::Zone("east".to_owned(), NodeId([4; 32]), 5)),
        ] {
            let bytes = pinned!(&format!("node-entry-{name}"), &wire::encode(&entry));
            assert_eq!(wire::decode_open("an entry", &bytes, usize::MAX), Ok(entry));
            assert!(wire::decode_open::<Entry>("an entry", &bytes, usize::MAX).is_err());
        }
    }
}
