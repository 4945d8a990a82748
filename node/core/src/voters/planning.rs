//! Selects the nodes that should be voters.

use super::home::matching_zones;
use super::view::{Reachability, VoterGroup, VoterNodeLookup};
use crate::common::Quorum;
use crate::durability::{TARGET_COPY_COUNT, VoterChangeObstacle, VoterChangeRequest};
use orbweave_model::{Labels, NodeId, Selector, WorkloadName};
use orbweave_scheduler::rank;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Selects the voters for new stores: three, or one if there are fewer than three candidates.
pub(crate) fn choose_initial_voters(
    name: &WorkloadName,
    nodes: &dyn VoterNodeLookup,
    (zone, across_zones, requires): (&str, bool, &Selector),
    candidates: &[NodeId],
) -> Vec<NodeId> {
    let is_here = |node: &&NodeId| nodes.node_status(**node).zone == Some(zone);
    let is_large = candidates.iter().filter(is_here).count() >= TARGET_COPY_COUNT;
    let spreads = across_zones || !has_large_zone(nodes, requires);
    let count = if candidates.len() < TARGET_COPY_COUNT { 1 } else { TARGET_COPY_COUNT };
    let home = (spreads || is_large || count == 1).then_some(zone);
    let choice = VoterSelector {
        workload: name,
        nodes,
        requires,
        spreads_across_zones: spreads,
        home_zone: home,
        required_memory_bytes: 0,
        invited_nodes: BTreeSet::new(),
        is_recently_failed_invitee: &|_| false,
    };
    choice.add_best_candidates(Vec::new(), candidates, count)
}

/// Returns whether all copies of a store fit into one zone in which its workload can run.
fn has_large_zone(nodes: &dyn VoterNodeLookup, requires: &Selector) -> bool {
    let mut zones = matching_zones(nodes, requires);
    if zones.is_empty() {
        zones = matching_zones(nodes, &Selector::default());
    }
    zones.into_iter().any(|zone| nodes.fits_all_store_copies(zone))
}

/// Returns the voters that a group would have with its `strays` replaced by nodes of the `home` zones.
pub(super) fn voters_at_home(
    group: &VoterGroup<'_>,
    strays: &[NodeId],
    home: Option<&BTreeSet<&str>>,
) -> Vec<NodeId> {
    let choice = VoterSelector {
        workload: group.workload,
        nodes: group.nodes,
        requires: group.requires,
        spreads_across_zones: group.manifest_requests_cross_zone_voters,
        home_zone: None,
        required_memory_bytes: 0,
        invited_nodes: BTreeSet::new(),
        is_recently_failed_invitee: &|_| false,
    };
    let staying = group.voters.lenders().iter().copied().filter(|node| !strays.contains(node)).collect();
    choice.add_best_candidates(staying, &group.spare_nodes_in(home), TARGET_COPY_COUNT)
}

/// Returns the voters that a group would have if its most urgent repair happened now, without waiting for the
/// replacement delay of unreachable voters.
pub(crate) fn voters_after_immediate_repair(group: &VoterGroup<'_>) -> Vec<NodeId> {
    let next = plan_repair(group, group.proposed_voters().collect(), |_, _| true, &|_| false).ok().flatten();
    next.unwrap_or_else(|| group.voters.lenders().to_vec())
}

/// Returns the voters that should replace the current ones, or `None` if no change is needed. Among equal
/// candidates, those that are already `invited` are preferred.
pub(super) fn choose_next_voters(
    group: &VoterGroup<'_>,
    invited: BTreeSet<NodeId>,
    is_overdue: impl Fn(NodeId, bool) -> bool,
    is_avoided: impl Fn(NodeId) -> bool,
) -> Result<Option<Vec<NodeId>>, VoterChangeObstacle> {
    if group.is_data_deleted {
        return Ok(None);
    }
    let current = group.voters.lenders();
    let is_same =
        |next: &Vec<NodeId>| next.len() == current.len() && next.iter().all(|n| current.contains(n));
    let is_open = |order: &VoterChangeRequest| {
        order.replaced_voter_set == group.voters.change() && !is_same(&order.voters)
    };
    let wanted = match &group.operator_voter_request {
        Some(order) if is_open(order) && is_operator_voter_request_feasible(group, &order.voters) => {
            Some(order.voters.clone())
        }
        _ => plan_repair(group, invited, is_overdue, &is_avoided)
            .or_else(|obstacle| check_quorum(group).and(Err(obstacle)))?,
    };

    let Some(next) = wanted.filter(|next| !is_same(next)) else { return Ok(None) };
    check_quorum(group).map(|()| Some(next))
}

