//! Reports the state of a voter group, and the risks of stopping one of its nodes.

use super::VoterManager;
use super::planning::voters_at_home;
use super::view::{Reachability, VoterGroup};
use crate::common::Quorum;
use crate::durability::roster::RosterStoreUsage;
use crate::durability::{
    NodeStopRisk, NodeStopRiskKind, StoreUsage, TARGET_COPY_COUNT, VoterChangeObstacle, VoterChangeReport,
    VoterGroupHealth, VoterGroupKind, VoterGroupReport, VoterHome, VoterProblem, VoterReport, VoterState,
};
use orbweave_model::{Mono, Namespace, NodeId, Selector, TRUSTED_LABEL_PREFIX};

impl VoterGroup<'_> {
    /// Builds the report for one voter. `is_decided` specifies whether the switch to the voter set that
    /// contains the node has been decided.
    fn voter_report(&self, node: NodeId, is_decided: bool) -> VoterReport {
        let member = self.nodes.node_status(node);
        let copy = self.rosters.get(&node).and_then(|roster| roster.copy_progress);
        let is_voter = self.voters.lenders().contains(&node);
        // A voter that is in both sets keeps its data during the switch.
        let stays = is_decided
            && self.voters.next.as_ref().is_some_and(|next| next.after == self.joined_voter_set(node));
        let stays = stays
            && self.previous_voters().contains(&node)
            && self.rosters.get(&node).is_none_or(|r| r.has_data_of_joined_voter_set);
        let is_lost = self.has_lost_state(node);
        let state = match member.reachability {
            Reachability::Revoked => VoterState::Revoked,
            Reachability::Unreachable => VoterState::Unreachable,
            Reachability::Alive if is_voter && !is_lost && (self.has_joined_with_data(node) || stays) => {
                VoterState::Ready
            }
            Reachability::Alive => VoterState::Copying(copy.map_or(0, |copy| copy.percent.min(100))),
        };
        VoterReport {
            node,
            name: self.nodes.node_name(node),
            zone: member.zone.map(str::to_owned),
            state,
            problem: match state {
                VoterState::Unreachable if member.is_read_only => Some(VoterProblem::CannotWrite),
                VoterState::Copying(_) if is_lost && is_voter => Some(VoterProblem::LostState),
                _ => None,
            },
            is_drained: member.is_drained,
            runs_outdated_release: member.runs_older_release,
        }
    }

    fn home_report(&self) -> VoterHome {
        let (stray_voters, home) = self.stray_voters();
        let voters_at_home = match stray_voters.is_empty() {
            true => Vec::new(),
            false => voters_at_home(self, &stray_voters, home.as_ref()),
        };
        let has_choice =
            self.stores_created_at.is_some() && self.nodes.zones_by_match(&Selector::default()).len() > 1;
        let zones = self.permitted_zones().filter(|_| has_choice).into_iter().flatten();
        let trusted_labels =
            self.requires.conditions().filter(|label| label.contains(TRUSTED_LABEL_PREFIX)).collect();
        VoterHome { zones: zones.map(str::to_owned).collect(), trusted_labels, stray_voters, voters_at_home }
    }

    /// Returns the store sizes published by the voter with the most data.
    pub fn published_usage(&self) -> Vec<RosterStoreUsage> {
        let rosters = self.voters.all().into_iter().filter_map(|node| Some((node, self.rosters.get(&node)?)));
        let bytes = |usage: &[RosterStoreUsage]| {
            usage.iter().fold(0_u64, |sum, usage| sum.saturating_add(usage.size_bytes))
        };
        let best = rosters.max_by_key(|(node, roster)| {
            (self.is_alive(*node), roster.joined_voter_set, bytes(&roster.store_usage))
        });
        best.map(|(_, roster)| roster.store_usage.clone()).unwrap_or_default()
    }

    /// Returns whether `node` may have become a voter without this node's knowledge, given the voters that
    /// confirm that it has not. An election needs a majority, so it includes a voter of any other majority.
    pub fn may_include_unknown_voter(&self, node: NodeId, confirms: impl Fn(NodeId) -> bool) -> bool {
        let (voters, member) = (self.voters.lenders(), self.nodes.node_status(node));
        // The voters of exclusive work stay in one zone.
        let is_elsewhere = |voter: &NodeId| {
            self.nodes.node_status(*voter).zone.zip(member.zone).is_some_and(|(home, zone)| home != zone)
        };
        let is_eligible = member.reachability != Reachability::Revoked
            && (self.stores_created_at.is_some() || !voters.iter().any(is_elsewhere));
        is_eligible
            && !self.is_data_deleted
            && !voters.contains(&node)
            && !Quorum(voters).has_majority(|voter| confirms(*voter))
    }

    /// Returns whether a decided change of voters is in progress and can finish, meaning that the nodes to
    /// copy from and a majority of the new voters are alive. A voter that restores lost state does not count,
    /// because it needs a majority of the others itself.
    fn can_voter_change_finish(&self) -> bool {
        let (voters, is_alive) = (self.voters.lenders(), |node: &NodeId| self.is_alive(*node));
        let has_source = Quorum(&self.voters.voters)
            .has_majority(|node| is_alive(node) && !self.has_lost_state(*node))
            || voters.iter().any(|voter| is_alive(voter) && self.has_joined_with_data(*voter));
        // A voter that merely joins copies from the previous set.
        let is_restoring = |node| self.copy_progress_of(node).is_some() && !self.has_joined_with_data(node);
        let must_restore_slots = |node| self.stores_created_at.is_none() && self.has_lost_state(node);
        let can_join = |node: &NodeId| is_alive(node) && !is_restoring(*node) && !must_restore_slots(*node);
        !self.has_quorum_joined() && Quorum(voters).has_majority(can_join) && has_source
    }
}

