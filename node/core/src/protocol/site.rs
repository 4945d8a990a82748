//! The record in which a node reports on a site's workload, or on its own mirror of a store.

use crate::exclusive::Exclusive;
use minicbor::{Decode, Encode};
use orbweave_model::uses::SiteOf;
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Wall, limit};

/// Maximum length of a release's version.
const VERSION_BYTES_MAX: usize = 256;

/// The body of a `SITE` record, whose key is the workload.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct SiteRecord {
    /// The author's certificate, included because other zones do not have the author's node record.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub certificate: Vec<u8>,
    /// The author's zone.
    #[n(1)]
    pub zone: String,
    /// Several nodes repeat it, so that it outlives the node that wrote it first.
    #[n(2)]
    pub origin: Option<SiteOrigin>,
    /// Set only by nodes of the site. The newest one counts.
    #[n(3)]
    pub status: Option<SiteStatus>,
    #[n(4)]
    pub mirror: Option<MirrorStatus>,
}

/// The creation of a site's workload. It stands for a version of that workload which no operator has signed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct SiteOrigin {
    #[n(0)]
    pub site: SiteOf,
    #[n(1)]
    pub generation: u64,
    #[n(2)]
    pub created_at: Wall,
    /// The first voters, if the workload has data.
    #[n(3)]
    pub voters: Option<Exclusive>,
    #[n(4)]
    pub is_exclusive: bool,
    /// The number of the site's nodes that were reachable at that time.
    #[n(5)]
    pub reachable_nodes: u32,
    /// The ID of the data. It defaults to `created_at`.
    #[n(6)]
    pub data_id: Option<Wall>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct SiteStatus {
    /// Whether the template still applies to the site.
    #[n(0)]
    pub is_active: bool,
    /// The last version of the component that all of the site's replicas ran.
    #[n(1)]
    pub version: Option<String>,
    /// The last generation of the site's workload that all of its replicas ran.
    #[n(2)]
    pub generation: u64,
}

/// The state of one node's mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct MirrorStatus {
    #[n(0)]
    pub data_id: Wall,
    /// The time up to which the mirror has all writes. `None` during the first copy.
    #[n(1)]
    pub as_of: Option<Wall>,
    /// Whether the mirror follows its home. `as_of` is then published only now and then.
    #[n(2)]
    pub is_in_sync: bool,
    #[n(3)]
    pub key_count: u64,
    #[n(4)]
    pub size_bytes: u64,
}

impl SiteRecord {
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let what = "a site record";
        let record: Self = wire::decode_open(what, body, limit::RECORD_BYTES_MAX)?;
        let is_valid = |origin: &SiteOrigin| {
            (1..=limit::NAME_BYTES_MAX).contains(&origin.site.zone.len())
                && (1..=u64::from(u32::MAX)).contains(&origin.generation)
                && origin
                    .voters
                    .as_ref()
                    .map_or(!origin.is_exclusive, |voters| voters.exceeded_limit(0).is_none())
        };
        let version = record.status.as_ref().and_then(|status| status.version.as_ref());
        let is_bounded = record.zone.len() <= limit::NAME_BYTES_MAX
            && version.is_none_or(|version| version.len() <= VERSION_BYTES_MAX)
            && record.origin.iter().all(is_valid);
        if is_bounded {
            Ok(record)
        } else {
            Err(WireError::Malformed { what, why: "it exceeds a limit".to_owned() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;

    #[test]
    fn the_encoding_is_stable_and_limits_are_checked() {
        let origin = SiteOrigin {
            site: SiteOf { template: "till".parse().unwrap(), zone: "ship".to_owned() },
            generation: 1,
            created_at: Wall(2),
            voters: Some(Exclusive { voters: vec![NodeId([3; 32])], lease_ms: 2_000, next: None }),
            is_exclusive: true,
            reachable_nodes: 4,
            data_id: None,
        };
        let mirror = MirrorStatus {
            data_id: Wall(2),
            as_of: Some(Wall(5)),
            is_in_sync: true,
            key_count: 6,
            size_bytes: 7,
        };
        let record = SiteRecord {
            certificate: vec![9],
            zone: "cloud".to_owned(),
            origin: Some(origin.clone()),
            status: Some(SiteStatus { is_active: true, version: Some("1.2".to_owned()), generation: 8 }),
            mirror: Some(mirror),
        };
        let bytes = orbweave_golden::pinned!("site-record", &wire::encode(&record));
        assert_eq!(SiteRecord::decode(&bytes).as_ref(), Ok(&record));
        let without_voters = SiteRecord { origin: Some(SiteOrigin { voters: None, ..origin }), ..record };
        assert!(SiteRecord::decode(&wire::encode(&without_voters)).is_err());
    }
}