/// Checks that a quorum of the voters can hold an election.
fn check_quorum(group: &VoterGroup<'_>) -> Result<(), VoterChangeObstacle> {
    let voters = Quorum(group.voters.lenders());
    if !voters.has_majority(|voter| group.is_alive(*voter) && group.has_joined_with_data(*voter)) {
        Err(VoterChangeObstacle::NoQuorum)
    } else if !voters.has_majority(|voter| group.can_vote_in_election(*voter)) {
        Err(VoterChangeObstacle::VotersTooOld)
    } else {
        Ok(())
    }
}

/// Returns whether an operator's request to switch to `voters` can be carried out. A request whose new voters
/// are unavailable is skipped, so that it does not block repairs.
fn is_operator_voter_request_feasible(group: &VoterGroup<'_>, voters: &[NodeId]) -> bool {
    let is_fine = |node: &NodeId| {
        group.voters.lenders().contains(node)
            || (group.is_alive(*node) && !group.nodes.node_status(*node).is_drained)
    };
    voters.iter().all(is_fine) && Quorum(voters).has_majority(|node| group.is_alive(*node))
}

/// Returns the voters that a group would have after its most urgent repair, such as replacing a lost voter,
/// or `None` if no repair is needed.
fn plan_repair(
    group: &VoterGroup<'_>,
    invited: BTreeSet<NodeId>,
    is_overdue: impl Fn(NodeId, bool) -> bool,
    is_avoided: &dyn Fn(NodeId) -> bool,
) -> Result<Option<Vec<NodeId>>, VoterChangeObstacle> {
    let (current, nodes) = (group.voters.lenders(), group.nodes);
    // Restoring a missing copy takes priority over moving an available one.
    let urgency = |node: &NodeId| {
        let member = nodes.node_status(*node);
        let is_leaving = member.reachability == Reachability::Revoked
            || (member.is_drained && !member.is_drained_keeping_data)
            || (member.reachability == Reachability::Unreachable
                && is_overdue(*node, member.is_drained_keeping_data));
        is_leaving.then_some(member.reachability != Reachability::Alive)
    };
    let leaving = current.iter().filter(|node| urgency(node).is_some()).max_by_key(|node| urgency(node));
    let wait_reason =
        current.iter().map(|node| nodes.node_status(*node)).find_map(|member| match member.reachability {
            _ if member.is_drained_keeping_data => Some(VoterChangeObstacle::VoterInMaintenance),
            Reachability::Alive => None,
            _ => Some(VoterChangeObstacle::WaitingForVoter),
        });
    let is_pinned = group.is_pinned();
    let grows = current.len() < TARGET_COPY_COUNT && !is_pinned;
    let zone_of = |node: &NodeId| nodes.node_status(*node).zone;
    let crowded =
        (1..current.len()).rfind(|i| current[..*i].iter().any(|n| zone_of(n) == zone_of(&current[*i])));
    let is_stores = group.stores_created_at.is_some();
    // Voters that span zones stay spread, even if a zone temporarily has three nodes while one is being
    // replaced.
    let spans = current.iter().filter_map(zone_of).collect::<BTreeSet<_>>().len() > 1;
    let spreads = || {
        let needs_more_zones = current.len() == 1 && !has_large_zone(nodes, group.requires);
        is_stores && (group.manifest_requests_cross_zone_voters || spans || needs_more_zones)
    };
    let crowded = crowded.filter(|_| !is_pinned && wait_reason.is_none() && spreads());
    if leaving.is_none() && !grows && crowded.is_none() {
        return wait_reason.map_or(Ok(None), Err);
    }
    let home = current.iter().find_map(zone_of);
    let mut candidates = group.spare_nodes_in(group.permitted_zones().as_ref());
    let bytes =
        group.rosters.values().map(|roster| required_memory_bytes(&roster.store_usage)).max().unwrap_or(0);
    let choice = VoterSelector {
        workload: group.workload,
        nodes,
        requires: group.requires,
        spreads_across_zones: spreads(),
        home_zone: home,
        required_memory_bytes: bytes,
        invited_nodes: invited,
        is_recently_failed_invitee: is_avoided,
    };
    let without = |gone: &NodeId| current.iter().copied().filter(|node| node != gone).collect::<Vec<_>>();
    let staying: Vec<NodeId> = current.iter().copied().filter(|node| urgency(node).is_none()).collect();
    if grows && staying.len() + candidates.len() >= TARGET_COPY_COUNT {
        return Ok(Some(choice.add_best_candidates(staying, &candidates, TARGET_COPY_COUNT)));
    }
    match (leaving, crowded) {
        (Some(gone), _) if !candidates.is_empty() => {
            Ok(Some(choice.add_best_candidates(without(gone), &candidates, current.len())))
        }
        (None, Some(position)) if !grows => {
            candidates
                .retain(|node| !is_avoided(*node) && current.iter().all(|n| zone_of(n) != zone_of(node)));
            let next = choice.add_best_candidates(without(&current[position]), &candidates, current.len());
            Ok((next.len() == current.len()).then_some(next))
        }
        (None, _) => Err(wait_reason.unwrap_or(VoterChangeObstacle::NoSpareNode)),
        _ => Err(VoterChangeObstacle::NoSpareNode),
    }
}

