//! Decides whether a drained node can be stopped, and formats the reasons.

use super::{DrainReport, REPORTED_NAMES_MAX};
use orbweave_api::drain::{Blocker, DrainView};
use orbweave_core::durability::{
    NodeStopRisk, NodeStopRiskKind, VoterChangeObstacle, VoterGroupKind, VoterGroupReport, VoterProblem,
    VoterState,
};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, NodeId, WorkloadName};

/// Maximum number of names that a message lists. Further names are only counted.
const LISTED_NAMES_MAX: usize = 5;

/// The result of querying a node about a drain.
#[derive(Debug, Clone)]
pub enum Reply {
    Report(DrainReport),
    /// The node runs an older release of Orbweave that does not support the drain query.
    UnsupportedVersion,
    /// The node is listed as alive, but did not respond.
    Unresponsive,
    /// The node is stopped or dead, and was not queried.
    NotRunning,
}

impl Reply {
    /// Returns whether a voter has received the drain record of this generation, and sees no risk to `workload`.
    pub fn confirms_drain(&self, cordon_generation: u64, workload: &WorkloadName) -> bool {
        match self {
            Self::Report(report) => {
                let needing = report.workloads_needing_node.as_deref().unwrap_or_default();
                let may_be_truncated = needing.len() >= REPORTED_NAMES_MAX;
                report.cordon_generation >= cordon_generation
                    && !may_be_truncated
                    && !needing.contains(workload)
            }
            // Such a voter elects no successors.
            Self::UnsupportedVersion => true,
            Self::Unresponsive | Self::NotRunning => false,
        }
    }
}

/// The inputs for deciding whether a drained node can be stopped.
#[derive(Debug)]
pub struct DrainFacts {
    pub drained_node: NodeId,
    pub drained_node_name: String,
    /// The generation of the drained node's cordon record.
    pub cordon_generation: u64,
    pub is_drained: bool,
    pub is_drained_with_keep_data: bool,
    pub stop_risks: Vec<NodeStopRisk>,
    /// The voter groups that include the drained node, or that would be at risk if it stopped.
    pub voter_groups: Vec<VoterGroupReport>,
    /// The drained node's secrets that have too few copies on other nodes. Each entry is the secret's name,
    /// the number of other copies, and whether waiting will produce more copies.
    pub secrets_at_risk: Vec<(String, u32, bool)>,
    /// The hashes of the components stored on the schedulable nodes, or `None` if any of those nodes did not
    /// report.
    pub components_on_other_nodes: Option<Vec<Hash>>,
    /// The nodes that are alive, accept new work and are not on scheduled links, each with its zone.
    pub schedulable_nodes: Vec<(NodeId, String)>,
    /// Whether another node reports a live member that is missing from this node's view. Such a member might
    /// be able to take over the drained node's data.
    pub has_members_known_only_to_peers: bool,
    /// The reply from the drained node.
    pub drained_node_reply: Reply,
    /// The other nodes' replies, each with the node's name. Each of these nodes must confirm receipt of the
    /// drain record.
    pub other_node_replies: Vec<(String, Reply)>,
    /// If the drained node is not running: the workloads whose voters may have elected it, because no quorum of
    /// them confirms the drain.
    pub unconfirmed_workloads: Vec<WorkloadName>,
}

