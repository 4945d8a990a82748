//! A store that the replicas of a workload share. Each of its keys is a register of its own, kept by the
//! workload's voters and written by majorities: what nodes say to one another about it, and write down.

use crate::exclusive::{Change, Exclusive};
use crate::object::ObjectChange;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Wall, WorkloadName};
use std::time::Duration;

/// One key.
pub const KEY_BYTES_MAX: usize = 1_024;
/// One value: it fits a letter.
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
/// Keys and values of one store, unless its manifest says otherwise.
pub const STORE_BYTES: u64 = 64 << 20;
/// The most that a manifest may say: voters have all of it in memory.
pub const STORE_BYTES_MAX: u64 = 1 << 30;
/// Keys of one operation.
pub const KEYS_AT_ONCE_MAX: usize = 1_000;
/// Values of one answer, together.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Writers of which a register remembers the last write.
pub const WRITERS_MAX: usize = 16;

/// Who keeps the stores of a workload that its replicas share.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct StoreVoters {
    /// The voters, and those after them. There is no lease.
    #[n(0)]
    pub voters: Exclusive,
    /// When they were first chosen: a node that lost its memory later may have forgotten what it had of the store.
    #[n(1)]
    pub since: Wall,
}

/// What an instance asks of a shared store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreOperation {
    /// The values of some keys.
    Get(Vec<String>),
    /// Sets some keys, or deletes them: each by itself.
    Set(Vec<(String, Option<Vec<u8>>)>),
    /// Adds to a number, which is 0 where there is none.
    Add(String, i64),
    /// Sets a key if it has this value.
    Swap(String, Option<Vec<u8>>, Vec<u8>),
    /// Keys behind this one, in order.
    Keys(Option<String>),
    /// Of the index of a container: changes these objects, each by itself.
    Change(Vec<(String, ObjectChange)>),
}

/// What came of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreOutcome {
    /// The values, in the order in which they were asked for.
    Values(Vec<Option<Vec<u8>>>),
    /// It is done, durably.
    Done,
    /// The number after the addition. Of an upload that begins: so many bytes it may have.
    Number(i64),
    /// Whether it had the value, and was set.
    Swapped(bool),
    /// Keys, and the last one that was looked at, where there are more.
    Keys(Vec<String>, Option<String>),
}

/// An operation of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreRequest {
    /// Whose store it is.
    pub workload: WorkloadName,
    /// Its name in the manifest.
    pub store: String,
    /// What is asked.
    pub operation: StoreOperation,
    /// The answer comes by then.
    pub within: Duration,
}

/// Numbers an attempt to write a register: a time in microseconds, and a number that was drawn for it alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(array)]
pub struct Ballot(#[n(0)] pub u64, #[n(1)] pub u64);

/// What a register holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(array)]
pub struct Content {
    /// The value; none before the first write, and after a deletion.
    #[n(0)]
    pub value: Option<ByteVec>,
    /// How often it was written, and for how many nodes each time: how many marks were left.
    #[n(1)]
    pub writes: u64,
    /// The last write of each node that wrote lately, the newest last: the node, as it calls itself since it
    /// started, and the mark of that write. Whoever got no answer finds its own.
    #[n(2)]
    pub marks: Vec<(u64, u64)>,
    /// When the value is to be deleted.
    #[n(3)]
    pub expires: Option<Wall>,
}

/// Which register: of whom, by which change its voters vote, in which store, under which key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Place {
    /// The workload.
    #[n(0)]
    pub workload: WorkloadName,
    /// The change by which its voters came to vote.
    #[n(1)]
    pub change: Change,
    /// The store.
    #[n(2)]
    pub store: String,
    /// The key.
    #[n(3)]
    pub key: String,
}

