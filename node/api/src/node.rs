//! Admin API types for a member of the mesh and its state.

use orbweave_model::{Labels, NodeId, Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The name of the zone that a node belongs to if no zone is configured.
pub const ZONE_DEFAULT: &str = "default";

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum NodeState {
    /// The member was seen recently.
    Alive,
    /// The member missed a probe, but may still refute the suspicion.
    Suspect,
    /// The member is on scheduled links, and is unreachable as planned.
    Dark,
    /// The member is on scheduled links, and was not seen during a planned contact.
    Overdue,
    /// The member was declared down, and its replicas are being replaced.
    Down,
    /// The member left gracefully.
    Left,
}

/// A member, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, from its certificate.
    pub name: String,
    /// The node's membership state.
    pub state: NodeState,
    /// The start of the node's next contact, in milliseconds since the Unix epoch. Present only if the node
    /// is in the `Dark` state and a contact is planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dark_until_ms: Option<u64>,
    /// Whether this member is the node that sent the response.
    #[serde(rename = "self", default)]
    pub this: bool,
    /// The node's zone.
    #[serde(default = "default_zone_name")]
    pub zone: String,
    /// Whether the node is on scheduled links, like a satellite.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// The node's labels.
    pub labels: Labels,
    /// The addresses that the node advertises.
    pub addresses: Vec<SocketAddr>,
    /// The node's total resources.
    pub capacity: Resources,
    /// The node's free resources, as last known to the responding node.
    pub free: Resources,
    /// The measured round-trip time in microseconds, if a link is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_us: Option<u64>,
    /// The node's generation, which increases with each start.
    pub generation: u64,
    /// Whether the node is open, cordoned or drained.
    #[serde(default)]
    pub service: Service,
    /// The generation of the latest record that cordoned, drained or uncordoned the node; 0 if there is none.
    #[serde(default)]
    pub service_generation: u64,
    /// The time of the node's latest cordon record, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub service_since_ms: u64,
    /// Milliseconds since the node was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_heard_ms: Option<u64>,
}

/// A node's scheduling status: whether it is open for new work, cordoned or drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// The node accepts new work.
    #[default]
    Open,
    /// The node accepts no new work.
    Cordoned,
    /// The node accepts no new work, and its existing work moves to other nodes.
    Drained,
}

/// Returns the zone to assume for responses from versions that predate zones.
pub(crate) fn default_zone_name() -> String {
    ZONE_DEFAULT.to_owned()
}
