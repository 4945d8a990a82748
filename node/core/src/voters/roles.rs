//! This node's role in copying a workload's stores, as receiver or source.

use super::view::Group;
use crate::common::Quorum;
use crate::durability::extension::Standing;
use crate::exclusive::Change;
use crate::replica::plan::{CopyPlan, Goal};
use orbweave_model::NodeId;

impl Group<'_> {
    fn standing_of(&self, node: NodeId) -> Standing {
        let seal = self.votes.get(&node).and_then(|votes| votes.seals.as_ref()?.last());
        Standing { term: self.term_of(node), sealed_for: seal.map(|seal| seal.change) }
    }

    /// Whether this node's replica is that of a voter in its term.
    fn has_own_data(&self, discarded: Option<Change>) -> bool {
        let term = self.tenure.term;
        self.voters.has((term, self.me)) && discarded != Some(term) && !self.tenure.is_lost
    }

    /// Whether a majority of the voters, without this node, can tell it what it has missed.
    fn can_confirm(&self) -> bool {
        Quorum(self.voters.lenders()).is_most(|voter| *voter != self.me && self.can_elect(*voter))
    }

    /// The copy that this node needs. `discarded` is the term whose data it no longer has, and `is_behind`
    /// tells that it may have missed writes.
    pub(super) fn copy_plan(&self, discarded: Option<Change>, is_behind: bool) -> Option<CopyPlan> {
        let (me, tenure, current) = (self.me, self.tenure, self.voters.change());
        // Just after a start it does not know yet whether its disk is complete.
        let since = self.since.filter(|_| !self.is_dropped && (tenure.remembers || tenure.is_lost))?;
        let voters = self.voters.lenders();
        let is_joining = voters.contains(&me) && tenure.term.number() < current.number();
        if is_joining && (tenure.has_copied || self.voters.is_restart()) {
            return None;
        }
        // After a loss of memory it may have voted in the current set already.
        let may_have_voted = !is_joining || voters.iter().any(|v| *v != me && self.term_of(*v) == current);
        let (base, goal) = match &self.voters.next {
            _ if voters.contains(&me) && tenure.is_lost && may_have_voted => {
                ((current, voters), Goal::Repair)
            }
            Some(next) if is_joining => ((next.after, &*self.voters.voters), Goal::Join(current)),
            _ if voters.contains(&me) && tenure.is_current && self.invited().any(|node| node == me) => {
                ((current, voters), Goal::Prepare)
            }
            _ if self.is_learner(me) && discarded == Some(tenure.term) => ((current, voters), Goal::Prepare),
            _ if is_behind && tenure.is_current && self.can_confirm() => ((current, voters), Goal::CatchUp),
            _ => return None,
        };
        let keeps_own = tenure.term == base.0 && self.has_own_data(discarded);
        // A voter that never joined the base set has accepted nothing in it.
        let is_whole = keeps_own || (tenure.term.number() < base.0.number() && !tenure.is_lost);
        let has_sealed = goal != Goal::Repair && self.standing_of(me).sealed_for == Some(current);
        let is_source = |node: &&NodeId| {
            **node != me
                && self.is_alive(**node)
                && (base.1.contains(node) || self.term_of(**node) == current)
        };
        let mut holders: Vec<NodeId> = base.1.iter().chain(voters).filter(is_source).copied().collect();
        holders.sort_unstable();
        holders.dedup();
        let source = |node: &NodeId| {
            if !self.nodes.member(*node).is_released {
                return Some((*node, None));
            }
            // A released node gives its data once, so that has to be its final state.
            let standing = self.standing_of(*node);
            let is_final = standing.term == current || standing.sealed_for == Some(current);
            (!matches!(goal, Goal::Prepare | Goal::CatchUp) && is_final).then_some((*node, Some(standing)))
        };
        Some(CopyPlan {
            since,
            base: (base.0, base.1.to_vec()),
            goal,
            keeps_own,
            counts_itself: matches!(goal, Goal::Join(_)) && base.1.contains(&me) && has_sealed && is_whole,
            is_lost: tenure.is_lost,
            sources: holders.iter().filter_map(source).collect(),
            holders,
        })
    }

    /// This node's standing as a source for a copy from `base`, and whether it has the data of that set.
    pub fn as_source(&self, to: NodeId, base: Change, discarded: Option<Change>) -> Option<(Standing, bool)> {
        if !self.tenure.remembers || !(self.voters.names(&to) || self.is_learner(to)) {
            return None;
        }
        let (term, standing) = (self.tenure.term, self.standing_of(self.me));
        let follows_base =
            self.voters.next.as_ref().is_some_and(|next| next.after == base && next.change == term);
        if term == base || follows_base {
            self.has_own_data(discarded).then_some((standing, true))
        } else {
            // It never joined that set, and after its seal it never will.
            let has_sealed = standing.sealed_for.is_some_and(|next| next.number() > base.number());
            (term.number() < base.number() && has_sealed).then_some((standing, false))
        }
    }

    /// Whether a released node may copy all that this one has: it is a successor, or it has lost its memory.
    pub fn gives_all_to(&self, to: NodeId, discarded: Option<Change>) -> bool {
        let seals = self.votes.get(&self.me).and_then(|votes| votes.seals.as_deref()).unwrap_or_default();
        let follows = seals.iter().any(|seal| seal.voters.contains(&to));
        let votes_too = self.tenure.is_current && self.voters.lenders().contains(&to);
        (follows || votes_too) && self.tenure.remembers && discarded != Some(self.tenure.term)
    }
}
