//! Turns the facts about a drain into a verdict.

use super::{Blocker, DrainReport, PendingCopy, Reply, SecretAtRisk, Verdict};
use crate::durability::{
    NodeStopRisk, NodeStopRiskKind, VoterChangeObstacle, VoterGroupKind, VoterGroupReport, VoterProblem,
    VoterState, describe_suitable_nodes,
};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, NodeId, WorkloadName};

/// Maximum number of names that a message lists. Further names are only counted.
const LISTED_NAMES_MAX: usize = 5;
const SET_ASIDE_FIX: &str = "export that data and discard it, as `orbweave doctor` describes";

/// The inputs for deciding whether a drained node can be stopped.
#[derive(Debug)]
pub(crate) struct DrainFacts {
    pub drained_node: NodeId,
    pub drained_node_name: String,
    /// The generation of the drained node's cordon record.
    pub cordon_generation: u64,
    pub is_drained: bool,
    pub is_drained_with_keep_data: bool,
    pub stop_risks: Vec<NodeStopRisk>,
    /// The voter groups that include the drained node, or that would be at risk if it stopped.
    pub voter_groups: Vec<VoterGroupReport>,
    /// The drained node's secrets that have too few copies on other nodes.
    pub secrets_at_risk: Vec<SecretAtRisk>,
    /// The hashes of the components stored on the schedulable nodes, or `None` if any of those nodes did not
    /// report.
    pub components_on_other_nodes: Option<Vec<Hash>>,
    /// The nodes that are alive, accept new work and are not on scheduled links, each with its zone.
    pub schedulable_nodes: Vec<(NodeId, String)>,
    /// Whether another node reports a live member that is missing from this node's view. Such a member might
    /// be able to take over the drained node's data.
    pub has_members_known_only_to_peers: bool,
    /// Whether the drained node seems down, but only to a node that may itself be cut off.
    pub may_be_running: bool,
    /// A node that lists the drained node as alive, although it seems down to this one, as after a restart.
    pub seen_alive_by: Option<String>,
    /// The nodes of the drained node's zone that are in service but out of reach, with their names. Each may be a
    /// spare, or know one.
    pub unreachable_members: Vec<(NodeId, String)>,
    /// The drained node's key files that exist nowhere else.
    pub lone_keys: Vec<String>,
    /// The reply from the drained node.
    pub drained_node_reply: Reply,
    /// The other nodes' replies, each with the node's name. Each of these nodes must confirm receipt of the
    /// drain record.
    pub other_node_replies: Vec<(String, Reply)>,
    /// If the drained node is not running: the workloads whose voters may have elected it, because no quorum of
    /// them confirms the drain.
    pub unconfirmed_workloads: Vec<WorkloadName>,
    /// If the drained node is not running: the schedules whose other coordinators are no majority.
    pub stopped_schedules: Vec<WorkloadName>,
    /// If the drained node is not running: its mirrors that may be the last copy of their data.
    pub lone_mirrors: Vec<String>,
}

impl DrainFacts {
    pub fn assess_drain(&self) -> Verdict {
        let (mut view, name) = (Verdict::default(), &self.drained_node_name);
        if !self.is_drained {
            let fix = Some(format!("drain the node again: orbweave drain {name} --wait"));
            view.blockers.push(Blocker { text: format!("{name} is not drained"), fix });
            return view;
        }
        self.assess_voter_groups(&mut view);
        self.assess_set_aside_data(&mut view);
        self.assess_secrets(&mut view);
        self.assess_drained_node_reply(&mut view);
        if !self.is_drained_with_keep_data && !self.lone_keys.is_empty() {
            view.needs_disk = true;
            view.notes.push(format!(
                "a drain does not move keys: copy {} from the state directory of {name}, or run `orbweave backup` \
                 there, before you wipe its disk. No other node of its zone has them",
                self.lone_keys.join(", ")
            ));
        }
        for (witness, reply) in &self.other_node_replies {
            view.blockers.extend(self.check_drain_record_received(witness, reply));
            if let Reply::Report(report) = reply
                && let Some(names) = &report.unchecked_stores
            {
                let names: Vec<String> =
                    names.iter().map(SharedStoreName::format_workload_or_store_name).collect();
                // If the other two copies differ, only the drained node's disk can tell which is right.
                let advice = match self.drained_node_reply {
                    Reply::NotRunning => format!(
                        "; if that lasts, start {name} again or, if it is lost for good, run `orbweave doctor` on {witness}"
                    ),
                    _ => String::new(),
                };
                view.blockers.push(Blocker::new_self_resolving(format!(
                    "{witness} is still checking its copy of {} against the others{advice}",
                    format_name_list(&names)
                )));
            }
        }
        if !self.unconfirmed_workloads.is_empty() {
            let workloads =
                self.unconfirmed_workloads.iter().map(SharedStoreName::format_workload_or_store_name);
            view.blockers.push(Blocker::new_self_resolving(format!(
                "{name} is down or cut off, and no quorum of the voters of {} has confirmed that it holds no \
                 copy; start or reconnect {name}, or run `orbweave revoke {name}` if it is lost for good",
                format_name_list(&workloads.collect::<Vec<_>>())
            )));
        }
        view
    }