impl VoterManager {
    /// Returns the voter change in progress, or the obstacle that prevents one.
    fn voter_change_report(
        &self,
        now: Mono,
        group: &VoterGroup<'_>,
    ) -> Result<Option<VoterChangeReport>, VoterChangeObstacle> {
        let voters = group.voters.lenders();
        let report = |from: &[NodeId], to: &[NodeId], is_decided| {
            let to = to.iter().map(|node| group.voter_report(*node, is_decided)).collect();
            VoterChangeReport { previous_voters: from.to_vec(), new_voters: to, is_decided }
        };
        if !group.has_quorum_joined() && !group.can_voter_change_finish() {
            return Err(VoterChangeObstacle::NoQuorum);
        }
        if !group.previous_voters().is_empty() {
            return Ok(Some(report(group.previous_voters(), voters, true)));
        }
        let planned = self.plan_next_voters(now, group);
        let invited = voters.iter().find_map(|voter| group.voter_set_proposed_by(*voter));
        let is_ordered = group
            .operator_voter_request
            .as_ref()
            .is_some_and(|order| order.replaced_voter_set == group.voters.change());
        let next = match (planned, invited) {
            (Err(VoterChangeObstacle::NoQuorum), _) => return Err(VoterChangeObstacle::NoQuorum),
            (Ok(Some(ordered)), _) if is_ordered => Some(ordered),
            (_, Some(invited)) => Some(invited.to_vec()),
            (planned, None) => planned?,
        };
        Ok(next.map(|next| report(voters, &next, false)))
    }