/// Returns the memory in bytes that a voter needs for these stores: twice that of their keys.
fn required_memory_bytes(usage: &[crate::durability::roster::RosterStoreUsage]) -> u64 {
    const BYTES_PER_KEY: u64 = 2 * 360;
    usage.iter().fold(0, |bytes, usage| bytes.saturating_add(usage.key_count.saturating_mul(BYTES_PER_KEY)))
}

/// The criteria for ranking voter candidates.
struct VoterSelector<'a> {
    workload: &'a WorkloadName,
    nodes: &'a dyn VoterNodeLookup,
    /// Nodes with these labels are preferred.
    requires: &'a Selector,
    /// Whether to place voters in different zones rather than in the same zone.
    spreads_across_zones: bool,
    /// The preferred zone of the first voter.
    home_zone: Option<&'a str>,
    /// The memory that a voter needs, in bytes.
    required_memory_bytes: u64,
    /// Nodes that were already invited to become voters, and have started to copy the data.
    invited_nodes: BTreeSet<NodeId>,
    is_recently_failed_invitee: &'a dyn Fn(NodeId) -> bool,
}

impl VoterSelector<'_> {
    /// Adds the best candidates to `voters` until there are `count`.
    fn add_best_candidates(
        &self,
        mut voters: Vec<NodeId>,
        candidates: &[NodeId],
        count: usize,
    ) -> Vec<NodeId> {
        let mut ranked =
            rank::placers(self.workload.as_str(), 0, candidates.iter().copied(), candidates.len());
        let in_zone = |nodes: &[NodeId], zone| {
            nodes.iter().filter(|n| self.nodes.node_status(**n).zone == zone).count()
        };
        while voters.len() < count {
            let cost = |node: &NodeId| {
                let member = self.nodes.node_status(*node);
                let zone_cost = match in_zone(&voters, member.zone) {
                    _ if voters.is_empty() && self.home_zone.is_some() => {
                        usize::from(member.zone != self.home_zone)
                    }
                    _ if voters.is_empty() => {
                        usize::from(in_zone(candidates, member.zone) < TARGET_COPY_COUNT)
                    }
                    together if self.spreads_across_zones => together,
                    together => voters.len() - together,
                };
                let is_invited = self.invited_nodes.contains(node);
                let lacks_memory = !is_invited
                    && member.free_memory_bytes.is_some_and(|free| free < self.required_memory_bytes);
                // Different labels suggest different racks, sites or clouds.
                let others = voters.iter().filter_map(|voter| self.nodes.node_status(*voter).labels);
                let differs = others
                    .map(|other| member.labels.map_or(0, |own| count_differing_labels(own, other)))
                    .min();
                let is_last_choice =
                    ((self.is_recently_failed_invitee)(*node), member.runs_older_release, lacks_memory);
                let lacks_labels = member.labels.is_some_and(|labels| !self.requires.matches(labels));
                (is_last_choice, zone_cost, !is_invited, lacks_labels, Reverse(differs))
            };
            let Some(best) = (0..ranked.len()).min_by_key(|i| cost(&ranked[*i])) else { break };
            voters.push(ranked.remove(best));
        }
        voters
    }
}

/// Returns the number of label keys that both nodes have, but with different values.
fn count_differing_labels(one: &Labels, other: &Labels) -> usize {
    one.iter().filter(|(key, value)| other.get(key).is_some_and(|theirs| theirs != *value)).count()
}
