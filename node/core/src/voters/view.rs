//! The inputs to the choice of voters.

use crate::common::Quorum;
use crate::durability::VoterOrder;
use crate::durability::roster::{CopyProgress, Decision, Roster, Usage};
use crate::exclusive::{Change, Exclusive};
use crate::leases::Tenure;
use crate::node_info::{Life, NodeInfo};
use crate::voting::Votes;
use orbweave_model::{Labels, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The records that nodes have published about one workload.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: Vec<(NodeId, Votes)>,
}

/// The voters of one workload, and all that is known about them.
pub(crate) struct Group<'a> {
    pub name: &'a WorkloadName,
    pub voters: &'a Exclusive,
    /// When its stores were created. None for exclusive work.
    pub since: Option<Wall>,
    /// Its data was deleted.
    pub is_dropped: bool,
    pub across_zones: bool,
    /// Released nodes, which read no rosters, find the current voters from the specification and the seals.
    pub is_known_to_released: bool,
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: BTreeMap<NodeId, Votes>,
    /// The newest order of an operator.
    pub order: Option<VoterOrder>,
    pub me: NodeId,
    pub tenure: Tenure,
    pub nodes: &'a dyn Nodes,
}

/// This node, and its copy of a group's data.
pub(crate) struct Local<'a> {
    pub info: &'a NodeInfo,
    pub life: Option<Life>,
    pub copy: Option<CopyProgress>,
    pub usage: Vec<Usage>,
    pub lost_objects: u64,
}

pub(crate) trait Nodes {
    fn member(&self, node: NodeId) -> Member<'_>;
    /// The nodes that can become voters: members of this zone, and gateways of the others.
    fn candidates(&self) -> Vec<NodeId>;
    /// Whether any zone has enough nodes for all copies.
    fn has_large_zone(&self) -> bool;
    fn name(&self, node: NodeId) -> String;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub reach: Reach,
    pub zone: Option<&'a str>,
    /// Known only within the zone.
    pub labels: Option<&'a Labels>,
    pub free_memory: Option<u64>,
    /// Its release has no rosters.
    pub is_released: bool,
    pub is_drained: bool,
    /// It is drained, with its data kept in place.
    pub keeps_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Alive,
    Unreachable,
    Revoked,
}

impl Group<'_> {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.member(node).reach == Reach::Alive
    }

    /// The voter set that a node joined last.
    pub(super) fn term_of(&self, node: NodeId) -> Change {
        // The votes on exclusive work do not leave their zone.
        let published = || self.rosters.get(&node).map(|roster| roster.term);
        let voted = self.votes.get(&node).map(|votes| votes.change.unwrap_or_default());
        voted.or_else(published).unwrap_or_default()
    }

    /// Whether a node has joined the current set, and has its data.
    pub(super) fn has_joined(&self, node: NodeId) -> bool {
        let has_data =
            self.rosters.get(&node).is_none_or(|roster| roster.has_data || roster.term < self.term_of(node));
        let sees_its_set = self.is_known_to_released || !self.nodes.member(node).is_released;
        self.term_of(node) == self.voters.change() && has_data && sees_its_set
    }

    /// Whether a majority has joined the current set.
    pub(super) fn is_followed(&self) -> bool {
        let joined = |node: &NodeId| self.term_of(*node) == self.voters.change();
        Quorum(self.voters.lenders()).is_most(joined)
    }

    /// Whether the last change is over: a majority has joined, and so has every live voter.
    pub(super) fn is_settled(&self) -> bool {
        let is_done = |node: &NodeId| self.term_of(*node) == self.voters.change() || !self.is_alive(*node);
        self.is_followed() && self.voters.lenders().iter().all(is_done)
    }

    /// The previous voters, until the change is over.
    pub(super) fn previous(&self) -> &[NodeId] {
        if self.voters.next.is_none() || self.is_settled() { &[] } else { &self.voters.voters }
    }

    /// Whether a voter can take part in an election now.
    pub(super) fn can_elect(&self, node: NodeId) -> bool {
        let member = self.nodes.member(node);
        member.reach == Reach::Alive && !member.is_released && self.has_joined(node)
    }

    /// The voters that a live voter proposes as successors of the current ones.
    pub(super) fn invitation_of(&self, voter: NodeId) -> Option<&[NodeId]> {
        let invitation = self.rosters.get(&voter)?.invitation.as_ref()?;
        (invitation.after == self.voters.change() && self.is_alive(voter)).then_some(&invitation.voters)
    }

    /// The nodes that any voter proposes.
    pub fn invited(&self) -> impl Iterator<Item = NodeId> {
        self.voters.lenders().iter().filter_map(|voter| self.invitation_of(*voter)).flatten().copied()
    }

    /// Whether a node is invited, and is no voter yet.
    pub fn is_learner(&self, node: NodeId) -> bool {
        !self.voters.lenders().contains(&node) && self.invited().any(|invited| invited == node)
    }

    /// How far a node has copied from the current voters.
    pub(super) fn progress_of(&self, node: NodeId) -> Option<CopyProgress> {
        self.rosters.get(&node)?.copy.filter(|copy| copy.base == self.voters.change())
    }

    /// Whether the switch to these voters would be quick: the new ones have caught up, and so have the live ones
    /// that stay, which need the writes that they missed. One that stays and is `stalled` is not waited for.
    pub(super) fn are_ready(&self, voters: &[NodeId], stalled: &BTreeSet<NodeId>) -> bool {
        let stays = |node: &NodeId| self.voters.lenders().contains(node);
        let is_ready = |node: &NodeId| {
            // A released node starts its copy after the seal.
            let copies_ahead = !self.nodes.member(*node).is_released
                && (!stays(node) || (self.since.is_some() && self.can_elect(*node)));
            !copies_ahead || self.progress_of(*node).is_some_and(|copy| copy.is_ready)
        };
        voters.iter().all(|node| is_ready(node) || (stays(node) && stalled.contains(node)))
            && Quorum(voters).is_most(|node| self.is_alive(*node) && is_ready(node))
    }

    /// Whether a node that is no voter may delete its data.
    pub(super) fn may_delete_data(&self, me: NodeId) -> bool {
        // With an outdated specification, this node may be a voter without seeing it.
        let is_ahead = self.tenure.term.number() > self.voters.change().number();
        !is_ahead && self.is_followed() && !self.previous().contains(&me)
    }

    /// Whether a current voter's roster has the newest of these decisions.
    pub(super) fn others_have(&self, history: &[Decision]) -> bool {
        let has = |voter: &NodeId| {
            let theirs = self.rosters.get(voter).map_or(&[][..], |roster| &roster.history);
            history.last().is_some_and(|last| theirs.iter().any(|decision| decision.after == last.after))
        };
        self.voters.lenders().iter().any(has)
    }
}