    fn check_drain_record_received(&self, node: &str, reply: &Reply) -> Option<Blocker> {
        match reply {
            Reply::Report(report) if report.cordon_generation < self.cordon_generation => {
                Some(Blocker::new_self_resolving(format!("{node} has not received the drain record yet")))
            }
            Reply::Unresponsive => Some(Blocker::new_self_resolving(format!("{node} does not respond"))),
            Reply::Report(_) | Reply::UnsupportedVersion | Reply::NotRunning => None,
        }
    }

    fn assess_voter_groups(&self, view: &mut Verdict) {
        // The groups whose copy stays on the node, by the copies that remain elsewhere and the reason.
        let mut staying: Vec<((usize, VoterChangeObstacle), Vec<String>)> = Vec::new();
        for group in &self.voter_groups {
            let mut risks = self.stop_risks.iter().filter(|risk| !risk.is_of_set_aside_data());
            let risk = risks.find(|risk| risk.workload == group.workload);
            let maintenance =
                self.is_drained_with_keep_data.then_some(VoterChangeObstacle::VoterInMaintenance);
            let (kind, obstacle) = match risk {
                Some(risk) => (risk.kind, risk.obstacle),
                None => (NodeStopRiskKind::CopyBeingMoved, maintenance.or(group.obstacle)),
            };
            // A previous voter is needed until its successors have copied everything, whatever else is wrong.
            let is_voter = group.voters.iter().any(|voter| voter.node == self.drained_node);
            let obstacle = obstacle.filter(|_| is_voter || kind == NodeStopRiskKind::Unknown);
            let Some(obstacle) = obstacle.filter(|_| kind == NodeStopRiskKind::CopyBeingMoved) else {
                view.blockers.push(self.build_drain_blocker(group, kind, obstacle));
                continue;
            };
            let possible_spares = self
                .unreachable_members
                .iter()
                .filter(|(node, _)| group.voters.iter().all(|voter| voter.node != *node));
            if obstacle == VoterChangeObstacle::NoSpareNode && !self.is_drained_with_keep_data {
                let workload = SharedStoreName::format_workload_or_store_name(&group.workload);
                view.blockers.extend(self.await_members(&format!("the data of {workload}"), possible_spares));
            }
            view.may_improve |= obstacle == VoterChangeObstacle::NoSpareNode
                && (self.has_members_known_only_to_peers || self.has_spare_node(group));
            let others = group.voters.iter().filter(|voter| voter.node != self.drained_node);
            let key = (others.filter(|voter| voter.state == VoterState::Ready).count(), obstacle);
            let workload = SharedStoreName::format_workload_or_store_name(&group.workload);
            match staying.iter_mut().find(|(known, _)| *known == key) {
                Some((_, workloads)) => workloads.push(workload),
                None => staying.push((key, vec![workload])),
            }
        }
        for ((copies, obstacle), workloads) in staying {
            let why = match obstacle {
                VoterChangeObstacle::NoSpareNode => {
                    "there is no spare node; restart the drained node, or join another node, before you \
                     stop the next one"
                }
                VoterChangeObstacle::VoterInMaintenance => {
                    "the node was drained with --keep-data; its copies are replaced once it has been down \
                     for an hour"
                }
                VoterChangeObstacle::VotersTooOld => {
                    "the voters run a release that is too old to replace the node; to remove the node for \
                     good, first run `orbweave voters WORKLOAD --replace`"
                }
                VoterChangeObstacle::VoterHistoryFull => {
                    "deploy the workload again to have the voter replaced"
                }
                VoterChangeObstacle::DataSetAside => "data that was set aside is never moved",
                VoterChangeObstacle::WaitingForVoter | VoterChangeObstacle::NoQuorum => {
                    "another voter is unreachable"
                }
            };
            let (name, workloads) = (&self.drained_node_name, format_name_list(&workloads));
            view.notes.push(format!(
                "{copies} copies of {workloads} remain while {name} is down. It stays a voter: {why}"
            ));
        }
    }

