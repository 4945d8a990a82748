//! Admin API types for zones.

use crate::explanation::NodeRef;
use crate::instance::InstanceView;
use crate::node::NodeView;
pub use crate::node::ZONE_DEFAULT;
use crate::sky::Sky;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A zone, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ZoneView {
    /// The zone's name.
    pub name: String,
    /// Whether this is the responding node's zone.
    #[serde(default)]
    pub own: bool,
    /// The zone's state.
    pub state: ZoneState,
    /// The zone's leaders: one, unless the zone is split.
    pub leaders: Vec<NodeRef>,
    /// All known gateways of the zone.
    pub gateways: Vec<NodeRef>,
    /// Number of live members, as reported by the zone's leader.
    pub members: u32,
    /// Number of replicas assigned to the zone.
    pub replicas: u32,
    /// Number of assigned replicas that are running.
    pub running: u32,
}

/// The nodes and replicas of a zone, as reported by one of its members.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ZoneContent {
    /// The zone's name.
    pub zone: String,
    /// The time of the report, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The zone's nodes.
    pub nodes: Vec<NodeView>,
    /// The replicas that the zone's nodes hold.
    pub instances: Vec<InstanceView>,
    /// The positions, orbits and passes of the zone's nodes.
    pub sky: Sky,
    /// Whether the zone may have more replicas than the report has room for.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl ZoneContent {
    /// Creates a report of a zone's nodes and replicas.
    pub fn new(
        zone: String,
        at_ms: u64,
        nodes: Vec<NodeView>,
        instances: Vec<InstanceView>,
        sky: Sky,
    ) -> Self {
        Self { zone, at_ms, nodes, instances, sky, truncated: false }
    }
}

/// The state of a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum ZoneState {
    /// The zone's gateways are reachable, and follow one leader.
    Alive,
    /// The zone's gateways are reachable, but follow different leaders.
    Split,
    /// None of the zone's gateways is reachable. Other zones take over its replicas.
    Lost,
}
