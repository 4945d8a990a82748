//! Views of the voters of stores and exclusive work.

use orbweave_api::types::{ExclusiveView, StoresView};
use orbweave_api::voters::{GroupKind, GroupView};
use orbweave_core::Node;
use orbweave_core::exclusive::Exclusive;
use orbweave_model::{NodeId, WorkloadName};

/// Returns all voter groups. A voter group is the set of nodes that replicate a store or grant a workload's
/// leases.
pub fn all_voter_groups(node: &Node) -> Vec<GroupView> {
    let mut groups: Vec<GroupView> = node.voter_group_reports().into_iter().map(GroupView::from).collect();
    add_workloads_using_shared_stores(node, &mut groups);
    for data in node.set_aside_data() {
        if let Some(group) = groups.iter_mut().find(|group| group.workload == data.workload) {
            group.set_aside.push(data.into());
        }
    }
    groups
}

/// Returns the voter group of one workload.
pub fn workload_voter_group(node: &Node, name: &WorkloadName) -> Option<GroupView> {
    let mut group = GroupView::from(node.voter_group_report(name)?);
    add_workloads_using_shared_stores(node, std::slice::from_mut(&mut group));
    group.set_aside = node.kept_and_lost_set_aside_data(Some(name)).into_iter().map(Into::into).collect();
    Some(group)
}

/// Returns the voter groups whose health this node can assess. A node on scheduled links returns none,
/// because it is rarely in contact with the voters.
pub fn monitored_voter_groups(node: &Node) -> Vec<GroupView> {
    if node.is_scheduled(node.id()) { Vec::new() } else { all_voter_groups(node) }
}

fn add_workloads_using_shared_stores(node: &Node, groups: &mut [GroupView]) {
    if groups.iter().all(|group| group.kind != GroupKind::Shared) {
        return;
    }
    for workload in node.workloads() {
        for shared in node.uses_of(&workload.name).map(|uses| uses.shared_store_names()).unwrap_or_default() {
            if let Some(group) = groups.iter_mut().find(|group| group.workload == *shared.owner_workload()) {
                group.users.push(workload.name.clone());
            }
        }
    }
}

/// Returns a workload's current voters and, while the voters are changing, the previous ones. Scripts wait
/// until the list of previous voters is empty before they stop an old voter.
fn current_and_previous_voters(
    node: &Node,
    name: &WorkloadName,
    recorded: &Exclusive,
) -> (Vec<NodeId>, Vec<NodeId>) {
    let Some(group) = node.voter_group_report(name) else { return (recorded.lenders().to_vec(), Vec::new()) };
    let (voters, before) = group
        .voter_change
        .map_or((group.voters, Vec::new()), |change| (change.new_voters, change.previous_voters));
    (voters.iter().map(|voter| voter.node).collect(), before)
}

/// Returns the voters of a workload's stores, and the size of the stores if this node is a voter.
pub fn workload_stores_view(node: &Node, name: &WorkloadName) -> Option<StoresView> {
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
pub fn exclusive_workload_view(node: &Node, name: &WorkloadName) -> Option<ExclusiveView> {
    let exclusive = node.exclusive(name)?;
    let (voters, before) = current_and_previous_voters(node, name, exclusive);
    Some(ExclusiveView { voters, lease_ms: exclusive.lease_ms, before })
}
