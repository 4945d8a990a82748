//! Determines this node's role in copying a workload's stores, as receiver or source.

use super::view::Group;
use crate::common::Quorum;
use crate::durability::extension::SourceState;
use crate::exclusive::Change;
use crate::replica::plan::{CopyGoal, CopyPlan};
use orbweave_model::NodeId;

impl Group<'_> {
    fn standing_of(&self, node: NodeId) -> SourceState {
        let seal = self.votes.get(&node).and_then(|votes| votes.seals.as_ref()?.last());
        SourceState { term: self.term_of(node), sealed_for: seal.map(|seal| seal.change) }
    }

    /// Returns whether this node holds a voter's complete data for its term.
    fn has_own_data(&self, discarded: Option<Change>) -> bool {
        let term = self.tenure.term;
        self.voters.has((term, self.me)) && discarded != Some(term) && !self.tenure.has_lost_state
    }

    /// Returns whether a majority of the voters, excluding this node, is available to supply the writes that
    /// it missed.
    fn can_catch_up(&self) -> bool {
        Quorum(self.voters.lenders()).has_majority(|voter| *voter != self.me && self.can_elect(*voter))
    }

    /// Returns the plan for the data that this node needs to copy, if any. `discarded` is the term whose data
    /// it has discarded, and `is_behind` indicates that it may have missed writes.
    pub(super) fn copy_plan(&self, discarded: Option<Change>, is_behind: bool) -> Option<CopyPlan> {
        let (me, tenure, current) = (self.me, self.tenure, self.voters.change());
        // Just after a start, this node does not yet know whether its disk is complete.
        let since = self
            .stores_created_at
            .filter(|_| !self.is_dropped && (tenure.has_intact_state || tenure.has_lost_state))?;
        let voters = self.voters.lenders();
        let is_joining = voters.contains(&me) && tenure.term.number() < current.number();
        if is_joining && (tenure.has_copied || self.voters.is_restart()) {
            return None;
        }
        // After losing its state, this node may already have voted in the current set.
        let may_have_voted = !is_joining || voters.iter().any(|v| *v != me && self.term_of(*v) == current);
        let (base, goal) = match &self.voters.next {
            _ if voters.contains(&me) && tenure.has_lost_state && may_have_voted => {
                ((current, voters), CopyGoal::Repair)
            }
            Some(next) if is_joining => ((next.after, &*self.voters.voters), CopyGoal::Join(current)),
            _ if voters.contains(&me) && tenure.is_current && self.invited().any(|node| node == me) => {
                ((current, voters), CopyGoal::Prepare)
            }
            _ if self.is_learner(me) && discarded == Some(tenure.term) => {
                ((current, voters), CopyGoal::Prepare)
            }
            _ if is_behind && tenure.is_current && self.can_catch_up() => {
                ((current, voters), CopyGoal::CatchUp)
            }
            _ => return None,
        };
        let keeps_own = tenure.term == base.0 && self.has_own_data(discarded);
        // A voter that never joined the base set has accepted nothing in it.
        let is_complete = keeps_own || (tenure.term.number() < base.0.number() && !tenure.has_lost_state);
        let has_sealed = goal != CopyGoal::Repair && self.standing_of(me).sealed_for == Some(current);
        let is_source = |node: &&NodeId| {
            **node != me
                && self.is_alive(**node)
                && (base.1.contains(node) || self.term_of(**node) == current)
        };
        let mut holders: Vec<NodeId> = base.1.iter().chain(voters).filter(is_source).copied().collect();
        holders.sort_unstable();
        holders.dedup();
        let source = |node: &NodeId| {
            if !self.nodes.member(*node).is_legacy {
                return Some((*node, None));
            }
            // A node on an older release sends its data only once, so the data must be final.
            let standing = self.standing_of(*node);
            let is_final = standing.term == current || standing.sealed_for == Some(current);
            (!matches!(goal, CopyGoal::Prepare | CopyGoal::CatchUp) && is_final)
                .then_some((*node, Some(standing)))
        };
        Some(CopyPlan {
            since,
            base: (base.0, base.1.to_vec()),
            goal,
            keeps_local_replica: keeps_own,
            counts_itself: matches!(goal, CopyGoal::Join(_))
                && base.1.contains(&me)
                && has_sealed
                && is_complete,
            has_lost_state: tenure.has_lost_state,
            sources: holders.iter().filter_map(source).collect(),
            holders,
        })
    }

    /// Returns this node's standing as a source for a copy from `base`, and whether it has the data of that
    /// voter set.
    pub fn as_source(
        &self,
        to: NodeId,
        base: Change,
        discarded: Option<Change>,
    ) -> Option<(SourceState, bool)> {
        if !self.tenure.has_intact_state || !(self.voters.names(&to) || self.is_learner(to)) {
            return None;
        }
        let (term, standing) = (self.tenure.term, self.standing_of(self.me));
        let follows_base =
            self.voters.next.as_ref().is_some_and(|next| next.after == base && next.change == term);
        if term == base || follows_base {
            self.has_own_data(discarded).then_some((standing, true))
        } else {
            // This node never joined that set, and having sealed, it never will.
            let has_sealed = standing.sealed_for.is_some_and(|next| next.number() > base.number());
            (term.number() < base.number() && has_sealed).then_some((standing, false))
        }
    }

    /// Returns whether `to`, a node on an older release, may copy all of this node's data: it must be a
    /// successor, or a voter that has lost its state.
    pub fn may_send_full_copy_to(&self, to: NodeId, discarded: Option<Change>) -> bool {
        let seals = self.votes.get(&self.me).and_then(|votes| votes.seals.as_deref()).unwrap_or_default();
        let follows = seals.iter().any(|seal| seal.voters.contains(&to));
        let votes_too = self.tenure.is_current && self.voters.lenders().contains(&to);
        (follows || votes_too) && self.tenure.has_intact_state && discarded != Some(self.tenure.term)
    }
}
