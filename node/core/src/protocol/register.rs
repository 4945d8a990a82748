//! Messages and persistent entries of the stores that a workload's replicas share. Each key is an independent
//! register, which the workload's voters store and which is written by quorum.

use crate::exclusive::{Change, Exclusive};
use crate::object::ObjectChange;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Wall, WorkloadName};
use std::time::Duration;

/// Maximum size of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;
/// Maximum size of a value, in bytes. A value must fit in one message between nodes.
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
/// Default limit on the total size of a store's keys and values, in bytes.
pub const STORE_BYTES: u64 = 64 << 20;
/// Maximum store size that a manifest may specify, in bytes. A starting node reads all its data.
pub const STORE_BYTES_MAX: u64 = 64 << 30;
/// Maximum number of keys in one operation.
pub const KEYS_AT_ONCE_MAX: usize = 1_000;
/// Maximum total size of the values in one response, in bytes.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Maximum number of writing nodes whose last write a register (one key of a shared store) remembers.
pub const WRITERS_MAX: usize = 16;

/// The voters that hold a workload's shared stores.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct StoreVoters {
    /// The current voter set and its successor, if any. The lease duration in this value is not used for
    /// stores.
    #[n(0)]
    pub voters: Exclusive,
    /// The ID of the stores: a time that is no later than their creation. A node that lost its state after
    /// this time may have lost some of the stores' data.
    #[n(1)]
    pub since: Wall,
}

/// An operation on a shared store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreOperation {
    /// Reads the values of the given keys.
    Get(Vec<String>),
    /// Sets or deletes the given keys. Each key is written independently.
    Set(Vec<(String, Option<Vec<u8>>)>),
    /// Adds to the integer under a key. A missing value counts as 0.
    Add(String, i64),
    /// Compare-and-swap: sets a key to the second value if it currently has the first.
    Swap(String, Option<Vec<u8>>, Vec<u8>),
    /// Lists the keys after the given one, in sorted order.
    Keys(Option<String>),
    /// Applies changes to the metadata of objects in a container's index. Each object is changed
    /// independently.
    Change(Vec<(String, ObjectChange)>),
}

/// The result of a [`StoreOperation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreOutcome {
    /// The values, in the order of the requested keys.
    Values(Vec<Option<Vec<u8>>>),
    /// The write is complete and durable.
    Done,
    /// A numeric result. After an addition, it is the new value. After the start of an object upload, it is
    /// the maximum size of the object in bytes.
    Number(i64),
    /// The result of a compare-and-swap: whether the key had the expected value and was set.
    Swapped(bool),
    /// A page of keys and, if there are more, the last key examined, from which to continue.
    Keys(Vec<String>, Option<String>),
}

/// An instance's request to a shared store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreRequest {
    /// The workload that owns the store.
    pub workload: WorkloadName,
    /// The store's name in the manifest.
    pub store: String,
    /// The requested operation.
    pub operation: StoreOperation,
    /// Timeout of the request. A response, possibly an error, is guaranteed within this time.
    pub within: Duration,
}

/// A Paxos ballot, which identifies an attempt to write a register: a time in microseconds and a random
/// tie-breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(array)]
pub struct Ballot(#[n(0)] pub u64, #[n(1)] pub u64);

/// The contents of a register (one key of a shared store): its value, its expiry time and the IDs of recent
/// writes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(array)]
pub struct Content {
    /// The value, or `None` before the first write and after a deletion.
    #[n(0)]
    pub value: Option<ByteVec>,
    /// Total number of write IDs ever added to `marks`. A write that combines operations from several nodes
    /// adds one ID per node.
    #[n(1)]
    pub writes: u64,
    /// The ID of each recent writer's last write, newest last. An ID consists of a writer ID (chosen when the
    /// node starts) and a sequence number. A writer that received no response checks this list to learn
    /// whether its write took effect.
    #[n(2)]
    pub marks: Vec<(u64, u64)>,
    /// Time at which the value expires.
    #[n(3)]
    pub expires: Option<Wall>,
}

/// The address of a register: its workload, voter set, store and key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Place {
    /// The workload that owns the store.
    #[n(0)]
    pub workload: WorkloadName,
    /// ID of the voter set to which the request is addressed.
    #[n(1)]
    pub change: Change,
    /// Name of the store that contains the register.
    #[n(2)]
    pub store: String,
    /// The register's key within the store.
    #[n(3)]
    pub key: String,
}

