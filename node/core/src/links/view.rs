//! The read-only view that links have of the rest of the node.

use crate::node_info::NodeInfo;
use orbweave_model::NodeId;
use orbweave_state::membership::MemberState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The current state of the rest of the node, as needed by links.
pub(crate) struct View<'a> {
    /// All nodes in this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    /// Whether this node is on scheduled links.
    pub is_scheduled: bool,
    /// Whether this node has learned its zone's members and is not in self-doubt.
    pub is_membership_reliable: bool,
    /// Whether this node's certificate has expired, so that it may only request a renewal.
    pub may_only_renew: bool,
    pub queries: &'a dyn LinkQueries,
}

/// Queries that links make of membership and other subsystems, computed on demand.
pub(crate) trait LinkQueries {
    fn state(&self, node: NodeId) -> MemberState;
    /// Returns the live members, including this node.
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Returns a node's display name.
    fn name(&self, node: NodeId) -> String;
    /// Returns whether this node is responsible for linking to other zones.
    fn links_across_zones(&self) -> bool;
    /// Returns whether surrogates run some of a node's replicas while it is out of reach.
    fn may_have_surrogates(&self, node: NodeId) -> bool;
}
