//! A member of the mesh and its state.

use orbweave_model::{Labels, NodeId, Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The zone of a node that was told none.
pub const ZONE_DEFAULT: &str = "default";

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum NodeState {
    /// Heard of in time.
    Alive,
    /// Missed a probe; it may still refute.
    Suspect,
    /// On scheduled links, and out of reach as planned.
    Dark,
    /// On scheduled links; it was in reach, and was not heard.
    Overdue,
    /// Held for dead; its claims are being replaced.
    Down,
    /// It left in order.
    Left,
}

/// A member, as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    /// The node.
    pub id: NodeId,
    /// Its name, from its certificate.
    pub name: String,
    /// Its state.
    pub state: NodeState,
    /// Of a dark one: when its next contact begins, in milliseconds since the Unix epoch,
    /// if one is near.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dark_until_ms: Option<u64>,
    /// Whether it is the node that answers.
    #[serde(rename = "self", default)]
    pub this: bool,
    /// Its zone.
    #[serde(default = "zone_default")]
    pub zone: String,
    /// Whether it is on scheduled links, as a satellite.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// Its labels.
    pub labels: Labels,
    /// Where it says that it can be reached.
    pub addresses: Vec<SocketAddr>,
    /// What it has.
    pub capacity: Resources,
    /// What of that is free, as far as is known here.
    pub free: Resources,
    /// The measured round trip, where a link is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_us: Option<u64>,
    /// Its generation: one more with each start.
    pub generation: u64,
    /// Whether people took it out of service.
    #[serde(default)]
    pub service: Service,
    /// The generation of what they said last about that; 0 before.
    #[serde(default)]
    pub service_generation: u64,
    /// When they said it, in milliseconds since 1970.
    #[serde(default)]
    pub service_since_ms: u64,
    /// How long ago it was heard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_heard_ms: Option<u64>,
}

/// Whether a node is a place for work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// It is.
    #[default]
    Open,
    /// It takes nothing new.
    Cordoned,
    /// It takes nothing new, and what it holds goes to others.
    Drained,
}

/// Where an answer is of a version before zones, all nodes were in this one.
pub(crate) fn zone_default() -> String {
    ZONE_DEFAULT.to_owned()
}
