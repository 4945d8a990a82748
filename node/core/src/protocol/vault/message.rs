//! Messages between the holder of a slot of exclusive work and the voters that store its data.

use crate::exclusive::Change;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;

/// The version of a slot store. It consists of the ballot of the holder's lease, a session number, and the
/// number of writes in that session. The session number increases each time the holder opens the store.
pub type Version = (u64, u64, u64);

/// A snapshot of a slot store. A later snapshot has a higher version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Copy {
    /// The store's version as of the last write in the snapshot.
    #[n(0)]
    pub version: Version,
    /// The keys and values, sorted by key.
    #[n(1)]
    pub entries: Vec<(String, ByteVec)>,
}

/// A set of writes: each key with its new value, or `None` to delete it.
pub type Changes = Vec<(String, Option<ByteVec>)>;

/// A message between the holder of a slot of exclusive work and a voter, about that slot's store.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct VaultMessage {
    /// The workload that the slot belongs to.
    #[n(0)]
    pub workload: WorkloadName,
    /// The number of the slot whose store the message concerns.
    #[n(1)]
    pub slot: u32,
    /// The ballot of the holder's lease on the slot. A voter that lost its state is sent the last one granted.
    #[n(2)]
    pub ballot: u64,
    /// The session number, which increases each time the holder opens the store.
    #[n(3)]
    pub opening: u64,
    /// The request or response that the message carries.
    #[n(4)]
    pub words: Words,
    /// ID of the sender's voter set, if the sender is a voter.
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
    /// Requests that a voter apply these changes. The number is the write's sequence number within the
    /// session.
    #[n(3)]
    Change(#[n(0)] u64, #[n(1)] Changes),
    /// Response to a write: the voter has persisted all writes up to the given sequence number.
    #[n(4)]
    Durable(#[n(0)] u64),
    /// Response to a write: the voter cannot apply it because it is missing earlier writes.
    #[n(5)]
    Behind,
    /// The request is rejected because the voter has since granted the slot's lease to another node, or under
    /// another ballot.
    #[n(6)]
    Fenced,
    /// Requests the final snapshot of the store from an outgoing voter, which has stopped granting leases.
    /// Sent by a member of the next voter set. With a session number, it is sent by a voter that lost its state
    /// to the other voters.
    #[n(7)]
    Inherit,
    /// Response to `Inherit`: the voter's final snapshot.
    #[n(8)]
    Inherited(#[n(0)] Copy),
}
