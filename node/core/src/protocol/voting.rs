//! Vote records, in which voters persist the leases that they grant for exclusive work.

use crate::exclusive::{Change, Successors};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, Wall, limit};

/// A voter's persistent record of a lease that it granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Vote {
    /// The number of the leased slot.
    #[n(0)]
    pub slot: u32,
    /// The lease's ballot, which increases with each new holder.
    #[n(1)]
    pub ballot: u64,
    /// The node that holds the lease.
    #[n(2)]
    pub holder: NodeId,
}

/// The body of a vote record: all leases that a voter has granted for one workload.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Votes {
    /// The granted leases, by slot.
    #[n(0)]
    pub votes: Vec<Vote>,
    /// ID of the author's voter set, or `None` for the initial set.
    #[n(1)]
    pub change: Option<Change>,
    /// The most recent voter sets to which the author has handed over. For each set, the author has stopped
    /// granting leases as a member of the preceding set (called sealing).
    #[n(2)]
    pub seals: Option<Vec<Successors>>,
}

/// The extra fields of a vote record.
#[derive(Debug, Clone, Copy, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct VoteExtensions {
    /// The ID of the data that the votes are about. The voter sets of two stores of one workload can
    /// have the same IDs.
    #[n(16)]
    pub data_id: Option<Wall>,
    /// The time of the last seal, if the author is sure of it.
    #[n(17)]
    pub sealed_at: Option<Wall>,
}

impl VoteExtensions {
    pub fn of_body(body: &[u8]) -> Self {
        wire::decode_open("a vote record", body, limit::RECORD_BYTES_MAX).unwrap_or_default()
    }
}

impl Votes {
    pub(crate) fn encode_with(&self, extensions: VoteExtensions) -> Vec<u8> {
        wire::concat_cbor_maps(&self.encode(), &wire::encode(&extensions))
    }

    /// Returns whether the author has sealed its voter set, that is, stopped granting leases so that `next`
    /// can take over.
    pub fn has_sealed(&self, next: &Successors) -> bool {
        self.seals.iter().flatten().any(|seal| seal == next)
    }

    /// Returns the lease that the voter granted on `slot`, if any.
    pub(crate) fn for_slot(&self, slot: u32) -> Option<Vote> {
        self.votes.iter().copied().find(|vote| vote.slot == slot)
    }

    /// Encodes the votes as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a vote record", body, limit::RECORD_BYTES_MAX)
    }
}
