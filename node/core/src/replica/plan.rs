//! The terms of a copy.

use super::Key;
use crate::durability::extension::Standing;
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
    pub goal: Goal,
    /// The local replica is that of a voter of the base set.
    pub keeps_own: bool,
    /// This node has sealed the base set, and its own state counts towards the majority.
    pub counts_itself: bool,
    /// This node may have acknowledged writes that it has forgotten.
    pub is_lost: bool,
    /// The nodes to copy from. A released node comes with its standing, once that is final.
    pub sources: BTreeMap<NodeId, Option<Standing>>,
    /// The live voters, past and present, which may have the bytes of objects.
    pub holders: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Keep up with the base set, which still serves.
    Prepare,
    /// Join its successor.
    Join(Change),
    /// Vote in the base set again after a loss of memory.
    Repair,
    /// Get the writes that this voter missed, while it votes.
    CatchUp,
}

/// The result of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Copied {
    /// Only recent writes are left to copy.
    Prepared,
    /// This node may vote in this set.
    For(Change),
    CaughtUp,
}

/// Newer registers than those of the local replica, each with the sources that listed its ballot, as bits.
pub(crate) type Stash = BTreeMap<Key, (Ballot, Content, u16)>;
