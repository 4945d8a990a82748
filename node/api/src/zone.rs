//! What the admin API says of zones: the node's own, and the others that it knows.

use crate::explanation::NodeRef;
use crate::instance::InstanceView;
use crate::node::NodeView;
pub use crate::node::ZONE_DEFAULT;
use crate::sky::Sky;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A zone, as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ZoneView {
    /// Its name.
    pub name: String,
    /// Whether it is the zone of the node that answers.
    #[serde(default)]
    pub own: bool,
    /// Its state.
    pub state: ZoneState,
    /// Its leading gateways: one, unless it is split.
    pub leaders: Vec<NodeRef>,
    /// All its gateways that are known.
    pub gateways: Vec<NodeRef>,
    /// Its members that are alive, as its leader says.
    pub members: u32,
    /// Replicas that it keeps by its allotments.
    pub replicas: u32,
    /// Of these, the ones that run.
    pub running: u32,
}

/// What is in a zone, as one of its members sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ZoneContent {
    /// The zone.
    pub zone: String,
    /// When it was told, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its nodes.
    pub nodes: Vec<NodeView>,
    /// The replicas that they hold.
    pub instances: Vec<InstanceView>,
    /// Where they are.
    pub sky: Sky,
}

impl ZoneContent {
    /// A zone with these nodes and replicas.
    pub fn new(
        zone: String,
        at_ms: u64,
        nodes: Vec<NodeView>,
        instances: Vec<InstanceView>,
        sky: Sky,
    ) -> Self {
        Self { zone, at_ms, nodes, instances, sky }
    }
}

/// The state of a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum ZoneState {
    /// Its gateways are heard, and follow one leader.
    Alive,
    /// Its gateways are heard, and do not follow one leader.
    Split,
    /// None of its gateways is heard; its replicas are taken over.
    Lost,
}
