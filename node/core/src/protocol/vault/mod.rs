//! The slot store, which holds the data of a replica of exclusive work: its operations, and the entries that
//! its voters persist.

pub mod message;

use message::Version;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;

/// Maximum total size of the keys and values in a slot store, in bytes. The whole store must fit in one
/// message between nodes.
pub const VAULT_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of keys in a slot store.
pub const KEYS_MAX: usize = 4_096;
/// Maximum size of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 256;

/// An operation that an instance performs on its slot store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Reads the values of the given keys.
    Get(Vec<String>),
    /// Sets or deletes the given keys.
    Set(Vec<(String, Option<Vec<u8>>)>),
    /// Adds to the integer under a key. A missing value counts as 0.
    Add(String, u64),
    /// Lists all keys.
    Keys,
}

/// The result of an [`Operation`] on a slot store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The values, in the order of the requested keys.
    Values(Vec<Option<Vec<u8>>>),
    /// The write is complete and durable.
    Done,
    /// The value after the addition.
    Number(u64),
    /// All keys, in sorted order.
    Keys(Vec<String>),
}

/// An entry that a voter persists for a slot store.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum VaultEntry {
    /// The current version of a slot store, with the workload and slot number that identify the store.
    #[n(0)]
    Head(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] Version),
    /// One key and its value in a slot store, with the workload and slot number that identify the store.
    #[n(1)]
    Value(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] String, #[n(3)] ByteVec),
}
