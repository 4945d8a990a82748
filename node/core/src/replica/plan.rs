//! The parameters and the result of a copy of a workload's stores.

use super::RegisterKey;
use crate::exclusive::Change;
use crate::protocol::store_copy::CopySourceVoterState;
use crate::register::{Ballot, Content};
use orbweave_model::{NodeId, Wall};
use std::collections::BTreeMap;

/// The plan for copying a workload's stores to this node: the purpose of the copy, and the nodes to copy
/// from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CopyPlan {
    pub stores_created_at: Wall,
    /// The ID and the members of the voter set to copy from.
    pub source_voter_set: (Change, Vec<NodeId>),
    pub goal: CopyGoal,
    /// Whether this node is a voter of the set being copied from, so that its existing replica must be kept.
    pub keeps_local_replica: bool,
    /// Whether this node's own data counts towards the required majority of sources. It does once this node
    /// has stopped accepting writes as a member of the source voter set.
    pub own_replica_counts_toward_majority: bool,
    /// Whether this node may have lost writes that it acknowledged.
    pub has_lost_state: bool,
    /// The nodes to copy from, each with an optional voter status. The status is set only for a node of an
    /// older release, which cannot report it, and only once the status is final.
    pub sources: BTreeMap<NodeId, Option<CopySourceVoterState>>,
    /// The live voters, past and present, which may have the bytes of objects.
    pub object_holders: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyGoal {
    /// Copy ahead of a change of voters, and keep up with the current voters while they are still serving.
    PrepareForVoterChange,
    /// Finish the copy in order to join the given voter set, which succeeds the set being copied from.
    JoinVoterSet(Change),
    /// Restore this node's data after it lost its state, so that it can vote in the same voter set again.
    RestoreLostState,
    /// Fetch the writes that this voter missed, while it keeps voting.
    CatchUp,
}

/// The outcome of copying a workload's stores to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreCopyOutcome {
    /// Only recent writes are left to copy.
    NearlyComplete,
    /// This node may vote in the given voter set.
    ReadyToVote(Change),
    CaughtUp,
}

/// Copied registers that are newer than those in the local replica and not yet merged into it, each with the
/// bitmask of the sources that listed its ballot.
pub(crate) type UnmergedRegisters = BTreeMap<RegisterKey, (Ballot, Content, u16)>;
