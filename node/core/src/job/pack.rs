//! The content of a pack: a blob with the standard input, or the results, of each task in a batch.

#[doc(hidden)]
pub mod files;
pub mod pieces;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};

/// The standard input of each task in a batch, in task order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Inputs {
    /// The standard input of each task.
    #[n(0)]
    pub tasks: Vec<ByteVec>,
}

/// The results of the tasks in a batch, in task order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Outputs {
    /// The result of each task.
    #[n(0)]
    pub tasks: Vec<TaskOutput>,
}

/// The exit status and output of one task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct TaskOutput {
    /// The exit status, 0 for success. `None` if the task did not run to completion.
    #[n(0)]
    pub status: Option<i32>,
    /// The reason why the task did not run to completion.
    #[n(1)]
    pub failure: Option<String>,
    /// The task's standard output.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub stdout: Vec<u8>,
    /// The task's standard error.
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    pub stderr: Vec<u8>,
    /// Number of times that this worker ran the task.
    #[n(4)]
    pub runs: u32,
}

impl TaskOutput {
    /// Returns whether the task exited with status 0.
    pub fn succeeded(&self) -> bool {
        self.status == Some(0)
    }
}

impl Inputs {
    /// Encodes the inputs of a batch as a blob.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes the inputs of a batch from a blob. The blob must already have been verified against its hash.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("the input of a batch", bytes, usize::MAX)
    }
}

impl Outputs {
    /// Encodes the outputs of a batch as a blob.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes the outputs of a batch from a blob. The blob must already have been verified against its hash.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("the output of a batch", bytes, usize::MAX)
    }
}
