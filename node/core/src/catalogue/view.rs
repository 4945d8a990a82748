//! The catalogue's read-only view of the rest of the node.

use orbweave_model::NodeId;
use orbweave_state::store::Store;
use orbweave_trust::Authority;

/// A read-only view of the node's other subsystems, as needed by the catalogue.
pub(crate) struct CatalogueView<'a> {
    /// The store that holds all of this node's records.
    pub record_store: &'a Store,
    pub authority: &'a Authority,
    pub is_multi_zone: bool,
    pub node_names: &'a dyn NodeNames,
}

pub(crate) trait NodeNames {
    /// Returns a node's display name.
    fn name(&self, node: NodeId) -> String;
}
