//! Namespace quotas and usage reports.

use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Namespace, Resources, Wall, limit};
use orbweave_scheduler::quota::{Bounds, DataBounds};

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

    /// Encodes the quota as a record body, with limits that earlier releases ignore.
    #[doc(hidden)]
    pub fn encode_with(&self, data_bounds: &DataBounds) -> Vec<u8> {
        concat_cbor_maps(&self.encode(), &wire::encode(data_bounds))
    }

    /// Decodes the further limits of a record body. Malformed ones count as absent.
    pub(crate) fn decode_data_bounds(body: &[u8]) -> DataBounds {
        wire::decode_open("a quota", body, limit::RECORD_BYTES_MAX).unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_on_data_keep_their_encoding_and_leave_the_quota_readable() {
        let quota = Quota { generation: 3, bounds: Bounds { instances: Some(2), ..Bounds::default() } };
        assert_eq!(quota.encode_with(&DataBounds::default()), quota.encode());
        let limits = DataBounds { storage_bytes: Some(1 << 30), message_bytes: Some(1 << 20), jobs: Some(5) };
        let body = orbweave_golden::pinned!("quota-data-bounds", &quota.encode_with(&limits));
        assert_eq!((Quota::decode(&body).unwrap(), Quota::decode_data_bounds(&body)), (quota, limits));
    }
}
