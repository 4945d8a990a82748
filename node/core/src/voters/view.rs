//! The inputs to voter selection.

use crate::common::Quorum;
use crate::durability::VoterChangeRequest;
use crate::durability::roster::{CopyProgress, Roster, RosterStoreUsage, VoterChangeDecision};
use crate::exclusive::{Change, Exclusive};
use crate::leases::VoterStatus;
use crate::node_info::{Life, NodeInfo};
use crate::voting::Votes;
use orbweave_model::{Labels, NodeId, Selector, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The rosters and vote records that nodes have published about one workload's voters.
#[derive(Debug, Default)]
pub(crate) struct PublishedVoterRecords {
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: Vec<(NodeId, Votes)>,
}

/// The voters of one workload, and their known state.
pub(crate) struct VoterGroup<'a> {
    pub workload: &'a WorkloadName,
    pub voters: &'a Exclusive,
    /// The ID of the workload's stores. `None` for exclusive work.
    pub stores_created_at: Option<Wall>,
    /// Whether the workload's data has been deleted.
    pub is_data_deleted: bool,
    pub manifest_requests_cross_zone_voters: bool,
    /// The labels of the nodes on which the workload can run.
    pub requires: &'a Selector,
    /// The zone of a site's workload, whose data belongs nowhere else.
    pub site: Option<&'a str>,
    /// Whether nodes on an older release can determine the current voters. Such nodes do not read rosters, so
    /// they rely on the specification and on the handovers in vote records.
    pub are_voters_known_to_legacy_nodes: bool,
    pub rosters: BTreeMap<NodeId, Arc<Roster>>,
    pub votes: BTreeMap<NodeId, Votes>,
    /// The most recent voter change requested by an operator.
    pub operator_voter_request: Option<VoterChangeRequest>,
    pub own_node_id: NodeId,
    pub own_status: VoterStatus,
    pub nodes: &'a dyn VoterNodeLookup,
}

/// This node's identity, and the state of its copy of a voter group's data.
pub(crate) struct LocalVoterState<'a> {
    pub own_node_info: &'a NodeInfo,
    pub incarnation: Option<Life>,
    pub copy_progress: Option<CopyProgress>,
    pub store_usage: Vec<RosterStoreUsage>,
    pub lost_object_count: u64,
    /// The creation time of the data in use, if the specification states it.
    pub data_id: Option<Wall>,
    pub set_aside_stores: Vec<RosterStoreUsage>,
    pub set_aside_copy_counts: Vec<(Wall, u8)>,
}

pub(crate) trait VoterNodeLookup {
    fn node_status(&self, node: NodeId) -> VoterNodeStatus<'_>;
    /// Returns the nodes that can become voters: members of this zone, and gateways of other zones.
    fn voter_candidates(&self) -> Vec<NodeId>;
    /// Returns whether a zone has enough nodes to hold all three copies of a store.
    fn fits_all_store_copies(&self, zone: &str) -> bool;
    /// Returns each zone whose labels are known, and whether any of its nodes has the required ones.
    fn zones_by_match(&self, requires: &Selector) -> BTreeMap<&str, bool>;
    /// Returns `false` if a node's certificate is known to lack a required trusted label.
    fn has_trusted_labels(&self, node: NodeId, requires: &Selector) -> bool;
    fn node_name(&self, node: NodeId) -> String;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct VoterNodeStatus<'a> {
    pub reachability: Reachability,
    /// Whether the node counts as unreachable only because another voter says so.
    pub is_only_reported_missing: bool,
    /// Whether the node counts as unreachable only because it cannot write to its disk.
    pub is_read_only: bool,
    pub zone: Option<&'a str>,
    /// The node's labels. Known only for nodes in this zone.
    pub labels: Option<&'a Labels>,
    pub free_memory_bytes: Option<u64>,
    /// Whether the node runs an older release that does not support rosters.
    pub runs_older_release: bool,
    pub is_drained: bool,
    /// Whether the node is drained with its data kept in place.
    pub is_drained_keeping_data: bool,
}

