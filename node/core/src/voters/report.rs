//! Reports the state of a voter group, and the risks of stopping one of its nodes.

use super::Voters;
use super::view::{Group, Reachability};
use crate::common::Quorum;
use crate::durability::roster::Usage;
use crate::durability::{
    COPIES, ChangeReport, GroupKind, GroupReport, Health, Obstacle, Risk, RiskKind, StoreUsage, VoterReport,
    VoterState,
};
use orbweave_model::{Mono, Namespace, NodeId};

impl Group<'_> {
    /// Builds the report for one voter. `is_decided` is whether the switch to the node's voter set has been
    /// decided.
    fn voter_report(&self, node: NodeId, is_decided: bool) -> VoterReport {
        let member = self.nodes.member(node);
        let copy = self.rosters.get(&node).and_then(|roster| roster.copy);
        let is_voter = self.voters.lenders().contains(&node);
        // A voter that is in both sets keeps its data during the switch.
        let stays =
            is_decided && self.voters.next.as_ref().is_some_and(|next| next.after == self.term_of(node));
        let stays = stays
            && self.previous_voters().contains(&node)
            && self.rosters.get(&node).is_none_or(|r| r.has_data);
        let is_lost = node == self.me && self.tenure.has_lost_state;
        let state = match member.reachability {
            Reachability::Revoked => VoterState::Revoked,
            Reachability::Unreachable => VoterState::Unreachable,
            Reachability::Alive if is_voter && !is_lost && (self.has_joined(node) || stays) => {
                VoterState::Ready
            }
            Reachability::Alive => VoterState::Copying(copy.map_or(0, |copy| copy.percent.min(100))),
        };
        VoterReport {
            node,
            name: self.nodes.name(node),
            zone: member.zone.map(str::to_owned),
            state,
            is_drained: member.is_drained,
            is_too_old: member.is_legacy,
        }
    }

    /// Returns the store sizes published by the voter with the most data.
    pub fn published_usage(&self) -> Vec<Usage> {
        let rosters = self.voters.all().into_iter().filter_map(|node| Some((node, self.rosters.get(&node)?)));
        let bytes = |usage: &[Usage]| usage.iter().fold(0_u64, |sum, usage| sum.saturating_add(usage.bytes));
        let best =
            rosters.max_by_key(|(node, roster)| (self.is_alive(*node), roster.term, bytes(&roster.usage)));
        best.map(|(_, roster)| roster.usage.clone()).unwrap_or_default()
    }

    /// Returns whether a decided switch is in progress and can finish: its sources and a majority of its
    /// voters are alive.
    fn is_switching(&self) -> bool {
        let (voters, is_alive) = (self.voters.lenders(), |node: &NodeId| self.is_alive(*node));
        let has_source = Quorum(&self.voters.voters).has_majority(is_alive)
            || voters.iter().any(|voter| is_alive(voter) && self.has_joined(*voter));
        !self.has_quorum_joined() && Quorum(voters).has_majority(is_alive) && has_source
    }
}

impl Voters {
    /// Returns the voter change in progress, or the obstacle that prevents one.
    fn change_report(&self, now: Mono, group: &Group<'_>) -> Result<Option<ChangeReport>, Obstacle> {
        let voters = group.voters.lenders();
        let report = |from: &[NodeId], to: &[NodeId], is_decided| {
            let to = to.iter().map(|node| group.voter_report(*node, is_decided)).collect();
            ChangeReport { from: from.to_vec(), to, is_decided }
        };
        if !group.has_quorum_joined() && !group.is_switching() {
            return Err(Obstacle::NoQuorum);
        }
        if !group.previous_voters().is_empty() {
            return Ok(Some(report(group.previous_voters(), voters, true)));
        }
        let planned = self.plan(now, group);
        let invited = voters.iter().find_map(|voter| group.invitation_of(*voter));
        let is_ordered = group.order.as_ref().is_some_and(|order| order.after == group.voters.change());
        let next = match (planned, invited) {
            (Err(Obstacle::NoQuorum), _) => return Err(Obstacle::NoQuorum),
            (Ok(Some(ordered)), _) if is_ordered => Some(ordered),
            (_, Some(invited)) => Some(invited.to_vec()),
            (planned, None) => planned?,
        };
        Ok(next.map(|next| report(voters, &next, false)))
    }

    pub fn report(
        &self,
        now: Mono,
        group: &Group<'_>,
        (namespace, is_deleted): (Namespace, bool),
        stores: Vec<StoreUsage>,
    ) -> GroupReport {
        let nodes = group.voters.lenders();
        let voters: Vec<VoterReport> = nodes.iter().map(|node| group.voter_report(*node, true)).collect();
        let copies = voters.iter().filter(|voter| voter.state == VoterState::Ready).count();
        let health = match copies {
            _ if copies < Quorum(nodes).size() && !group.is_switching() => Health::Unavailable,
            _ if copies < nodes.len() => Health::Degraded,
            ..COPIES => Health::Unreplicated,
            _ => Health::Healthy,
        };
        let change = self.change_report(now, group);
        let obstacle = change.as_ref().err().copied();
        let lost = nodes.iter().filter_map(|node| group.rosters.get(node)).map(|roster| roster.lost_objects);
        GroupReport {
            workload: group.name.clone(),
            namespace,
            kind: if group.stores_created_at.is_some() { GroupKind::Stores } else { GroupKind::Exclusive },
            is_deleted,
            set: group.voters.change(),
            voters,
            copies,
            wanted: nodes.len().max(COPIES),
            health,
            change: change.ok().flatten(),
            obstacle: if health == Health::Unavailable { Some(Obstacle::NoQuorum) } else { obstacle },
            stores,
            lost_objects: lost.max().unwrap_or(0),
        }
    }

    /// Returns the risk to a group of stopping `node` now.
    pub fn risk(&self, now: Mono, group: &Group<'_>, node: NodeId) -> Option<Risk> {
        let voters = group.voters.lenders();
        let risk = |kind, obstacle| Some(Risk { workload: group.name.clone(), kind, obstacle });
        let change = self.change_report(now, group);
        if !voters.contains(&node) {
            // While cut off from the voters, this node cannot know whether they have elected `node`.
            let (own, other) = (group.nodes.member(group.me), group.nodes.member(node));
            let is_state_known = other.reachability == Reachability::Revoked
                || (group.is_alive(node) && other.zone == own.zone);
            if change == Err(Obstacle::NoQuorum)
                && !is_state_known
                && !group.previous_voters().contains(&node)
            {
                return risk(RiskKind::Unknown, Some(Obstacle::NoQuorum));
            }
            // An invited node may be elected at any moment, until the voters have seen that it is drained.
            let is_needed = group.previous_voters().contains(&node) || group.is_learner(node);
            return risk(RiskKind::Moving, change.err()).filter(|_| is_needed);
        }
        let others = || voters.iter().copied().filter(|voter| *voter != node && group.is_alive(*voter));
        let ready = others().filter(|voter| group.has_joined(*voter)).count();
        // Waiting helps while another voter is copying.
        let obstacle = change
            .as_ref()
            .err()
            .copied()
            .filter(|_| others().count() == ready || !group.has_quorum_joined());
        let member = group.nodes.member(node);
        match change {
            _ if ready == 0 => risk(RiskKind::OnlyCopy, obstacle),
            _ if ready < Quorum(voters).size() => risk(RiskKind::Quorum, obstacle),
            Ok(Some(_)) => risk(RiskKind::Moving, None),
            Err(obstacle) if member.is_drained => risk(RiskKind::Moving, Some(obstacle)),
            _ => None,
        }
    }
}
