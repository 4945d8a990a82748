//! Selects the nodes that coordinate a job.

use crate::job::unreachable_coordinators;
use orbweave_api::types::{NodeState, NodeView, Service};
use orbweave_core::job::ticket::STEWARDS_MAX;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::rank;
use std::collections::{BTreeMap, BTreeSet};

/// Returns whether a node may be a job coordinator.
fn can_coordinate(node: &NodeView) -> bool {
    let is_gone = matches!(node.state, NodeState::Left | NodeState::Dark | NodeState::Overdue);
    !is_gone && node.service == Service::Open && !node.scheduled
}

/// Selects a job's coordinators.
///
/// For a job with an explicit name, `this` is `None` and the nodes are ranked by the name alone, so that
/// concurrent submissions on other nodes select the same coordinators. Otherwise the local node, `this`,
/// comes first and is the first to act. The simulator does not test this selection.
pub(super) fn select_coordinators(
    name: &WorkloadName,
    this: Option<NodeId>,
    nodes: &[NodeView],
) -> Vec<NodeId> {
    let others = nodes.iter().filter(|node| can_coordinate(node) && Some(node.id) != this);
    let (alive, unreachable): (Vec<&NodeView>, Vec<&NodeView>) =
        others.partition(|node| node.state == NodeState::Alive);
    let pick = |from: Vec<&NodeView>, count| {
        rank::placers(name.as_str(), 0, from.into_iter().map(|node| node.id), count)
    };
    let mut coordinators: Vec<NodeId> = this.into_iter().collect();
    coordinators.extend(pick(alive, STEWARDS_MAX - coordinators.len()));
    if coordinators.len() == 2 {
        // Two of three are a majority. The third receives the job when it returns.
        coordinators.extend(pick(unreachable, 1));
    }
    // With two coordinators, both would have to respond, so one is more available.
    if coordinators.len() == 2 {
        coordinators.truncate(1);
    }
    coordinators
}

/// Returns the names of the unreachable nodes among those that would coordinate a job with this name. Returns
/// an empty list if enough of those nodes are reachable to determine whether the job exists.
///
/// `forgotten` are the nodes that have been unreachable for so long that `nodes` no longer lists them.
pub(super) fn unreachable_coordinator_candidates(
    name: &WorkloadName,
    nodes: &[NodeView],
    forgotten: &BTreeMap<NodeId, String>,
) -> Vec<String> {
    // A node that has left or is cordoned may also be a coordinator.
    let known = nodes.iter().filter(|node| !node.scheduled).map(|node| node.id);
    let all: BTreeSet<NodeId> = known.chain(forgotten.keys().copied()).collect();
    let mut coordinators = rank::placers(name.as_str(), 0, all.into_iter(), STEWARDS_MAX);
    if coordinators.len() == 2 {
        coordinators.truncate(1);
    }
    let mut unreachable = unreachable_coordinators(&coordinators, nodes);
    unreachable.extend(coordinators.iter().filter_map(|node| forgotten.get(node).cloned()));
    if unreachable.len() * 2 >= coordinators.len() { unreachable } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::Resources;

    #[test]
    fn a_name_counts_as_unused_only_if_a_majority_of_coordinators_is_reachable() {
        let nodes = |states: &[NodeState]| -> Vec<NodeView> {
            let node = |(i, state): (usize, &NodeState)| NodeView {
                id: NodeId([i as u8 + 1; 32]),
                name: format!("n{i}"),
                state: *state,
                dark_until_ms: None,
                this: i == 0,
                zone: "default".into(),
                scheduled: false,
                labels: Default::default(),
                addresses: Vec::new(),
                capacity: Resources::default(),
                free: Resources::default(),
                rtt_us: None,
                generation: 1,
                service: Service::Open,
                service_generation: 0,
                service_since_ms: 0,
                last_heard_ms: None,
            };
            states.iter().enumerate().map(node).collect()
        };
        let unreachable_count = |states: &[NodeState]| {
            unreachable_coordinator_candidates(&"nightly".parse().unwrap(), &nodes(states), &BTreeMap::new())
                .len()
        };
        use NodeState::{Alive, Down, Left};
        assert_eq!(unreachable_count(&[Alive]), 0);
        assert_eq!(unreachable_count(&[Alive, Alive, Down]), 0);
        assert_eq!(unreachable_count(&[Alive, Down, Down]), 2);
        assert_eq!(unreachable_count(&[Alive, Left, Left]), 2);
        // With two nodes there is one coordinator, which may be either node.
        assert_eq!(unreachable_count(&[Alive, Down]) + unreachable_count(&[Down, Alive]), 1);
        let name = "nightly".parse().unwrap();
        let forgotten = [8, 9].map(|n| (NodeId([n; 32]), format!("n{n}"))).into();
        assert_eq!(unreachable_coordinator_candidates(&name, &nodes(&[Alive]), &forgotten).len(), 2);
    }
}
