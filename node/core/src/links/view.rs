//! The read-only view that links have of the rest of the node.

use crate::node_info::NodeInfo;
use orbweave_model::NodeId;
use orbweave_state::membership::MemberState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The current state of the rest of the node, as needed by links.
pub(crate) struct LinksView<'a> {
    /// All nodes in this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    /// Whether this node is on scheduled links, that is, reachable only at predictable times.
    pub is_on_scheduled_links: bool,
    /// Whether this node has learned its zone's members and does not suspect that it is isolated.
    pub is_membership_reliable: bool,
    /// Whether this node's certificate has expired, so that only the nodes of its zone accept it.
    pub is_certificate_expired: bool,
    /// Whether it is not valid yet. The node still dials other zones, because its own clock may be the wrong one.
    pub is_certificate_future_dated: bool,
    pub queries: &'a dyn LinkQueries,
}

/// Queries that links make of membership and other subsystems, computed on demand.
pub(crate) trait LinkQueries {
    fn member_state(&self, node: NodeId) -> MemberState;
    /// Returns the live members, including this node.
    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Returns a node's display name.
    fn display_name(&self, node: NodeId) -> String;
    /// Returns whether this node is responsible for linking to other zones.
    fn must_link_to_other_zones(&self) -> bool;
    /// Returns whether surrogates run some of a node's replicas while it is out of reach.
    fn may_have_surrogates(&self, node: NodeId) -> bool;
}
