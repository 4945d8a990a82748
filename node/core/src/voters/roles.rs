//! Determines this node's role in copying a workload's stores, as receiver or source.

use super::view::VoterGroup;
use crate::exclusive::Change;
use crate::protocol::store_copy::CopySourceVoterState;
use crate::replica::plan::{CopyGoal, CopyPlan};
use orbweave_model::NodeId;

impl VoterGroup<'_> {
    fn voter_status_as_copy_source(&self, node: NodeId) -> CopySourceVoterState {
        let seal = self.votes.get(&node).and_then(|votes| votes.seals.as_ref()?.last());
        CopySourceVoterState {
            joined_voter_set: self.joined_voter_set(node),
            sealed_for_voter_set: seal.map(|seal| seal.change),
        }
    }

    /// Returns whether this node holds the complete data of the voter set that it last joined.
    fn has_complete_local_data(&self, discarded: Option<Change>) -> bool {
        let term = self.own_status.joined_voter_set;
        self.voters.has((term, self.own_node_id))
            && discarded != Some(term)
            && !self.own_status.has_lost_state
    }

    /// Returns the voters that can supply the writes that this node missed. A voter on an older release is the
    /// last resort, because it sends all its data.
    fn catch_up_sources(&self) -> Vec<NodeId> {
        let others = self.voters.lenders().iter().copied().filter(|voter| *voter != self.own_node_id);
        let ready = others.filter(|voter| self.is_alive(*voter) && self.has_joined_with_data(*voter));
        let (older, current): (Vec<_>, Vec<_>) =
            ready.partition(|voter| self.nodes.node_status(*voter).runs_older_release);
        if current.is_empty() { older } else { current }
    }

    /// Returns the plan for the data that this node needs to copy, if any. `discarded` is the voter set whose
    /// data this node has discarded, and `is_behind` indicates that this node may have missed writes.
    pub(super) fn copy_plan(&self, discarded: Option<Change>, is_behind: bool) -> Option<CopyPlan> {
        let (me, tenure, current) = (self.own_node_id, self.own_status, self.voters.change());
        // Just after a start, this node does not yet know whether its disk is complete.
        let since = self
            .stores_created_at
            .filter(|_| !self.is_data_deleted && (tenure.has_intact_state || tenure.has_lost_state))?;
        let voters = self.voters.lenders();
        let is_joining = voters.contains(&me) && tenure.joined_voter_set.number() < current.number();
        if is_joining && (tenure.has_copied_stores || self.voters.has_forced_voters()) {
            return None;
        }
        // After losing its state, this node may already have voted in the current set.
        let may_have_voted =
            !is_joining || voters.iter().any(|v| *v != me && self.joined_voter_set(*v) == current);
        let (base, goal) = match &self.voters.next {
            _ if voters.contains(&me) && tenure.has_lost_state && may_have_voted => {
                ((current, voters), CopyGoal::RestoreLostState)
            }
            Some(next) if is_joining => ((next.after, &*self.voters.voters), CopyGoal::JoinVoterSet(current)),
            _ if voters.contains(&me)
                && tenure.is_active_voter
                && self.proposed_voters().any(|node| node == me) =>
            {
                ((current, voters), CopyGoal::PrepareForVoterChange)
            }
            _ if self.is_learner(me) && discarded == Some(tenure.joined_voter_set) => {
                ((current, voters), CopyGoal::PrepareForVoterChange)
            }
            _ if is_behind && tenure.is_active_voter && !self.catch_up_sources().is_empty() => {
                ((current, voters), CopyGoal::CatchUp)
            }
            _ => return None,
        };
        let keeps_own = tenure.joined_voter_set == base.0 && self.has_complete_local_data(discarded);
        // A voter that never joined the base set has accepted nothing in it.
        let is_complete =
            keeps_own || (tenure.joined_voter_set.number() < base.0.number() && !tenure.has_lost_state);
        let has_sealed = goal != CopyGoal::RestoreLostState
            && self.voter_status_as_copy_source(me).sealed_for_voter_set == Some(current);
        let is_source = |node: &&NodeId| {
            **node != me
                && self.nodes.node_status(**node).can_serve_reads()
                && (base.1.contains(node) || self.joined_voter_set(**node) == current)
        };
        let mut holders: Vec<NodeId> = base.1.iter().chain(voters).filter(is_source).copied().collect();
        holders.sort_unstable();
        holders.dedup();
        let source = |node: &NodeId| {
            if !self.nodes.node_status(*node).runs_older_release {
                return Some((*node, None));
            }
            // A node on an older release sends its data only once, so the data must be final.
            let standing = self.voter_status_as_copy_source(*node);
            let is_final =
                standing.joined_voter_set == current || standing.sealed_for_voter_set == Some(current);
            (goal != CopyGoal::PrepareForVoterChange && is_final).then_some((*node, Some(standing)))
        };
        let sources = if goal == CopyGoal::CatchUp { self.catch_up_sources() } else { holders.clone() };
        Some(CopyPlan {
            stores_created_at: since,
            source_voter_set: (base.0, base.1.to_vec()),
            goal,
            keeps_local_replica: keeps_own,
            own_replica_counts_toward_majority: matches!(goal, CopyGoal::JoinVoterSet(_))
                && base.1.contains(&me)
                && has_sealed
                && is_complete,
            has_lost_state: tenure.has_lost_state,
            sources: sources.iter().filter_map(source).collect(),
            object_holders: holders,
        })
    }

    /// Returns the status with which this node serves the data of voter set `base` to the node `to`: its
    /// voter status, and whether it has that data. Returns `None` if this node must not serve the copy.
    pub fn copy_source_status(
        &self,
        to: NodeId,
        base: Change,
        discarded: Option<Change>,
    ) -> Option<(CopySourceVoterState, bool)> {
        if !self.own_status.has_intact_state || !(self.voters.names(&to) || self.is_learner(to)) {
            return None;
        }
        let (term, standing) =
            (self.own_status.joined_voter_set, self.voter_status_as_copy_source(self.own_node_id));
        let follows_base =
            self.voters.next.as_ref().is_some_and(|next| next.after == base && next.change == term);
        if term == base || follows_base {
            self.has_complete_local_data(discarded).then_some((standing, true))
        } else {
            // This node never joined that set, and having sealed, it never will.
            let has_sealed = standing.sealed_for_voter_set.is_some_and(|next| next.number() > base.number());
            (term.number() < base.number() && has_sealed).then_some((standing, false))
        }
    }

    /// Returns whether `to`, a node that runs an older release, may copy all of this node's data. It may if
    /// it belongs to the next voter set, or is a voter that has lost its state.
    pub fn may_send_full_copy_to(&self, to: NodeId, discarded: Option<Change>) -> bool {
        let seals =
            self.votes.get(&self.own_node_id).and_then(|votes| votes.seals.as_deref()).unwrap_or_default();
        let follows = seals.iter().any(|seal| seal.voters.contains(&to));
        let votes_too = self.own_status.is_active_voter && self.voters.lenders().contains(&to);
        (follows || votes_too)
            && self.own_status.has_intact_state
            && discarded != Some(self.own_status.joined_voter_set)
    }
}
