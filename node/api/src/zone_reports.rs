//! The nodes and replicas of other zones: `GET /v1/zone-reports`.

use crate::fleet::Partial;
use crate::types::{InstanceView, NodeView};
use orbweave_model::uses::workload_at_site;
use orbweave_model::{NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of leaves that are queried because they run a workload. If more run it, none is.
pub const QUERIED_LEAVES_MAX: usize = 16;

/// Explains [`AsideList::missing`](crate::message::AsideList::missing).
#[doc(hidden)]
pub fn describe_unsearched(missing: &[String]) -> String {
    let names = crate::finding::format_names(missing);
    match missing.iter().filter(|name| name.starts_with("zone ")).count() > QUERIED_LEAVES_MAX {
        true => format!(
            "{names} were not searched, and may have further messages: if more than {QUERIED_LEAVES_MAX} leaves run \
             a workload, none is queried, so run this command in each"
        ),
        false => format!("{names} did not respond, and may have further messages"),
    }
}

/// What a node knows of the other zones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ZoneReports {
    /// Present if the responding node is in a leaf, and got no current view from a hub.
    pub partial: Option<Partial>,
    /// The zones, sorted by name.
    pub zones: Vec<ZoneReport>,
}

/// Another zone.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ZoneReport {
    /// Its name.
    pub zone: String,
    /// Whether it is a leaf.
    pub leaf: bool,
    /// Whether it is in reach.
    pub in_reach: bool,
    /// Whether the zone itself has responded. Otherwise this is its replicated status, which has no replicas, and of
    /// each node only the name, state, labels and cordon.
    pub detailed: bool,
    /// The time at which this was true, in milliseconds since the Unix epoch.
    pub as_of_ms: Option<u64>,
    /// Its nodes. Those of a zone that is out of reach are `Down`. Empty if they are unknown.
    pub nodes: Vec<NodeView>,
    /// The release of Orbweave on each.
    pub versions: BTreeMap<NodeId, String>,
    /// Its replicas.
    pub instances: Vec<InstanceView>,
    /// Whether it may have further replicas, because a report has at most 2,000.
    #[serde(default)]
    pub truncated: bool,
    /// The workloads in its replicated status.
    pub workloads: Vec<ReportedWorkload>,
}

/// The replicas of a workload in one zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReportedWorkload {
    /// The name in the manifest.
    pub name: WorkloadName,
    /// The name in this zone, which differs with `perSite`.
    pub workload: WorkloadName,
    /// The number of replicas that run.
    pub running: u32,
    /// The number that should.
    pub wanted: u32,
}

impl ZoneReport {
    /// Returns the status of a workload, by its name in the manifest or in this zone.
    pub fn workload(&self, name: &WorkloadName) -> Option<&ReportedWorkload> {
        self.workloads.iter().find(|reported| reported.name == *name || reported.workload == *name)
    }
}

/// Returns whether `workload` is `name`, or what a manifest of that name with `perSite` has in a zone.
pub fn is_named(workload: &WorkloadName, name: &WorkloadName, zone: &str) -> bool {
    workload == name || *workload == workload_at_site(name, zone)
}

/// The zones that a request for logs, events or activity covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Coverage {
    /// This zone and the hubs.
    #[default]
    Hubs,
    /// Also the leaves that run this workload, unless they are more than [`QUERIED_LEAVES_MAX`].
    LeavesOf(WorkloadName),
    /// Only this zone.
    Site(String),
}
