//! What registers ask of the rest of the node. They read it, and change nothing of it.

use crate::durability::extension::Standing;
use crate::exclusive::Change;
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::time::Duration;

/// The rest of the node at this moment.
pub(crate) struct View<'a> {
    pub others: &'a dyn Others,
}

/// The voters of a workload's stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Voters {
    /// By which change they came to vote.
    pub change: Change,
    pub nodes: Vec<NodeId>,
}

/// What a manifest says of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    /// Keys and values together.
    pub bytes_max: u64,
    /// How long a value stays.
    pub lifetime: Option<Duration>,
}

/// What is to be looked up.
pub(crate) trait Others {
    /// Who votes on a workload's stores now.
    fn voters(&self, workload: &WorkloadName) -> Option<Voters>;
    /// The change by which this node votes on them, if it does now.
    fn votes_by(&self, workload: &WorkloadName) -> Option<Change>;
    /// Whether a node may read and write shared stores.
    fn may_use(&self, node: NodeId) -> bool;
    /// This node's standing as the source of a copy from a voter set, and whether it has data of that set.
    /// None if it must not be a source for that node.
    fn as_source(&self, workload: &WorkloadName, to: NodeId, base: Change) -> Option<(Standing, bool)>;
    /// Whether a released node may copy all that this one holds.
    fn may_copy(&self, workload: &WorkloadName, node: NodeId) -> bool;
    /// What its manifest says of one. None if it names none of this name.
    fn terms(&self, workload: &WorkloadName, store: &str) -> Option<Terms>;
    /// Whether others keep them in this node's place, and have all of them.
    fn is_replaced(&self, workload: &WorkloadName) -> bool;
    fn since(&self, workload: &WorkloadName) -> Since;
}

/// When the stores of a workload came to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    /// Nothing is known of them: its specification may come again.
    Unknown,
    Deleted,
    Time(Wall),
}
