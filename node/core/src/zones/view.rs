//! The read-only node state that the zone logic depends on.

use crate::catalogue::Catalogue;
use crate::node_info::NodeInfo;
use orbweave_model::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A read-only view of the node's current state.
pub(crate) struct View<'a> {
    /// This node's description, including the name of its zone.
    pub info: &'a NodeInfo,
    /// All nodes of this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub catalogue: &'a Catalogue,
    /// Whether this node is on scheduled links.
    pub is_scheduled: bool,
    /// Whether this node's view of its zone is complete enough for it to be a gateway.
    pub may_be_gateway: bool,
    pub peers: &'a dyn ZonePeers,
}

/// Provides information about this zone's members and about links to other zones.
pub(crate) trait ZonePeers {
    /// Returns the live members, including this node.
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Returns the generation of a member's current incarnation.
    fn generation_of(&self, node: NodeId) -> Option<u64>;
    /// Returns whether this node is in self-doubt: it has lost contact with most of its zone, and distrusts
    /// its own view.
    fn in_self_doubt(&self) -> bool;
    /// Returns whether this node has a link to a peer in another zone.
    fn has_remote_link(&self) -> bool;
}
