//! The messages with which a node copies a workload's stores from a voter.

use crate::exclusive::Change;
use crate::register::{Ballot, RegisterEntry};
use minicbor::{Decode, Encode};
use orbweave_model::Wall;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum CopyMessage {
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
pub struct KeyListingPage {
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
    /// The ID of the source's stores. Earlier releases send none.
    #[n(8)]
    pub data_id: Option<Wall>,
}

/// The persisted voter state of the node from which stores are being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct CopySourceVoterState {
    /// The voter set that the source joined last.
    #[n(0)]
    pub joined_voter_set: Change,
    /// The latest successor voter set for which the source node has sealed its copy. A sealed copy accepts no
    /// writes under earlier voter sets.
    #[n(1)]
    pub sealed_for_voter_set: Option<Change>,
}
