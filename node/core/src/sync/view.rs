//! The read-only node state that reconciliation and gossip depend on.

use orbweave_model::NodeId;
use orbweave_state::store::Store;
use orbweave_state::sync::WireVersion;

/// A read-only view of the node's current state.
pub(crate) struct SyncView<'a> {
    /// The record store.
    pub store: &'a Store,
    pub wire_version: WireVersion,
    /// Whether new records are broadcast by gossip.
    pub is_gossip_enabled: bool,
    /// Whether this node is on scheduled links.
    pub is_on_scheduled_links: bool,
    pub peers: &'a dyn PeerLinks,
}

/// Provides information about peers and the links to them.
pub(crate) trait PeerLinks {
    fn is_linked(&self, peer: NodeId) -> bool;
    /// Returns whether `peer` is on scheduled links.
    fn is_on_scheduled_links(&self, peer: NodeId) -> bool;
    /// Returns whether `peer` is in another zone.
    fn is_in_other_zone(&self, peer: NodeId) -> bool;
    /// Returns the linked peers in this zone.
    fn linked_local_peers(&self) -> Vec<NodeId>;
    /// Returns the linked peers in other zones.
    fn linked_remote_peers(&self) -> Vec<NodeId>;
    /// Returns whether this node is responsible for communicating with other zones.
    fn handles_cross_zone_traffic(&self) -> bool;
}
