//! Concurrent changes to a workload: `GET /v1/workloads/{name}/conflicts` and `POST /v1/workloads/{name}/lineage`.

use orbweave_core::durability::ConcurrentVersion;
use orbweave_model::PublicKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One of several versions of a workload whose authors had not seen each other's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VersionView {
    /// The start of the record's digest, which `rollout resolve --keep` takes.
    pub id: String,
    /// The version's generation. Concurrent versions can have the same.
    pub generation: u64,
    /// The time at which the version was signed.
    pub at_ms: u64,
    /// The key that signed it.
    pub key: PublicKey,
    /// The number of nodes that its author's node could reach, if known.
    pub reachable_nodes: Option<u32>,
    /// The body of its record.
    pub body: Vec<u8>,
}

impl From<&ConcurrentVersion> for VersionView {
    fn from(ConcurrentVersion { record, spec, reachable_nodes }: &ConcurrentVersion) -> Self {
        Self {
            id: record.digest().short(),
            generation: spec.generation,
            at_ms: record.hlc().wall.0,
            key: record.id().author,
            reachable_nodes: *reachable_nodes,
            body: record.body().to_vec(),
        }
    }
}

/// The place of a workload's next version in its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LineageResponse {
    /// A CBOR map, whose entries the client adds to the body of the record before it signs it.
    pub lineage: Vec<u8>,
    /// The concurrent versions that the next one replaces, the one in effect first. Usually empty.
    pub conflicts: Vec<VersionView>,
}
