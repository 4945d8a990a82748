//! Which nodes are to be the voters.

use super::view::{Group, Nodes, Reach};
use crate::common::Quorum;
use crate::durability::{COPIES, Obstacle, VoterOrder};
use orbweave_model::{Labels, NodeId, WorkloadName};
use orbweave_scheduler::rank;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The voters of new stores: three, or one where fewer nodes can be voters.
pub(crate) fn first_voters(
    name: &WorkloadName,
    nodes: &dyn Nodes,
    (zone, across_zones): (&str, bool),
    candidates: &[NodeId],
) -> Vec<NodeId> {
    let is_here = |node: &&NodeId| nodes.member(**node).zone == Some(zone);
    let is_large = candidates.iter().filter(is_here).count() >= COPIES;
    let spreads = across_zones || !nodes.has_large_zone();
    let count = if candidates.len() < COPIES { 1 } else { COPIES };
    let home = (spreads || is_large || count == 1).then_some(zone);
    let choice =
        Choice { name, nodes, spreads, home, bytes: 0, invited: BTreeSet::new(), is_avoided: &|_| false };
    choice.extended(Vec::new(), candidates, count)
}

/// The voters after the next repair, without any delay for unreachable ones.
pub(crate) fn repaired_now(group: &Group<'_>) -> Vec<NodeId> {
    let next = repaired(group, |_, _| true, &|_| false).ok().flatten();
    next.unwrap_or_else(|| group.voters.lenders().to_vec())
}

/// The voters that should follow the current ones. None if these are fine.
pub(super) fn next_voters(
    group: &Group<'_>,
    is_overdue: impl Fn(NodeId, bool) -> bool,
    is_avoided: impl Fn(NodeId) -> bool,
) -> Result<Option<Vec<NodeId>>, Obstacle> {
    if group.is_dropped {
        return Ok(None);
    }
    let current = group.voters.lenders();
    let is_same =
        |next: &Vec<NodeId>| next.len() == current.len() && next.iter().all(|n| current.contains(n));
    let is_open = |order: &VoterOrder| order.after == group.voters.change() && !is_same(&order.voters);
    let wanted = match &group.order {
        Some(order) if is_open(order) && is_feasible(group, &order.voters) => Some(order.voters.clone()),
        _ => repaired(group, is_overdue, &is_avoided).or_else(|obstacle| quorum(group).and(Err(obstacle)))?,
    };

    let Some(next) = wanted.filter(|next| !is_same(next)) else { return Ok(None) };
    quorum(group).map(|()| Some(next))
}

/// Whether the voters can hold an election.
fn quorum(group: &Group<'_>) -> Result<(), Obstacle> {
    let voters = Quorum(group.voters.lenders());
    if !voters.is_most(|voter| group.is_alive(*voter) && group.has_joined(*voter)) {
        Err(Obstacle::NoQuorum)
    } else if !voters.is_most(|voter| group.can_elect(*voter)) {
        Err(Obstacle::VotersTooOld)
    } else {
        Ok(())
    }
}

/// An order whose new voters are gone must not block repairs.
fn is_feasible(group: &Group<'_>, voters: &[NodeId]) -> bool {
    let is_fine = |node: &NodeId| {
        group.voters.lenders().contains(node)
            || (group.is_alive(*node) && !group.nodes.member(*node).is_drained)
    };
    voters.iter().all(is_fine) && Quorum(voters).is_most(|node| group.is_alive(*node))
}