impl DrainFacts {
    pub fn assess_drain(&self) -> DrainView {
        let (mut view, name) = (DrainView::default(), &self.drained_node_name);
        if !self.is_drained {
            let fix = Some(format!("drain the node again: orbweave drain {name} --wait"));
            view.blockers.push(Blocker { text: format!("{name} is not drained"), fix });
            return view;
        }
        self.assess_voter_groups(&mut view);
        self.assess_secrets(&mut view);
        self.assess_drained_node_reply(&mut view);
        for (witness, reply) in &self.other_node_replies {
            view.blockers.extend(self.check_drain_record_received(witness, reply));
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

    fn assess_voter_groups(&self, view: &mut DrainView) {
        // The groups whose copy stays on the node, by the copies that remain elsewhere and the reason.
        let mut staying: Vec<((usize, VoterChangeObstacle), Vec<String>)> = Vec::new();
        for group in &self.voter_groups {
            let risk = self.stop_risks.iter().find(|risk| risk.workload == group.workload);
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

    fn has_spare_node(&self, group: &VoterGroupReport) -> bool {
        self.schedulable_nodes.iter().any(|(node, zone)| {
            let shares_zone = group.voters.iter().any(|voter| voter.zone.as_ref() == Some(zone));
            (group.kind == VoterGroupKind::Stores || shares_zone)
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
        let fix = obstacle.map(|obstacle| match obstacle {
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
            VoterChangeObstacle::DataSetAside => {
                "that data was set aside: export it and discard it, as `orbweave doctor` describes".to_owned()
            }
            VoterChangeObstacle::VoterHistoryFull => {
                format!("deploy {workload} again, which resets its history of voters")
            }
        });
        Blocker { text, fix }
    }

    fn assess_secrets(&self, view: &mut DrainView) {
        let name = &self.drained_node_name;
        for (secret, other_copies, waiting_helps) in &self.secrets_at_risk {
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

    fn assess_drained_node_reply(&self, view: &mut DrainView) {
        let name = &self.drained_node_name;
        view.blockers.extend(self.check_drain_record_received(name, &self.drained_node_reply));
        let report = match &self.drained_node_reply {
            Reply::Report(report) => report,
            Reply::Unresponsive => return,
            Reply::UnsupportedVersion => {
                return view.notes.push(format!(
                    "{name} runs a release that is too old to report waiting messages: before you discard \
                     its disk, run `orbweave messages` there"
                ));
            }
            Reply::NotRunning => {
                return view.notes.push(format!(
                    "{name} is not running: any messages that wait on its disk are delivered only if it starts again"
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
            view.blockers.push(Blocker::for_held_replicas(name, report.replica_count as usize));
        }
        if report.queued_message_count > 0 {
            let is_stuck = report.stranded_message_count > 0 && report.replica_count == 0;
            let fix = "add a node to the mesh, or uncordon one; that node then takes the messages over";
            let text = format!("messages still wait on the disk of {name}: {}", report.queued_message_count);
            view.blockers.push(Blocker { text, fix: is_stuck.then(|| fix.to_owned()) });
        }
        let is_lone =
            |hash: &&Hash| self.components_on_other_nodes.as_ref().is_some_and(|all| !all.contains(hash));
        let lone: Vec<String> =
            report.stored_components.iter().filter(is_lone).map(|hash| hash.short()).collect();
        if !lone.is_empty() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_core::durability::{VoterGroupHealth, VoterReport};

    fn facts(own: DrainReport) -> DrainFacts {
        DrainFacts {
            drained_node: NodeId([1; 32]),
            drained_node_name: "a".to_owned(),
            cordon_generation: 2,
            is_drained: true,
            is_drained_with_keep_data: false,
            stop_risks: Vec::new(),
            voter_groups: Vec::new(),
            secrets_at_risk: Vec::new(),
            components_on_other_nodes: None,
            schedulable_nodes: Vec::new(),
            has_members_known_only_to_peers: false,
            drained_node_reply: Reply::Report(own),
            other_node_replies: Vec::new(),
            unconfirmed_workloads: Vec::new(),
        }
    }

    fn blockers(facts: &DrainFacts) -> Vec<String> {
        facts.assess_drain().blockers.into_iter().map(|blocker| blocker.text).collect()
    }

    #[test]
    fn the_drained_node_and_its_fellow_voters_must_have_the_record() {
        let seen = |generation| DrainReport { cordon_generation: generation, ..DrainReport::default() };
        assert_eq!(blockers(&facts(seen(1))), ["a has not received the drain record yet"]);
        let mut facts = facts(seen(2));
        assert_eq!(facts.assess_drain(), DrainView::default());
        let replies =
            [Reply::Report(seen(2)), Reply::Report(seen(1)), Reply::Unresponsive, Reply::UnsupportedVersion];
        facts.other_node_replies = ["b", "c", "d", "e"].map(str::to_owned).into_iter().zip(replies).collect();
        assert_eq!(blockers(&facts), ["c has not received the drain record yet", "d does not respond"]);
    }

    #[test]
    fn drained_node_blocks_if_it_reports_that_its_copy_is_needed() {
        let needed_by = Some(vec!["shop".parse().unwrap()]);
        let facts = facts(DrainReport {
            cordon_generation: 2,
            workloads_needing_node: needed_by,
            ..DrainReport::default()
        });
        assert_eq!(blockers(&facts), ["a reports that shop still needs its copy"]);
    }

    #[test]
    fn a_voter_confirms_a_drain_that_it_has_received_unless_it_needs_the_node() {
        let shop: WorkloadName = "shop".parse().unwrap();
        let confirms = |cordon_generation, needing: Option<Vec<&str>>| {
            let names = needing.map(|names| names.iter().map(|name| name.parse().unwrap()).collect());
            let report =
                DrainReport { cordon_generation, workloads_needing_node: names, ..DrainReport::default() };
            Reply::Report(report).confirms_drain(2, &shop)
        };
        assert!(confirms(2, Some(vec!["cart"])) && confirms(3, None));
        assert!(!confirms(1, Some(Vec::new())) && !confirms(2, Some(vec!["shop"])));
        assert!(!confirms(2, Some(vec!["cart"; REPORTED_NAMES_MAX])), "the list may be truncated");
        assert!(!Reply::Unresponsive.confirms_drain(2, &shop));
    }

    #[test]
    fn a_node_that_is_down_blocks_until_the_voters_confirm_its_drain() {
        let mut facts = DrainFacts { drained_node_reply: Reply::NotRunning, ..facts(DrainReport::default()) };
        assert!(blockers(&facts).is_empty());
        facts.unconfirmed_workloads = vec!["shop".parse().unwrap()];
        assert!(matches!(&blockers(&facts)[..], [text] if text.contains("no quorum of the voters of shop")));
    }

    #[test]
    fn a_node_that_only_others_see_may_be_the_missing_spare() {
        let mut facts = facts(DrainReport { cordon_generation: 2, ..DrainReport::default() });
        let (name, state) = (facts.drained_node_name.clone(), VoterState::Ready);
        facts.voter_groups.push(VoterGroupReport {
            workload: "shop".parse().unwrap(),
            namespace: Default::default(),
            kind: VoterGroupKind::Stores,
            is_deleted: false,
            voter_set_id: Default::default(),
            voters: vec![VoterReport {
                node: facts.drained_node,
                name,
                zone: None,
                state,
                problem: None,
                is_drained: true,
                runs_outdated_release: false,
            }],
            can_delete_data: true,
            available_copies: 3,
            target_copies: 3,
            health: VoterGroupHealth::Healthy,
            voter_change: None,
            obstacle: Some(VoterChangeObstacle::NoSpareNode),
            stores: Vec::new(),
            lost_object_count: 0,
        });
        assert!(!facts.assess_drain().may_improve);
        facts.has_members_known_only_to_peers = true;
        assert!(facts.assess_drain().may_improve);
    }

    #[test]
    fn a_component_that_no_other_node_has_is_noted() {
        let components = vec![Hash::of(b"shared"), Hash::of(b"lone")];
        let mut facts = facts(DrainReport {
            cordon_generation: 2,
            stored_components: components,
            ..DrainReport::default()
        });
        facts.components_on_other_nodes = Some(vec![Hash::of(b"shared")]);
        let expected = format!("components {}:", Hash::of(b"lone").short());
        assert!(matches!(&facts.assess_drain().notes[..], [note] if note.contains(&expected)));
    }

    #[test]
    fn an_unfinished_job_blocks_and_a_finished_one_is_noted() {
        let (running_jobs, finished_jobs) = (vec!["x".parse().unwrap()], vec!["y".parse().unwrap()]);
        let report = DrainReport {
            cordon_generation: 2,
            unfinished_jobs_needing_node: running_jobs,
            finished_jobs_needing_node: finished_jobs,
            ..DrainReport::default()
        };
        // The bytes that other versions read and write.
        let bytes = data_encoding::HEXLOWER.encode(&minicbor::to_vec(&report).unwrap());
        assert_eq!(bytes, "a80002010002000300048161780581617906800780");
        let view = facts(report).assess_drain();
        assert!(
            matches!(&view.blockers[..], [job] if job.text.contains("coordinator: x") && job.fix.is_none())
        );
        assert!(matches!(&view.notes[..], [note] if note.ends_with(": y")));
    }
}
