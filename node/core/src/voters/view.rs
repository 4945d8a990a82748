//! The inputs to voter selection.

use crate::common::Quorum;
use crate::durability::VoterOrder;
use crate::durability::roster::{CopyProgress, Decision, Roster, Usage};
use crate::exclusive::{Change, Exclusive};
use crate::leases::VoterStatus;
use crate::node_info::{Life, NodeInfo};
use crate::voting::Votes;
use orbweave_model::{Labels, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The records that nodes have published about one workload.
#[derive(Debug, Default)]
pub(crate) struct PublishedRecords {
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: Vec<(NodeId, Votes)>,
}

/// The voters of one workload, and their known state.
pub(crate) struct Group<'a> {
    pub name: &'a WorkloadName,
    pub voters: &'a Exclusive,
    /// Creation time of the workload's stores. `None` for exclusive work.
    pub stores_created_at: Option<Wall>,
    /// Whether the workload's data has been deleted.
    pub is_dropped: bool,
    pub across_zones: bool,
    /// Whether nodes on an older release, which do not read rosters, can derive the current voters from the
    /// specification and the seals.
    pub is_known_to_legacy_nodes: bool,
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: BTreeMap<NodeId, Votes>,
    /// The most recent voter change requested by an operator.
    pub order: Option<VoterOrder>,
    pub me: NodeId,
    pub tenure: VoterStatus,
    pub nodes: &'a dyn Nodes,
}

/// The state of this node and of its copy of a group's data.
pub(crate) struct Local<'a> {
    pub info: &'a NodeInfo,
    pub incarnation: Option<Life>,
    pub copy: Option<CopyProgress>,
    pub usage: Vec<Usage>,
    pub lost_objects: u64,
}

pub(crate) trait Nodes {
    fn member(&self, node: NodeId) -> Member<'_>;
    /// Returns the nodes that can become voters: members of this zone, and gateways of other zones.
    fn candidates(&self) -> Vec<NodeId>;
    /// Returns whether any zone has enough nodes for all copies.
    fn has_large_zone(&self) -> bool;
    fn name(&self, node: NodeId) -> String;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub reachability: Reachability,
    pub zone: Option<&'a str>,
    /// The node's labels. Known only for nodes in this zone.
    pub labels: Option<&'a Labels>,
    pub free_memory: Option<u64>,
    /// Whether the node runs an older release that does not support rosters.
    pub is_legacy: bool,
    pub is_drained: bool,
    /// Whether the node is drained with its data kept in place.
    pub keeps_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reachability {
    Alive,
    Unreachable,
    Revoked,
}

impl Group<'_> {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.member(node).reachability == Reachability::Alive
    }

    /// Returns the voter set that `node` joined last.
    pub(super) fn term_of(&self, node: NodeId) -> Change {
        // Votes on exclusive work are not replicated to other zones, so fall back to the roster.
        let published = || self.rosters.get(&node).map(|roster| roster.term);
        let voted = self.votes.get(&node).map(|votes| votes.change.unwrap_or_default());
        voted.or_else(published).unwrap_or_default()
    }

    /// Returns whether `node` has joined the current voter set and has its data.
    pub(super) fn has_joined(&self, node: NodeId) -> bool {
        let has_data =
            self.rosters.get(&node).is_none_or(|roster| roster.has_data || roster.term < self.term_of(node));
        let sees_its_set = self.is_known_to_legacy_nodes || !self.nodes.member(node).is_legacy;
        self.term_of(node) == self.voters.change() && has_data && sees_its_set
    }

    /// Returns whether a majority has joined the current voter set.
    pub(super) fn has_quorum_joined(&self) -> bool {
        let joined = |node: &NodeId| self.term_of(*node) == self.voters.change();
        Quorum(self.voters.lenders()).has_majority(joined)
    }

    /// Returns whether the last change is complete: a majority and all live voters have joined.
    pub(super) fn is_settled(&self) -> bool {
        let is_done = |node: &NodeId| self.term_of(*node) == self.voters.change() || !self.is_alive(*node);
        self.has_quorum_joined() && self.voters.lenders().iter().all(is_done)
    }

    /// Returns the previous voters, or an empty slice once the change is complete.
    pub(super) fn previous_voters(&self) -> &[NodeId] {
        if self.voters.next.is_none() || self.is_settled() { &[] } else { &self.voters.voters }
    }

    /// Returns whether a voter can currently take part in an election.
    pub(super) fn can_elect(&self, node: NodeId) -> bool {
        let member = self.nodes.member(node);
        member.reachability == Reachability::Alive && !member.is_legacy && self.has_joined(node)
    }

    /// Returns the successors that `voter` proposes for the current set, if it is alive.
    pub(super) fn invitation_of(&self, voter: NodeId) -> Option<&[NodeId]> {
        let invitation = self.rosters.get(&voter)?.invitation.as_ref()?;
        (invitation.after == self.voters.change() && self.is_alive(voter)).then_some(&invitation.voters)
    }

    /// Returns the nodes that any voter proposes.
    pub fn invited(&self) -> impl Iterator<Item = NodeId> {
        self.voters.lenders().iter().filter_map(|voter| self.invitation_of(*voter)).flatten().copied()
    }

    /// Returns whether `node` is invited but not yet a voter.
    pub fn is_learner(&self, node: NodeId) -> bool {
        !self.voters.lenders().contains(&node) && self.invited().any(|invited| invited == node)
    }

    /// Returns the progress of `node` in copying from the current voters.
    pub(super) fn progress_of(&self, node: NodeId) -> Option<CopyProgress> {
        self.rosters.get(&node)?.copy.filter(|copy| copy.base == self.voters.change())
    }

    /// Returns whether a switch to `voters` would be quick: the new voters have caught up, and so have the
    /// live remaining voters, which need the writes that they missed. Remaining voters in `stalled` are not
    /// waited for.
    pub(super) fn are_ready(&self, voters: &[NodeId], stalled: &BTreeSet<NodeId>) -> bool {
        let stays = |node: &NodeId| self.voters.lenders().contains(node);
        let is_ready = |node: &NodeId| {
            // A node on an older release starts copying only after the seal.
            let copies_ahead = !self.nodes.member(*node).is_legacy
                && (!stays(node) || (self.stores_created_at.is_some() && self.can_elect(*node)));
            !copies_ahead || self.progress_of(*node).is_some_and(|copy| copy.is_ready)
        };
        voters.iter().all(|node| is_ready(node) || (stays(node) && stalled.contains(node)))
            && Quorum(voters).has_majority(|node| self.is_alive(*node) && is_ready(node))
    }

    /// Returns whether this node, which is not a voter, may delete its data.
    pub(super) fn may_delete_data(&self, me: NodeId) -> bool {
        // If its specification is outdated, this node may be a voter without knowing it.
        let is_ahead = self.tenure.term.number() > self.voters.change().number();
        !is_ahead && self.has_quorum_joined() && !self.previous_voters().contains(&me)
    }

    /// Returns whether a current voter's roster contains the newest decision in `history`.
    pub(super) fn any_voter_has_history(&self, history: &[Decision]) -> bool {
        let has = |voter: &NodeId| {
            let theirs = self.rosters.get(voter).map_or(&[][..], |roster| &roster.history);
            history.last().is_some_and(|last| theirs.iter().any(|decision| decision.after == last.after))
        };
        self.voters.lenders().iter().any(has)
    }
}
