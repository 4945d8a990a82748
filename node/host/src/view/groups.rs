//! Views of the voters of stores and exclusive work.

use orbweave_api::types::{ExclusiveView, StoresView};
use orbweave_api::voters::{GroupKind, GroupView};
use orbweave_core::Node;
use orbweave_core::exclusive::Exclusive;
use orbweave_model::{NodeId, WorkloadName};

/// Returns all voter groups.
pub fn all(node: &Node) -> Vec<GroupView> {
    let mut groups: Vec<GroupView> = node.voter_groups().into_iter().map(GroupView::from).collect();
    add_users(node, &mut groups);
    groups
}

/// Returns the voter group of one workload.
pub fn for_workload(node: &Node, name: &WorkloadName) -> Option<GroupView> {
    let mut group = GroupView::from(node.voter_group(name)?);
    add_users(node, std::slice::from_mut(&mut group));
    Some(group)
}

/// The groups whose health this node can assess. A node on scheduled links rarely sees the voters.
pub fn monitored(node: &Node) -> Vec<GroupView> {
    if node.is_scheduled(node.id()) { Vec::new() } else { all(node) }
}

fn add_users(node: &Node, groups: &mut [GroupView]) {
    if groups.iter().all(|group| group.kind != GroupKind::Shared) {
        return;
    }
    for workload in node.workloads() {
        for shared in node.uses_of(&workload.name).map(|uses| uses.shared()).unwrap_or_default() {
            if let Some(group) = groups.iter_mut().find(|group| group.workload == *shared.owner()) {
                group.users.push(workload.name.clone());
            }
        }
    }
}

/// Returns the current voters and, during a change, the previous ones. Scripts stop an old voter once the
/// second list is empty.
fn current_and_previous_voters(
    node: &Node,
    name: &WorkloadName,
    recorded: &Exclusive,
) -> (Vec<NodeId>, Vec<NodeId>) {
    let Some(group) = node.voter_group(name) else { return (recorded.lenders().to_vec(), Vec::new()) };
    let (voters, before) = group.change.map_or((group.voters, Vec::new()), |change| (change.to, change.from));
    (voters.iter().map(|voter| voter.node).collect(), before)
}

/// Returns the voters of a workload's stores, and the size of the stores if this node is a voter.
pub fn stores(node: &Node, name: &WorkloadName) -> Option<StoresView> {
    let (voters, before) = current_and_previous_voters(node, name, node.store_voters(name)?);
    let size = node.store_size(name);
    Some(StoresView {
        voters,
        before,
        keys: size.map(|(keys, _)| keys as u64),
        bytes: size.map(|(_, bytes)| bytes),
    })
}

/// Returns the voters and lease duration of an exclusive workload.
pub fn exclusive(node: &Node, name: &WorkloadName) -> Option<ExclusiveView> {
    let exclusive = node.exclusive(name)?;
    let (voters, before) = current_and_previous_voters(node, name, exclusive);
    Some(ExclusiveView { voters, lease_ms: exclusive.lease_ms, before })
}
