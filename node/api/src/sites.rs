//! Sites, their workloads and mirrors: `GET /v1/sites`, `/v1/site-workloads` and `/v1/mirrors`.

use orbweave_model::{NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A zone that the mesh has, or remembers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteView {
    /// The zone's name.
    pub name: String,
    /// Whether this node is in it.
    pub own: bool,
    /// Whether this node reaches it.
    pub in_reach: bool,
    /// The time of the last contact, to within ten minutes. For a site in reach, the current time.
    pub last_contact_ms: Option<u64>,
    /// The number of its nodes.
    pub nodes: u32,
}

/// The workload or shared store that one site has of a manifest with `perSite`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteWorkloadView {
    /// The zone.
    pub site: String,
    /// Whether this node reaches the site.
    pub in_reach: bool,
    /// The name in the manifest.
    pub template: WorkloadName,
    /// The name in this site.
    pub workload: WorkloadName,
    /// Whether the site has created it yet.
    pub created: bool,
    /// Whether it runs nothing, and only has data.
    pub data_only: bool,
    /// The last version that all of the site's replicas ran.
    pub version: Option<String>,
    /// Whether they have run the current generation.
    pub current: bool,
    /// The desired number of replicas.
    pub replicas: u32,
    /// The number that is known to run.
    pub running: u32,
}

/// One node's mirror of a workload's stores, or of a shared store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MirrorView {
    /// The workload that owns the data.
    pub workload: WorkloadName,
    /// The name of that workload, or `shared:NAME`.
    pub name: String,
    /// The zone of the mirror.
    pub site: String,
    /// The node of the mirror.
    pub node: NodeId,
    /// That node's name.
    pub node_name: String,
    /// The ID of the mirrored data.
    pub data_id: u64,
    /// False if a restore has replaced that data.
    pub current: bool,
    /// Whether that restore is unfinished.
    pub restoring: bool,
    /// The time up to which the mirror is known to have all writes. Absent during its first copy. Other nodes publish
    /// it hourly while they are in sync.
    pub as_of_ms: Option<u64>,
    /// Whether it follows its home.
    pub in_sync: bool,
    /// The number of keys and objects.
    pub keys: u64,
    /// Their size.
    pub bytes: u64,
}

/// All three listings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sites {
    /// The sites.
    pub sites: Vec<SiteView>,
    /// Their workloads.
    pub workloads: Vec<SiteWorkloadView>,
    /// The mirrors.
    pub mirrors: Vec<MirrorView>,
}