/// What is to be done with one register.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterAct {
    /// Reads it.
    #[n(0)]
    Get,
    /// Writes it, or deletes it.
    #[n(1)]
    Set(#[n(0)] Option<ByteVec>),
    /// Adds to its number.
    #[n(2)]
    Add(#[n(0)] i64),
    /// Writes it if it has the first value.
    #[n(3)]
    Swap(#[n(0)] Option<ByteVec>, #[n(1)] ByteVec),
    /// Changes the object that it is about.
    #[n(4)]
    Change(#[n(0)] ObjectChange),
}

/// What came of it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterPiece {
    /// Its value.
    #[n(0)]
    Value(#[n(0)] Option<ByteVec>),
    /// It is written.
    #[n(1)]
    Done,
    /// The number after the addition.
    #[n(2)]
    Number(#[n(0)] i64),
    /// Whether it had that value, and was written.
    #[n(3)]
    Swapped(#[n(0)] bool),
}

/// What one node does with a register for another one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct ForwardedTask {
    /// By which its owner finds it in the register: the owner, and this task.
    #[n(0)]
    pub mark: (u64, u64),
    /// It is done by no higher ballot than one of this time. From then on the other may do it itself.
    #[n(1)]
    pub until: u64,
    /// What is to be done, one after the other.
    #[n(2)]
    pub acts: Vec<RegisterAct>,
}

/// One message, and the round that it belongs to. Its sender chooses that, and the answer repeats it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct RegisterMessage {
    /// The round.
    #[n(0)]
    pub round: u64,
    /// What is said.
    #[n(1)]
    pub body: RegisterBody,
}

/// What is said of registers.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegisterBody {
    /// What does it hold?
    #[n(0)]
    Read(#[n(0)] Place),
    /// Take part in no lower ballot.
    #[n(1)]
    Prepare(#[n(0)] Place, #[n(1)] Ballot),
    /// Hold this, and after it take part in no ballot below the second one.
    #[n(2)]
    Accept(#[n(0)] Place, #[n(1)] Ballot, #[n(2)] Content, #[n(3)] Option<Ballot>),
    /// All hold the deletion of this ballot: forget the register.
    #[n(3)]
    Forget(#[n(0)] Place, #[n(1)] Ballot),
    /// Which keys come after this place?
    #[n(4)]
    List(#[n(0)] Place),
    /// One of the next voters, or one that lost its memory: what do you hold behind this store and key?
    #[n(5)]
    Copy(#[n(0)] WorkloadName, #[n(1)] Option<(String, String)>),
    /// To `Read`: this, by this ballot.
    #[n(6)]
    Held(#[n(0)] Ballot, #[n(1)] Content),
    /// To `Prepare`: promised. This is held until now, and the store has so many bytes.
    #[n(7)]
    Promised(#[n(0)] Ballot, #[n(1)] Content, #[n(2)] u64),
    /// To `Accept`: it is durable.
    #[n(8)]
    Accepted,
    /// To either: another one has a promise of this ballot. Zero where this node does not vote now.
    #[n(9)]
    Refused(#[n(0)] Ballot),
    /// To `List`: keys with their ballots, and whether they have a value; and whether there are more.
    #[n(10)]
    Listed(#[n(0)] Vec<(String, Ballot, bool)>, #[n(1)] bool),
    /// To `Copy`: registers, the highest ballot that was promised, and whether there are more.
    #[n(11)]
    Copied(#[n(0)] Vec<RegisterEntry>, #[n(1)] Ballot, #[n(2)] bool),
    /// To a voter through which others write too: do this.
    #[n(12)]
    Forward(#[n(0)] Place, #[n(1)] ForwardedTask),
    /// To `Forward`: what came of each act, or nothing if the task was not done. `Refused`: this node does none.
    #[n(13)]
    Answered(#[n(0)] Vec<Result<RegisterPiece, String>>),
}

/// A register, as it is written down.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct RegisterEntry {
    /// The workload.
    #[n(0)]
    pub workload: WorkloadName,
    /// The store.
    #[n(1)]
    pub store: String,
    /// The key.
    #[n(2)]
    pub key: String,
    /// By which ballot it holds that.
    #[n(3)]
    pub ballot: Ballot,
    /// What it holds.
    #[n(4)]
    pub content: Content,
}
