//! Decisions about the bytes of objects: where an upload goes, and which objects a new voter needs.

use crate::common::Quorum;
use crate::object::Version;
use orbweave_model::{NodeId, Wall, WorkloadName};

/// The nodes that receive an upload, and the condition under which it is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadQuorum {
    /// A majority of these must store it.
    pub voters: Vec<NodeId>,
    /// Future voters. They receive it too, so that they need not copy it during the switch.
    pub learners: Vec<NodeId>,
}

impl UploadQuorum {
    /// All nodes to send it to.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether these nodes are enough.
    pub fn is_met_by(&self, nodes: &[NodeId]) -> bool {
        Quorum(&self.voters).is_most(|voter| nodes.contains(voter))
    }
}

/// An object that must be on this node's disk before the node may vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectFetch {
    /// Identifies the result.
    pub id: u64,
    /// The owner of the container.
    pub workload: WorkloadName,
    /// The container's name in the manifest.
    pub container: String,
    /// When the workload's stores were created.
    pub since: Wall,
    /// The object's name.
    pub name: String,
    /// The upload, its size and its hash.
    pub version: Version,
    /// The other nodes that should have it.
    pub sources: Vec<NodeId>,
}

/// The result of an [`ObjectFetch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchOutcome {
    /// The bytes are durable on this node. They may have been there before.
    Stored,
    /// They are not. The core retries.
    Failed {
        /// The nodes that responded that they do not have them.
        absent_on: Vec<NodeId>,
    },
}
