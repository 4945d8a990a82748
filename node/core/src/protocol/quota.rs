//! Namespace quotas and usage reports.

use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Namespace, Resources, Wall, limit};
use orbweave_scheduler::quota::Bounds;

/// The body of a quota record, which limits the resources of a namespace. It is signed with an admission key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Quota {
    /// Version of the record, incremented with each change.
    #[n(0)]
    pub generation: u64,
    /// Limits on the total resources of the namespace's replicas. A resource without a limit is unrestricted.
    #[n(1)]
    pub bounds: Bounds,
}

impl Quota {
    /// Encodes the quota as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a quota", body, limit::RECORD_BYTES_MAX)
    }
}

/// The quota and resource usage of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamespaceReport {
    /// The namespace that the report describes.
    pub namespace: Namespace,
    /// Generation of the quota, or 0 if the namespace has never had one.
    pub generation: u64,
    /// Time at which the namespace's quota was set.
    pub said: Wall,
    /// Limits on the total resources of the namespace's replicas.
    pub bounds: Bounds,
    /// Resources allocated to the replicas that fit in the quota, whether or not they are running.
    pub used: Resources,
    /// Number of requested replicas that do not fit in the quota.
    pub uncovered: u32,
}
