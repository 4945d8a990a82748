//! Gathers the facts that the checks in [`crate::doctor::contacts`] evaluate.

use crate::clock::wall_now;
use crate::doctor::contacts::{self, LateBatch};
use orbweave_api::finding::Finding;
use orbweave_core::Node;
use orbweave_core::contacts::Assignment;
use orbweave_core::report::MemberReport;
use orbweave_input::manifest::contacts::remarks;
use orbweave_model::NodeId;
use std::collections::BTreeSet;

/// Returns the findings about contact plans and about jobs across contacts.
pub fn findings(node: &Node, members: &[MemberReport]) -> Vec<Finding> {
    let plans = node.undelivered_contact_plans().into_iter();
    let plans: Vec<_> = plans.map(|(member, set_at)| (node.name(member), set_at)).collect();
    let late: Vec<LateBatch> = node.contact_outlook().assignments().filter_map(as_late_batch).collect();
    let outdated: Vec<_> = members.iter().filter_map(warning_about_elements).collect();
    let found = [
        contacts::undelivered_plans_finding(&plans),
        outdated_nodes_finding(node, members),
        contacts::outdated_elements_finding(&outdated),
        contacts::late_batches_finding(&late),
    ];
    found.into_iter().flatten().collect()
}

/// Returns the number of batches that are assigned to nodes on scheduled links, and how many of them are late.
pub fn count_batches(node: &Node) -> (u64, u64) {
    let outlook = node.contact_outlook();
    let late = outlook.assignments().filter_map(as_late_batch).count();
    (outlook.assignments().count() as u64, late as u64)
}

/// Returns a satellite's name and the warning about its orbital elements, if they are outdated.
fn warning_about_elements(member: &MemberReport) -> Option<(String, String)> {
    let plan =
        member.info.plan.as_ref().filter(|plan| plan.passes.is_none() && member.info.left != Some(true))?;
    Some((member.name.clone(), remarks(plan, wall_now()).into_iter().next()?))
}

fn as_late_batch(assignment: &Assignment) -> Option<LateBatch> {
    let (deadline, result_at) = (assignment.deadline, assignment.result_at());
    let is_late = result_at.is_none_or(|at| at > deadline);
    is_late.then(|| LateBatch { job: assignment.batch.job.clone(), deadline, result_at })
}

/// Reports the nodes of an older release that are on scheduled links, or that a contact plan uses as a station.
fn outdated_nodes_finding(node: &Node, members: &[MemberReport]) -> Option<Finding> {
    let present = || members.iter().filter(|member| member.info.left != Some(true));
    let plans = || present().filter_map(|member| member.info.plan.as_ref());
    let has_orbits = plans().any(|plan| plan.orbit.is_some());
    // `None` stands for a pass that is open to all nodes.
    let hosts: BTreeSet<Option<NodeId>> =
        plans().flat_map(|plan| plan.passes.iter().flatten()).map(|pass| pass.host).collect();
    let (mut workers, mut stations) = (Vec::new(), Vec::new());
    for member in present().filter(|member| node.is_outdated_for_contacts(member.node)) {
        let has_site = member.info.plan.as_ref().is_some_and(|plan| plan.site.is_some());
        if member.info.is_scheduled() {
            workers.push(member.name.clone());
        } else if (has_orbits && has_site) || hosts.contains(&None) || hosts.contains(&Some(member.node)) {
            stations.push(member.name.clone());
        }
    }
    contacts::outdated_nodes_finding(&workers, &stations)
}
