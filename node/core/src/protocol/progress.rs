//! Progress marks, with which peers reveal that a node's disk went back in time.

use minicbor::{Decode, Encode};

/// How far one process of a node had written to its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct ProgressMark {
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