    pub fn group_report(
        &self,
        now: Mono,
        group: &VoterGroup<'_>,
        (namespace, is_deleted): (Namespace, bool),
        stores: Vec<StoreUsage>,
    ) -> VoterGroupReport {
        let nodes = group.voters.lenders();
        let voters: Vec<VoterReport> = nodes.iter().map(|node| group.voter_report(*node, true)).collect();
        let copies = voters.iter().filter(|voter| voter.state == VoterState::Ready).count();
        let health = match copies {
            _ if copies < Quorum(nodes).majority_size() && !group.can_voter_change_finish() => {
                VoterGroupHealth::Unavailable
            }
            _ if copies < nodes.len() => VoterGroupHealth::Degraded,
            ..TARGET_COPY_COUNT => VoterGroupHealth::Unreplicated,
            _ => VoterGroupHealth::Healthy,
        };
        let change = self.voter_change_report(now, group);
        let obstacle = change.as_ref().err().copied();
        let lost =
            nodes.iter().filter_map(|node| group.rosters.get(node)).map(|roster| roster.lost_object_count);
        VoterGroupReport {
            workload: group.workload.clone(),
            namespace,
            kind: if group.stores_created_at.is_some() {
                VoterGroupKind::Stores
            } else {
                VoterGroupKind::ExclusiveWork
            },
            is_deleted,
            voter_set_id: group.voters.change(),
            voters,
            available_copies: copies,
            target_copies: nodes.len().max(TARGET_COPY_COUNT),
            health,
            voter_change: change.ok().flatten(),
            obstacle: if health == VoterGroupHealth::Unavailable {
                Some(VoterChangeObstacle::NoQuorum)
            } else {
                obstacle
            },
            home: group.home_report(),
            stores,
            lost_object_count: lost.max().unwrap_or(0),
            can_delete_data: group.stores_created_at.is_some()
                || nodes.iter().all(|node| match group.rosters.get(node) {
                    Some(roster) => roster.data_id.is_some(),
                    None => !group.nodes.node_status(*node).runs_older_release,
                }),
        }
    }

    /// Returns the risk to a group of stopping `node` now.
    pub fn risk_of_stopping(&self, now: Mono, group: &VoterGroup<'_>, node: NodeId) -> Option<NodeStopRisk> {
        let voters = group.voters.lenders();
        let risk = |kind, obstacle| Some(NodeStopRisk { workload: group.workload.clone(), kind, obstacle });
        let change = self.voter_change_report(now, group);
        if !voters.contains(&node) {
            // While cut off from the voters, this node cannot know whether they have elected `node`.
            let (own, other) = (group.nodes.node_status(group.own_node_id), group.nodes.node_status(node));
            let is_revoked = other.reachability == Reachability::Revoked;
            let may_be_voter = !is_revoked && group.may_have_elected(node);
            let is_state_known =
                is_revoked || (group.is_alive(node) && other.zone == own.zone && !may_be_voter);
            if change == Err(VoterChangeObstacle::NoQuorum)
                && !is_state_known
                && !group.previous_voters().contains(&node)
            {
                return risk(NodeStopRiskKind::Unknown, Some(VoterChangeObstacle::NoQuorum));
            }
            // An invited node may be elected at any moment, until the voters have seen that it is drained.
            let is_needed = group.previous_voters().contains(&node) || group.is_learner(node) || may_be_voter;
            let obstacle = change.err().filter(|_| !may_be_voter);
            return risk(NodeStopRiskKind::CopyBeingMoved, obstacle).filter(|_| is_needed);
        }
        let others = || voters.iter().copied().filter(|voter| *voter != node && group.is_alive(*voter));
        let ready = others().filter(|voter| group.has_joined_with_data(*voter)).count();
        // Waiting helps while another voter is copying.
        let obstacle = change
            .as_ref()
            .err()
            .copied()
            .filter(|_| others().count() == ready || !group.has_quorum_joined());
        let member = group.nodes.node_status(node);
        match change {
            _ if ready == 0 => risk(NodeStopRiskKind::OnlyCopy, obstacle),
            _ if ready < Quorum(voters).majority_size() => risk(NodeStopRiskKind::QuorumLost, obstacle),
            Ok(Some(_)) => risk(NodeStopRiskKind::CopyBeingMoved, None),
            Err(obstacle) if member.is_drained => risk(NodeStopRiskKind::CopyBeingMoved, Some(obstacle)),
            _ => None,
        }
    }
}