impl VoterNodeStatus<'_> {
    pub fn can_serve_reads(&self) -> bool {
        self.reachability == Reachability::Alive
            || (self.reachability == Reachability::Unreachable && self.is_read_only)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reachability {
    Alive,
    Unreachable,
    Revoked,
}

impl VoterGroup<'_> {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.node_status(node).reachability == Reachability::Alive
    }

    /// Returns the ID of the voter set that `node` most recently joined.
    pub(super) fn joined_voter_set(&self, node: NodeId) -> Change {
        // Votes on exclusive work are not replicated to other zones, so fall back to the roster.
        let published = || self.rosters.get(&node).map(|roster| roster.joined_voter_set);
        let voted = self.votes.get(&node).map(|votes| votes.change.unwrap_or_default());
        voted.or_else(published).unwrap_or_default()
    }

    /// Returns whether `node` may lack writes that it acknowledged.
    pub(super) fn has_lost_state(&self, node: NodeId) -> bool {
        if node == self.own_node_id {
            return self.own_status.has_lost_state;
        }
        self.rosters.get(&node).is_some_and(|roster| roster.has_lost_state == Some(true))
    }

    /// Returns whether `node` has joined the current voter set and has its data.
    pub(super) fn has_joined_with_data(&self, node: NodeId) -> bool {
        let has_data = self.rosters.get(&node).is_none_or(|roster| {
            roster.has_data_of_joined_voter_set || roster.joined_voter_set < self.joined_voter_set(node)
        });
        let sees_its_set =
            self.are_voters_known_to_legacy_nodes || !self.nodes.node_status(node).runs_older_release;
        self.joined_voter_set(node) == self.voters.change()
            && has_data
            && sees_its_set
            && !self.has_lost_state(node)
    }

    /// Returns whether a majority of the current voters has joined the current voter set.
    pub(super) fn has_quorum_joined(&self) -> bool {
        let joined = |node: &NodeId| self.joined_voter_set(*node) == self.voters.change();
        Quorum(self.voters.lenders()).has_majority(joined)
    }

    /// Returns whether the last change of voters is complete: a majority of the new voters, including all
    /// live ones, has joined the new set.
    pub(super) fn is_voter_change_complete(&self) -> bool {
        let is_done =
            |node: &NodeId| self.joined_voter_set(*node) == self.voters.change() || !self.is_alive(*node);
        self.has_quorum_joined() && self.voters.lenders().iter().all(is_done)
    }

    /// Returns the previous voters while a change of voters is in progress, and an empty slice otherwise.
    pub(super) fn previous_voters(&self) -> &[NodeId] {
        if self.voters.next.is_none() || self.is_voter_change_complete() { &[] } else { &self.voters.voters }
    }

    /// Returns whether a voter can currently take part in an election.
    pub(super) fn can_vote_in_election(&self, node: NodeId) -> bool {
        let member = self.nodes.node_status(node);
        member.reachability == Reachability::Alive
            && !member.runs_older_release
            && self.has_joined_with_data(node)
    }

    /// Returns the nodes that `voter` proposes as the next voter set, if it has made a proposal and is alive.
    pub(super) fn voter_set_proposed_by(&self, voter: NodeId) -> Option<&[NodeId]> {
        let invitation = self.rosters.get(&voter)?.proposed_voters.as_ref()?;
        (invitation.replaced_voter_set == self.voters.change() && self.is_alive(voter))
            .then_some(&invitation.voters)
    }

    /// Returns whether a current voter, alive or not, proposes `node` for the next voter set.
    pub(super) fn is_proposed_by_any_voter(&self, node: NodeId) -> bool {
        let rosters = self.voters.lenders().iter().filter_map(|voter| self.rosters.get(voter));
        let mut proposals = rosters.filter_map(|roster| roster.proposed_voters.as_ref());
        proposals.any(|next| next.replaced_voter_set == self.voters.change() && next.voters.contains(&node))
    }

    /// Returns the nodes that any current voter proposes for the next voter set.
    pub fn proposed_voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.lenders().iter().filter_map(|voter| self.voter_set_proposed_by(*voter)).flatten().copied()
    }

    /// Returns the nodes that an operator has requested as the successors of the current voters.
    pub(super) fn requested_voters(&self) -> &[NodeId] {
        let request = self.operator_voter_request.as_ref();
        request.filter(|of| of.replaced_voter_set == self.voters.change()).map_or(&[], |of| &of.voters)
    }

    /// Returns whether `node` is a learner: it is invited to the next voter set, but is not yet a voter.
    pub fn is_learner(&self, node: NodeId) -> bool {
        !self.voters.lenders().contains(&node) && self.proposed_voters().any(|invited| invited == node)
    }

    /// Returns whether the voters may have elected `node` without this node's knowledge: a voter proposed it,
    /// and a majority has accepted that proposal, can still accept it, or cannot be reached.
    pub(super) fn may_have_elected(&self, node: NodeId) -> bool {
        let (set, voters) = (self.voters.change(), self.voters.lenders());
        let has_proposed = |voter: &NodeId| {
            let proposal = self.rosters.get(voter).and_then(|roster| roster.proposed_voters.as_ref());
            proposal.is_some_and(|next| next.replaced_voter_set == set && next.voters.contains(&node))
        };
        let election = |voter: &NodeId| {
            self.rosters.get(voter)?.election.as_ref().filter(|e| e.replaced_voter_set == set)
        };
        let accepted_ballot = |voter: &NodeId| {
            let vote = election(voter)?.accepted_proposal.as_ref()?;
            vote.voters.contains(&node).then_some(vote.ballot)
        };
        let newest = voters.iter().filter_map(accepted_ballot).max();
        let may_accept = |voter: &NodeId| {
            accepted_ballot(voter).is_some()
                || newest.is_some_and(|ballot| election(voter).is_none_or(|e| e.promised_ballot <= ballot))
                || !self.is_alive(*voter)
        };
        (newest.is_some() || voters.iter().any(has_proposed)) && Quorum(voters).has_majority(may_accept)
    }

    /// Returns the progress of `node` in copying from the current voters.
    pub(super) fn copy_progress_of(&self, node: NodeId) -> Option<CopyProgress> {
        self.rosters.get(&node)?.copy_progress.filter(|copy| copy.source_voter_set == self.voters.change())
    }

    /// Returns whether a switch to `voters` would be quick. That requires the new voters to have copied the
    /// data, and the remaining live voters to have fetched any missed writes. Remaining voters that are in
    /// `stalled` are ignored.
    pub(super) fn is_ready_to_switch_voters_to(&self, voters: &[NodeId], stalled: &BTreeSet<NodeId>) -> bool {
        let stays = |node: &NodeId| self.voters.lenders().contains(node);
        let is_ready = |node: &NodeId| {
            // A node on an older release starts copying only after the seal.
            let copies_ahead = !self.nodes.node_status(*node).runs_older_release
                && (!stays(node) || (self.stores_created_at.is_some() && self.can_vote_in_election(*node)));
            !copies_ahead || self.copy_progress_of(*node).is_some_and(|copy| copy.is_nearly_complete)
        };
        voters.iter().all(|node| is_ready(node) || (stays(node) && stalled.contains(node)))
            && Quorum(voters).has_majority(|node| self.is_alive(*node) && is_ready(node))
    }

    /// Returns whether this node, which is not a voter, may delete its copy of the group's data.
    pub(super) fn may_delete_data(&self, me: NodeId) -> bool {
        // If its specification is outdated, this node may be a voter without knowing it.
        let is_ahead = self.own_status.joined_voter_set.number() > self.voters.change().number();
        !is_ahead && self.has_quorum_joined() && !self.previous_voters().contains(&me)
    }

    /// Returns whether a current voter's roster contains the newest decision in `history`.
    pub(super) fn any_voter_has_latest_decision(&self, history: &[VoterChangeDecision]) -> bool {
        let has = |voter: &NodeId| {
            let theirs = self.rosters.get(voter).map_or(&[][..], |roster| &roster.voter_change_history);
            history.last().is_some_and(|last| {
                theirs.iter().any(|decision| decision.replaced_voter_set == last.replaced_voter_set)
            })
        };
        self.voters.lenders().iter().any(has)
    }
}
