//! Blob transfers across contacts, and the reports that drivers pass to a node.

use orbweave_model::{Hash, InstanceId, NodeId};
use std::time::Duration;

/// A request to the driver: fetch the first missing bytes of a blob from one peer. The driver must report the
/// end of every transfer with [`Input::TransferEnded`](crate::interface::Input::TransferEnded).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// Hash of the blob.
    pub hash: Hash,
    /// Size of the whole blob.
    pub size: u64,
    /// The peer, which may itself have only the beginning of the blob.
    pub from: NodeId,
    /// Maximum number of bytes to fetch. With 0, the driver only reports how much of the blob is stored.
    pub bytes_max: u64,
}

/// The result of a [`Transfer`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransferOutcome {
    /// Number of verified bytes that the transfer added.
    pub received_bytes: u64,
    /// Number of bytes of the blob that are still missing. 0 means that the blob is complete and durable.
    pub missing_bytes: u64,
    /// The reason why the transfer ended early.
    pub error: Option<String>,
}

/// The requests that an instance has handled since its previous report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServingReport {
    /// The instance.
    pub instance: InstanceId,
    /// Number of requests that succeeded.
    pub successes: u32,
    /// Number of requests that failed because of the guest.
    pub failures: u32,
    /// The error of one of the failures.
    pub error: String,
    /// Number of requests that were refused, or timed out, because of overload.
    pub shed: u32,
    /// The sum of the times for which requests were waiting or running.
    pub busy_time: Duration,
}
