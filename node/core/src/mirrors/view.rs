//! What mirrors know of the rest of the node.

use crate::exclusive::{Change, Exclusive};
use crate::replica::Replica;
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::collections::BTreeMap;

pub(crate) struct MirrorsView<'a> {
    /// This node's copies as a voter. Mirrors change only their indexes.
    pub voter_replicas: &'a mut BTreeMap<WorkloadName, Replica>,
    pub homes: &'a dyn HomeLookup,
}

pub(crate) trait HomeLookup {
    /// Returns the ID of the data that a workload uses.
    fn data_id(&self, name: &WorkloadName) -> Option<Wall>;
    /// Returns the voters of a workload's stores, if this node votes among them and the stores serve guests.
    fn own_voter_set(&self, name: &WorkloadName) -> Option<(Change, &Exclusive)>;
    /// Returns when this process started. A voter's new replica refuses the ballots that an earlier one may have promised.
    fn started_at(&self) -> Wall;
}

/// The data that this node mirrors, and the linked nodes that may have it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MirrorPlan {
    pub data_id: Wall,
    /// The mirrors of this zone that rank before this node. They are asked first, so that a zone fetches each change
    /// from the home once.
    pub preferred_mirrors: Vec<NodeId>,
    pub voters: Vec<NodeId>,
    pub reaches_all_voters: bool,
    pub other_mirrors: Vec<NodeId>,
}

impl MirrorPlan {
    pub(super) fn sources(&self) -> impl Iterator<Item = NodeId> {
        self.preferred_mirrors.iter().chain(&self.voters).chain(&self.other_mirrors).copied()
    }
}