/// The voters after the most urgent repair.
fn repaired(
    group: &Group<'_>,
    is_overdue: impl Fn(NodeId, bool) -> bool,
    is_avoided: &dyn Fn(NodeId) -> bool,
) -> Result<Option<Vec<NodeId>>, Obstacle> {
    let (current, nodes) = (group.voters.lenders(), group.nodes);
    // A missing copy comes before one that is only to move.
    let urgency = |node: &NodeId| {
        let member = nodes.member(*node);
        let is_leaving = member.reach == Reach::Revoked
            || (member.is_drained && !member.keeps_data)
            || (member.reach == Reach::Unreachable && is_overdue(*node, member.keeps_data));
        is_leaving.then_some(member.reach != Reach::Alive)
    };
    let leaving = current.iter().filter(|node| urgency(node).is_some()).max_by_key(|node| urgency(node));
    let waits = current.iter().map(|node| nodes.member(*node)).find_map(|member| match member.reach {
        _ if member.keeps_data => Some(Obstacle::Maintenance),
        Reach::Alive => None,
        _ => Some(Obstacle::WaitingForVoter),
    });
    // An operator chose exactly these.
    let is_pinned = group
        .order
        .as_ref()
        .zip(group.voters.next.as_ref())
        .is_some_and(|(order, next)| order.after == next.after && order.voters == next.voters);
    let grows = current.len() < COPIES && !is_pinned;
    let zone_of = |node: &NodeId| nodes.member(*node).zone;
    let crowded =
        (1..current.len()).rfind(|i| current[..*i].iter().any(|n| zone_of(n) == zone_of(&current[*i])));
    let is_stores = group.since.is_some();
    // Voters that span zones keep doing so, although a zone has three nodes while one is being replaced.
    let spans = current.iter().filter_map(zone_of).collect::<BTreeSet<_>>().len() > 1;
    let spreads = || is_stores && (group.across_zones || spans || !nodes.has_large_zone());
    let crowded = crowded.filter(|_| !is_pinned && waits.is_none() && spreads());
    if leaving.is_none() && !grows && crowded.is_none() {
        return waits.map_or(Ok(None), Err);
    }
    let home = current.iter().find_map(zone_of);
    let mut candidates = nodes.candidates();
    candidates.retain(|node| !current.contains(node) && (is_stores || zone_of(node) == home));
    let bytes = group.rosters.values().map(|roster| memory_of(&roster.usage)).max().unwrap_or(0);
    let invited = group.invited().collect();
    let choice = Choice { name: group.name, nodes, spreads: spreads(), home, bytes, invited, is_avoided };
    let without = |gone: &NodeId| current.iter().copied().filter(|node| node != gone).collect::<Vec<_>>();
    let staying: Vec<NodeId> = current.iter().copied().filter(|node| urgency(node).is_none()).collect();
    if grows && staying.len() + candidates.len() >= COPIES {
        return Ok(Some(choice.extended(staying, &candidates, COPIES)));
    }
    match (leaving, crowded) {
        (Some(gone), _) if !candidates.is_empty() => {
            Ok(Some(choice.extended(without(gone), &candidates, current.len())))
        }
        (None, Some(position)) if !grows => {
            candidates
                .retain(|node| !is_avoided(*node) && current.iter().all(|n| zone_of(n) != zone_of(node)));
            let next = choice.extended(without(&current[position]), &candidates, current.len());
            Ok((next.len() == current.len()).then_some(next))
        }
        (None, _) => Err(waits.unwrap_or(Obstacle::NoSpareNode)),
        _ => Err(Obstacle::NoSpareNode),
    }
}

/// Key-value stores are in memory. Objects are not.
fn memory_of(usage: &[crate::durability::roster::Usage]) -> u64 {
    let stores = usage.iter().filter(|usage| crate::object::container_of(&usage.store).is_none());
    stores.fold(0, |bytes, usage| bytes.saturating_add(usage.bytes))
}

/// The preferences among candidates.
struct Choice<'a> {
    name: &'a WorkloadName,
    nodes: &'a dyn Nodes,
    /// Voters are to be in different zones. Otherwise they are to be in one.
    spreads: bool,
    /// The preferred zone of the first voter.
    home: Option<&'a str>,
    /// The memory that a voter needs.
    bytes: u64,
    /// Nodes that have started to copy.
    invited: BTreeSet<NodeId>,
    is_avoided: &'a dyn Fn(NodeId) -> bool,
}

impl Choice<'_> {
    /// Adds the best candidates to some voters, up to a count.
    fn extended(&self, mut voters: Vec<NodeId>, candidates: &[NodeId], count: usize) -> Vec<NodeId> {
        let mut ranked = rank::placers(self.name.as_str(), 0, candidates.iter().copied(), candidates.len());
        let in_zone =
            |nodes: &[NodeId], zone| nodes.iter().filter(|n| self.nodes.member(**n).zone == zone).count();
        while voters.len() < count {
            let cost = |node: &NodeId| {
                let member = self.nodes.member(*node);
                let zone_cost = match in_zone(&voters, member.zone) {
                    _ if voters.is_empty() && self.home.is_some() => usize::from(member.zone != self.home),
                    _ if voters.is_empty() => usize::from(in_zone(candidates, member.zone) < COPIES),
                    together if self.spreads => together,
                    together => voters.len() - together,
                };
                let is_invited = self.invited.contains(node);
                let lacks_memory = !is_invited && member.free_memory.is_some_and(|free| free < self.bytes);
                // Different labels suggest different racks, sites or clouds.
                let others = voters.iter().filter_map(|voter| self.nodes.member(*voter).labels);
                let differs =
                    others.map(|other| member.labels.map_or(0, |own| differences(own, other))).min();
                let is_last_choice = ((self.is_avoided)(*node), member.is_released, lacks_memory);
                (is_last_choice, zone_cost, !is_invited, Reverse(differs))
            };
            let Some(best) = (0..ranked.len()).min_by_key(|i| cost(&ranked[*i])) else { break };
            voters.push(ranked.remove(best));
        }
        voters
    }
}

/// The number of labels that two nodes both have, with different values.
fn differences(one: &Labels, other: &Labels) -> usize {
    one.iter().filter(|(key, value)| other.get(key).is_some_and(|theirs| theirs != *value)).count()
}
