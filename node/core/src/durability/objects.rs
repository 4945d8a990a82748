//! Types for replicating object contents: where an upload goes, and which objects a new voter needs.

use crate::common::Quorum;
use crate::object::Version;
use orbweave_model::{NodeId, Wall, WorkloadName};

/// The nodes that receive an upload, and the condition under which it is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadQuorum {
    /// The current voters. A majority of them must store the upload.
    pub voters: Vec<NodeId>,
    /// The nodes that are about to become voters. They also receive the upload, so that they need not copy it
    /// when the voter set changes.
    pub learners: Vec<NodeId>,
}

impl UploadQuorum {
    /// Returns all nodes that should receive the upload.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Returns whether `nodes` include a majority of the voters.
    pub fn is_met_by(&self, nodes: &[NodeId]) -> bool {
        Quorum(&self.voters).has_majority(|voter| nodes.contains(voter))
    }
}

/// A request to fetch an object that must be on this node's disk before the node may act as a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectFetch {
    /// The ID under which the result is reported.
    pub id: u64,
    /// The workload that owns the container.
    pub workload: WorkloadName,
    /// The container's name in the manifest.
    pub container: String,
    /// The ID of the workload's stores.
    pub stores_created_at: Wall,
    /// The object's name.
    pub name: String,
    /// The object's upload ID, size and hash.
    pub version: Version,
    /// The other nodes that should have the object.
    pub source_nodes: Vec<NodeId>,
}

/// The result of an [`ObjectFetch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchOutcome {
    /// The object's contents are durable on this node, whether newly fetched or already present.
    Stored,
    /// The object's contents were not stored. The node retries the fetch.
    Failed {
        /// The nodes that responded that they do not have the object.
        nodes_without_object: Vec<NodeId>,
    },
}
