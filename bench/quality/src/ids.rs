//! Maps between node indices and the node IDs that the placement algorithm uses.

use orbweave_model::NodeId;
use orbweave_scheduler::rank;

/// The IDs of all nodes in a fleet, sorted.
pub struct Ids(Vec<NodeId>);

impl Ids {
    pub fn new(nodes: usize) -> Self {
        let id = |node: usize| NodeId(*blake3::hash(&node.to_le_bytes()).as_bytes());
        let mut ids: Vec<NodeId> = (0..nodes).map(id).collect();
        ids.sort_unstable();
        Self(ids)
    }

    pub fn of(&self, node: usize) -> NodeId {
        self.0[node]
    }

    pub fn index(&self, id: NodeId) -> usize {
        self.0.binary_search(&id).expect("a node of this fleet")
    }

    /// Returns the index of a slot's first placer, which places the slot unless it is down.
    pub fn placer(&self, workload: &str, slot: u32) -> usize {
        self.index(rank::placers(workload, slot, self.0.iter().copied(), 1)[0])
    }
}
