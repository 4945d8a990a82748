//! Messages between the holder of a slot of exclusive work and the voters that store its data.

use crate::exclusive::Change;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;

/// The version of a slot store: the holder's ballot, the session number (which increases each time the holder
/// opens the store), and the number of writes in that session.
pub type Version = (u64, u64, u64);

/// A snapshot of a slot store. A later snapshot has a higher version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Copy {
    /// Version of the last write.
    #[n(0)]
    pub version: Version,
    /// The keys and values, sorted by key.
    #[n(1)]
    pub entries: Vec<(String, ByteVec)>,
}

/// A set of writes: each key with its new value, or `None` to delete it.
pub type Changes = Vec<(String, Option<ByteVec>)>;

/// A message about the slot store of one slot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct VaultMessage {
    /// The workload.
    #[n(0)]
    pub workload: WorkloadName,
    /// The slot.
    #[n(1)]
    pub slot: u32,
    /// The ballot of the holder's lease on the slot.
    #[n(2)]
    pub ballot: u64,
    /// The session number, which increases each time the holder opens the store.
    #[n(3)]
    pub opening: u64,
    /// The request or response.
    #[n(4)]
    pub words: Words,
    /// In a message from a voter, the change that created its voter set.
    #[n(5)]
    pub change: Option<Change>,
}

/// A request or response of the slot store protocol.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Words {
    /// Requests a voter's snapshot of the store.
    #[n(0)]
    Open,
    /// Response to `Open`: the voter's snapshot.
    #[n(1)]
    Opened(#[n(0)] Copy),
    /// Requests that a voter replace its whole copy with this snapshot.
    #[n(2)]
    Replace(#[n(0)] Copy),
    /// Requests that a voter apply these changes, as the write with the given number.
    #[n(3)]
    Change(#[n(0)] u64, #[n(1)] Changes),
    /// The voter has persisted all writes up to the given number.
    #[n(4)]
    Durable(#[n(0)] u64),
    /// The voter is missing earlier writes.
    #[n(5)]
    Behind,
    /// The voter has since granted the lease to another node, or under another ballot.
    #[n(6)]
    Fenced,
    /// Requests the final snapshot from a voter that has sealed (stopped granting leases). Sent by a member
    /// of the next voter set.
    #[n(7)]
    Inherit,
    /// Response to `Inherit`: the voter's final snapshot.
    #[n(8)]
    Inherited(#[n(0)] Copy),
}