/// An operation on a single register.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterAct {
    /// Reads the value.
    #[n(0)]
    Get,
    /// Sets the value, or deletes it if `None`.
    #[n(1)]
    Set(#[n(0)] Option<ByteVec>),
    /// Adds to the register's integer value.
    #[n(2)]
    Add(#[n(0)] i64),
    /// Compare-and-swap: writes the second value if the register has the first.
    #[n(3)]
    Swap(#[n(0)] Option<ByteVec>, #[n(1)] ByteVec),
    /// Applies a change to the object metadata that the register holds.
    #[n(4)]
    Change(#[n(0)] ObjectChange),
}

/// The result of a [`RegisterAct`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterPiece {
    /// The value that was read.
    #[n(0)]
    Value(#[n(0)] Option<ByteVec>),
    /// The write succeeded.
    #[n(1)]
    Done,
    /// The value after the addition.
    #[n(2)]
    Number(#[n(0)] i64),
    /// The result of a compare-and-swap: whether the register had the expected value and was written.
    #[n(3)]
    Swapped(#[n(0)] bool),
}

/// Operations on one register that a node forwards to another node to execute.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct ForwardedTask {
    /// The task's write ID: the sender's writer ID and a sequence number. Executing the task records this ID
    /// in the register, so that the sender can determine whether the task took effect.
    #[n(0)]
    pub mark: (u64, u64),
    /// Deadline for executing the task, in microseconds. The task may not be executed under a Paxos ballot
    /// with a later timestamp. After the deadline, the sender may execute the task itself.
    #[n(1)]
    pub until: u64,
    /// The operations, in execution order.
    #[n(2)]
    pub acts: Vec<RegisterAct>,
}

/// A message of the replication protocol for shared stores, tagged with an ID that matches responses to their
/// request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct RegisterMessage {
    /// The round ID, chosen by the requester and repeated in the response.
    #[n(0)]
    pub round: u64,
    /// The request or response that the message carries.
    #[n(1)]
    pub body: RegisterBody,
}

/// A request or response of the register protocol.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterBody {
    /// Requests the contents of a register.
    #[n(0)]
    Read(#[n(0)] Place),
    /// Requests a promise to reject all ballots below the given one.
    #[n(1)]
    Prepare(#[n(0)] Place, #[n(1)] Ballot),
    /// Requests that the voter store the register's contents under the first ballot (the Paxos accept phase).
    /// If a second ballot is given, the voter also promises to reject all ballots below that one.
    #[n(2)]
    Accept(#[n(0)] Place, #[n(1)] Ballot, #[n(2)] Content, #[n(3)] Option<Ballot>),
    /// Notifies the voter that all voters have accepted the deletion with this ballot, so the register can be
    /// removed.
    #[n(3)]
    Forget(#[n(0)] Place, #[n(1)] Ballot),
    /// Requests a page of a store's keys, starting after the key in the given register address.
    #[n(4)]
    List(#[n(0)] Place),
    /// Requests a page of a workload's registers, starting after the given store and key. Sent by a node that
    /// is becoming a voter, or by a voter that lost its state.
    #[n(5)]
    Copy(#[n(0)] WorkloadName, #[n(1)] Option<(String, String)>),
    /// Response to `Read`: the contents and the ballot under which they were accepted.
    #[n(6)]
    Held(#[n(0)] Ballot, #[n(1)] Content),
    /// Response to `Prepare`: the promise, with the last accepted ballot and contents, and the store's size
    /// in bytes.
    #[n(7)]
    Promised(#[n(0)] Ballot, #[n(1)] Content, #[n(2)] u64),
    /// Response to `Accept`: the contents are durable.
    #[n(8)]
    Accepted,
    /// Response to `Prepare` or `Accept`: the request was refused because the given ballot was promised to
    /// another proposer. The ballot is zero if the responding node is not currently voting.
    #[n(9)]
    Refused(#[n(0)] Ballot),
    /// Response to `List`. Contains a page of keys, and a flag that is set if more keys follow. Each key
    /// comes with its ballot and whether it has a value.
    #[n(10)]
    Listed(#[n(0)] Vec<(String, Ballot, bool)>, #[n(1)] bool),
    /// Response to `Copy`: the registers, the highest promised ballot, and whether more registers follow.
    #[n(11)]
    Copied(#[n(0)] Vec<RegisterEntry>, #[n(1)] Ballot, #[n(2)] bool),
    /// Requests that the receiver execute operations on a register on behalf of the sender. The receiver is
    /// the voter that coordinates writes while a store is busy.
    #[n(12)]
    Forward(#[n(0)] Place, #[n(1)] ForwardedTask),
    /// Response to `Forward`: the result of each operation, or no results if the task was not executed. A
    /// node that accepts no forwarded tasks responds with `Refused` instead.
    #[n(13)]
    Answered(#[n(0)] Vec<Result<RegisterPiece, String>>),
}

/// The persistent form of a register.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct RegisterEntry {
    /// The workload that owns the store.
    #[n(0)]
    pub workload: WorkloadName,
    /// Name of the store that contains the register.
    #[n(1)]
    pub store: String,
    /// The register's key within the store.
    #[n(2)]
    pub key: String,
    /// The ballot under which the contents were accepted.
    #[n(3)]
    pub ballot: Ballot,
    /// The register's contents.
    #[n(4)]
    pub content: Content,
}
