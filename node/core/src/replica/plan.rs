//! The parameters and the result of a copy of a workload's stores.

use super::Key;
use crate::durability::extension::SourceState;
use crate::exclusive::Change;
use crate::register::{Ballot, Content};
use orbweave_model::{NodeId, Wall};
use std::collections::BTreeMap;

/// The goal and the sources of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CopyPlan {
    pub since: Wall,
    /// The voter set to copy from, and its members.
    pub base: (Change, Vec<NodeId>),
    pub goal: CopyGoal,
    /// Whether the local replica belongs to a voter of the base set, and so must be kept.
    pub keeps_local_replica: bool,
    /// Whether this node has sealed the base set, so that its own state counts towards the majority.
    pub counts_itself: bool,
    /// Whether this node may have lost writes that it acknowledged.
    pub has_lost_state: bool,
    /// The nodes to copy from. A legacy node is listed with its voter status, once that is final.
    pub sources: BTreeMap<NodeId, Option<SourceState>>,
    /// The live voters, past and present, which may have the bytes of objects.
    pub holders: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyGoal {
    /// Keep up with the base voter set while it is still serving.
    Prepare,
    /// Join the successor of the base voter set.
    Join(Change),
    /// Vote in the base set again after losing local state.
    Repair,
    /// Fetch the writes that this voter missed, while it keeps voting.
    CatchUp,
}

/// The result of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyResult {
    /// Only recent writes are left to copy.
    Prepared,
    /// This node may vote in the given voter set.
    ReadyToVote(Change),
    CaughtUp,
}

/// Registers that are newer than those in the local replica, each with the bitmask of the sources that listed
/// its ballot.
pub(crate) type Stash = BTreeMap<Key, (Ballot, Content, u16)>;