    /// Returns a blocker if no reachable node can take a copy, and one of `members` might.
    fn await_members<'a>(
        &self,
        subject: &str,
        members: impl Iterator<Item = &'a (NodeId, String)>,
    ) -> Option<Blocker> {
        let names: Vec<String> = members.map(|(_, name)| name.clone()).collect();
        let first = names.first()?;
        Some(Blocker::new_self_resolving(format!(
            "no reachable node can take {subject} from {}, and {} cannot be reached; reconnect them, or run \
             `orbweave drain {first}` if that node is gone for good",
            self.drained_node_name,
            format_name_list(&names)
        )))
    }

    fn assess_spare_copies(&self, report: &DrainReport, view: &mut Verdict) {
        let name = &self.drained_node_name;
        if report.is_counting_copies == Some(true) {
            view.blockers.push(Blocker::new_self_resolving(format!("{name} is still counting its copies")));
        }
        for PendingCopy { subject, recipients, is_overdue } in report.pending_copies.iter().flatten() {
            let recipients = format_name_list(recipients);
            view.blockers.push(Blocker::new_self_resolving(match is_overdue {
                false => format!("copying {subject} to {recipients}"),
                true => format!(
                    "still copying {subject} to {recipients}; check the disk space there, or drain it too"
                ),
            }));
        }
        if let Some(lone) = report.lone_copies.as_deref().filter(|lone| !lone.is_empty()) {
            let lone = format_name_list(lone);
            view.blockers.extend(self.await_members(&lone, self.unreachable_members.iter()));
            view.may_improve |= self.has_members_known_only_to_peers;
            view.needs_disk = true;
            view.notes.push(format!("no other node can take {lone}: keep the disk of {name}"));
        }
    }

    fn has_spare_node(&self, group: &VoterGroupReport) -> bool {
        self.schedulable_nodes.iter().any(|(node, zone)| {
            let shares_zone = group.voters.iter().any(|voter| voter.zone.as_ref() == Some(zone));
            (group.kind == VoterGroupKind::Stores || shares_zone)
                && (group.home.zones.is_empty() || group.home.zones.contains(zone))
                && group.voters.iter().all(|voter| voter.node != *node)
        })
    }

    fn build_drain_blocker(
        &self,
        group: &VoterGroupReport,
        kind: NodeStopRiskKind,
        obstacle: Option<VoterChangeObstacle>,
    ) -> Blocker {
        let (name, workload) =
            (&self.drained_node_name, SharedStoreName::format_workload_or_store_name(&group.workload));
        let unreachable = group.voters.iter().filter(|voter| voter.state == VoterState::Unreachable);
        let unreachable: Vec<String> = unreachable.map(|voter| voter.name.clone()).collect();
        let mut text = match kind {
            NodeStopRiskKind::OnlyCopy => format!("{workload}: {name} has the only reachable copy"),
            NodeStopRiskKind::QuorumLost => format!("{workload}: the voters have no quorum without {name}"),
            NodeStopRiskKind::Unknown => {
                format!(
                    "{workload}: no quorum of its voters is reachable from this node, so it is unknown \
                     whether {name} holds a copy"
                )
            }
            NodeStopRiskKind::CopyBeingMoved => format!("{workload}: moving the copy off {name}"),
        };
        if !unreachable.is_empty() {
            text.push_str(&format!("; unreachable: {}", format_name_list(&unreachable)));
        }
        for voter in group.voter_change.iter().flat_map(|change| &change.new_voters) {
            if let VoterState::Copying(percent) = voter.state {
                text.push_str(&format!("; {} has copied {percent} %", voter.name));
            }
        }
        let restart = match group.voters.iter().find(|voter| voter.problem == Some(VoterProblem::CannotWrite))
        {
            Some(voter) => format!("free up disk space on {}", voter.name),
            None => format!("start {} again", format_name_list(&unreachable)),
        };
        let suitable = describe_suitable_nodes(&group.home.zones, &group.home.trusted_labels);
        let fix = obstacle.map(|obstacle| match obstacle {
            VoterChangeObstacle::NoSpareNode if unreachable.is_empty() && !suitable.is_empty() => {
                format!("add a node{suitable}, or uncordon one; or move the data: orbweave voters {workload} --to NODES")
            }
            VoterChangeObstacle::NoSpareNode if !suitable.is_empty() => format!("{restart}, or add a node{suitable}"),
            VoterChangeObstacle::NoSpareNode if unreachable.is_empty() => {
                "add a node to the mesh, or uncordon one; the data is then copied to it".to_owned()
            }
            VoterChangeObstacle::NoSpareNode => format!("{restart}, or add a node to the mesh"),
            VoterChangeObstacle::WaitingForVoter => {
                format!(
                    "{restart}, or have the voter replaced now: orbweave voters {workload} --replace --wait"
                )
            }
            VoterChangeObstacle::VoterInMaintenance if self.is_drained_with_keep_data => {
                format!("move the data: orbweave drain {name} --wait")
            }
            VoterChangeObstacle::VoterInMaintenance => {
                "finish the maintenance of the other voter and uncordon it, or drain it without --keep-data"
                    .to_owned()
            }
            VoterChangeObstacle::VotersTooOld => {
                format!("upgrade the voters, or move the data: orbweave voters {workload} --replace --wait")
            }
            VoterChangeObstacle::NoQuorum => {
                format!("{restart}; if those voters are lost for good: orbweave store recover {workload}")
            }
            VoterChangeObstacle::DataSetAside => SET_ASIDE_FIX.to_owned(),
            VoterChangeObstacle::VoterHistoryFull => {
                format!("deploy {workload} again, which resets its history of voters")
            }
        });
        Blocker { text, fix }
    }

    fn assess_set_aside_data(&self, view: &mut Verdict) {
        let name = &self.drained_node_name;
        for risk in self.stop_risks.iter().filter(|risk| risk.is_of_set_aside_data()) {
            let workload = SharedStoreName::format_workload_or_store_name(&risk.workload);
            let copy = if risk.kind == NodeStopRiskKind::OnlyCopy { "the only copy" } else { "a copy" };
            let fix = match self.drained_node_reply {
                Reply::NotRunning => {
                    format!("{SET_ASIDE_FIX}; if {name} is lost for good: orbweave revoke {name}")
                }
                _ => SET_ASIDE_FIX.to_owned(),
            };
            let text = format!("{workload}: {name} has {copy} of data that was set aside, and does not move");
            view.blockers.push(Blocker { text, fix: Some(fix) });
        }
    }

    fn assess_secrets(&self, view: &mut Verdict) {
        let name = &self.drained_node_name;
        for SecretAtRisk { name: secret, other_copies, waiting_helps } in &self.secrets_at_risk {
            if *other_copies == 0 {
                let fix = "add a node to the mesh, or uncordon one; the secret is then copied to it";
                let text = format!("secret {secret}: {name} has the only reachable copy");
                view.blockers.push(Blocker { text, fix: (!waiting_helps).then(|| fix.to_owned()) });
            } else if *waiting_helps && !self.is_drained_with_keep_data {
                view.blockers.push(Blocker::new_self_resolving(format!(
                    "secret {secret}: copying it to another node"
                )));
            }
        }
    }

    fn assess_drained_node_reply(&self, view: &mut Verdict) {
        let name = &self.drained_node_name;
        view.blockers.extend(self.check_drain_record_received(name, &self.drained_node_reply));
        if let Some(witness) = &self.seen_alive_by {
            return view.blockers.push(Blocker::new_self_resolving(format!(
                "{name} seems down from here, but {witness} lists it as alive; if that lasts, drain through {witness}"
            )));
        }
        let report = match &self.drained_node_reply {
            Reply::Report(report) => report,
            Reply::Unresponsive => return,
            Reply::UnsupportedVersion => {
                view.needs_disk = true;
                return view.notes.push(format!(
                    "{name} runs a release that is too old to report waiting messages: before you discard \
                     its disk, run `orbweave messages` there"
                ));
            }
            Reply::NotRunning if self.may_be_running => {
                return view.blockers.push(Blocker::new_self_resolving(format!(
                    "{name} seems down, but this node reaches too few nodes to be sure; reconnect this node, drain \
                     through another, or run `orbweave revoke {name}` if it is lost for good"
                )));
            }
            Reply::NotRunning => {
                view.needs_disk = true;
                if !self.lone_mirrors.is_empty() {
                    let lone = format_name_list(&self.lone_mirrors);
                    view.notes
                        .push(format!("no node in reach has the data of {lone}: keep the disk of {name}"));
                }
                view.blockers.extend(self.stopped_schedules.iter().map(|schedule| Blocker {
                    text: format!("schedule {schedule}: the coordinators have no quorum without {name}"),
                    fix: Some(format!("start {name} again or, if it is lost, repeat `orbweave schedule set {schedule}` with --force")),
                }));
                return view.notes.push(format!(
                    "{name} is not running: any messages that wait on its disk are delivered only if it starts again, and it cannot hand over job results or its audit log"
                ));
            }
        };
        let needed: Vec<String> = report
            .workloads_needing_node
            .iter()
            .flatten()
            .map(SharedStoreName::format_workload_or_store_name)
            .collect();
        if !needed.is_empty() && view.blockers.is_empty() {
            let needed = format_name_list(&needed);
            view.blockers.push(Blocker::new_self_resolving(format!(
                "{name} reports that {needed} still needs its copy"
            )));
        }
        if report.replica_count > 0 {
            let (count, plural) = (report.replica_count, if report.replica_count == 1 { "" } else { "s" });
            view.blockers
                .push(Blocker::new_self_resolving(format!("{name} still holds {count} replica{plural}")));
        }
        if report.queued_message_count > 0 {
            let is_stuck = report.stranded_message_count > 0 && report.replica_count == 0;
            let fix = "add a node to the mesh, or uncordon one; that node then takes the messages over";
            let text = format!("messages still wait on the disk of {name}: {}", report.queued_message_count);
            view.blockers.push(Blocker { text, fix: is_stuck.then(|| fix.to_owned()) });
        }
        self.assess_spare_copies(report, view);
        for (schedule, continues) in report.coordinated_schedules.iter().flatten() {
            match continues {
                true => view.notes.push(format!(
                    "{name} stays a coordinator of the schedule {schedule}, which continues without it, until its zone \
                     has a spare node and no node of an earlier release"
                )),
                false => view.blockers.push(Blocker {
                    text: format!("schedule {schedule}: the coordinators have no quorum without {name}"),
                    fix: Some(format!("add a node to the zone of {name} and drain it without --keep-data, or repeat `orbweave schedule set {schedule}` there")),
                }),
            }
        }
        let is_lone =
            |hash: &&Hash| self.components_on_other_nodes.as_ref().is_some_and(|all| !all.contains(hash));
        let lone: Vec<String> =
            report.stored_components.iter().filter(is_lone).map(|hash| hash.short()).collect();
        if !lone.is_empty() {
            view.needs_disk = true;
            view.may_improve |= !self.is_drained_with_keep_data && !self.schedulable_nodes.is_empty();
            view.notes.push(format!(
                "no node in service has the components {}: if you discard the disk of {name}, deploy them again before they are needed",
                format_name_list(&lone)
            ));
        }
        let texts = |jobs: &[WorkloadName]| {
            format_name_list(&jobs.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        if !report.unfinished_jobs_needing_node.is_empty() {
            view.blockers.push(Blocker::new_self_resolving(format!(
                "unfinished jobs need {name} as a coordinator: {}; wait for them, or use `orbweave job cancel`",
                texts(&report.unfinished_jobs_needing_node)
            )));
        }
        if !report.finished_jobs_needing_node.is_empty() {
            view.notes.push(format!(
                "the results of these finished jobs cannot be read while {name} is down: {}",
                texts(&report.finished_jobs_needing_node)
            ));
        }
    }
}

fn format_name_list(names: &[String]) -> String {
    match names.split_at_checked(LISTED_NAMES_MAX) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
