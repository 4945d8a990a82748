//! Decides whether a drained node can be stopped, and formats the reasons.

use super::StopReport;
use orbweave_api::drain::{Blocker, DrainView};
use orbweave_core::durability::{GroupKind, GroupReport, Obstacle, Risk, RiskKind, VoterState};
use orbweave_model::uses::SharedName;
use orbweave_model::{Hash, NodeId, WorkloadName};

/// Maximum number of names that a message lists. Further names are only counted.
const NAMED_MAX: usize = 5;

/// The result of querying a node.
#[derive(Debug, Clone)]
pub enum Reply {
    Report(StopReport),
    /// The node's release does not support the query.
    TooOld,
    /// The node is listed as alive, but did not respond.
    Unresponsive,
    /// The node is stopped or dead, and was not queried.
    Gone,
}

/// The inputs for deciding whether a drained node can be stopped.
#[derive(Debug)]
pub struct Facts {
    pub node: NodeId,
    pub name: String,
    /// The generation of the drained node's cordon record.
    pub generation: u64,
    pub is_drained: bool,
    pub keeps_data: bool,
    pub risks: Vec<Risk>,
    /// The voter groups in which the drained node votes, or which it puts at risk.
    pub groups: Vec<GroupReport>,
    /// The drained node's secrets that lack copies on other nodes.
    pub secrets: Vec<(String, u32, bool)>,
    /// The components on the nodes in service, if all of them reported.
    pub components_elsewhere: Option<Vec<Hash>>,
    /// The always-connected nodes that are alive and in service, with their zones.
    pub open_nodes: Vec<(NodeId, String)>,
    /// Whether another node reports a live node that this node does not see, which may be a spare.
    pub misses_nodes: bool,
    /// The reply from the drained node.
    pub drained_reply: Reply,
    /// The replies from the other nodes that act on the drain record, by node name.
    pub witnesses: Vec<(String, Reply)>,
}

impl Facts {
    pub fn assess(&self) -> DrainView {
        let (mut view, name) = (DrainView::default(), &self.name);
        if !self.is_drained {
            let fix = Some(format!("drain it again: orbweave drain {name} --wait"));
            view.blockers.push(Blocker { text: format!("{name} is not drained"), fix });
            return view;
        }
        self.assess_groups(&mut view);
        self.assess_secrets(&mut view);
        self.assess_drained_reply(&mut view);
        for (witness, reply) in &self.witnesses {
            view.blockers.extend(self.check_confirmation(witness, reply));
        }
        view
    }

    fn check_confirmation(&self, node: &str, reply: &Reply) -> Option<Blocker> {
        match reply {
            Reply::Report(report) if report.generation < self.generation => {
                Some(Blocker::pending(format!("{node} has not received the drain record yet")))
            }
            Reply::Unresponsive => Some(Blocker::pending(format!("{node} does not respond"))),
            Reply::Report(_) | Reply::TooOld | Reply::Gone => None,
        }
    }

    fn assess_groups(&self, view: &mut DrainView) {
        // The groups whose copy stays on the node, by the copies that remain elsewhere and the reason.
        let mut staying: Vec<((usize, Obstacle), Vec<String>)> = Vec::new();
        for group in &self.groups {
            let risk = self.risks.iter().find(|risk| risk.workload == group.workload);
            let maintenance = self.keeps_data.then_some(Obstacle::Maintenance);
            let (kind, obstacle) = match risk {
                Some(risk) => (risk.kind, risk.obstacle),
                None => (RiskKind::Moving, maintenance.or(group.obstacle)),
            };
            // A previous voter is needed until its successors have copied everything, whatever else is wrong.
            let is_voter = group.voters.iter().any(|voter| voter.node == self.node);
            let obstacle = obstacle.filter(|_| is_voter || kind == RiskKind::Unknown);
            let Some(obstacle) = obstacle.filter(|_| kind == RiskKind::Moving) else {
                view.blockers.push(self.blocker(group, kind, obstacle));
                continue;
            };
            view.may_improve |=
                obstacle == Obstacle::NoSpareNode && (self.misses_nodes || self.has_spare(group));
            let others = group.voters.iter().filter(|voter| voter.node != self.node);
            let key = (others.filter(|voter| voter.state == VoterState::Ready).count(), obstacle);
            let workload = SharedName::display_owner(&group.workload);
            match staying.iter_mut().find(|(known, _)| *known == key) {
                Some((_, workloads)) => workloads.push(workload),
                None => staying.push((key, vec![workload])),
            }
        }
        for ((copies, obstacle), workloads) in staying {
            let why = match obstacle {
                Obstacle::NoSpareNode => {
                    "there is no spare node; restart it, or join another node, before you stop the next one"
                }
                Obstacle::Maintenance => {
                    "--keep-data; its copies are replaced once it has been down for an hour"
                }
                Obstacle::VotersTooOld => {
                    "the voters are too old to replace it; to remove it for good, first run `orbweave voters WORKLOAD --replace`"
                }
                Obstacle::HistoryFull => "deploy the workload again to have it replaced",
                Obstacle::WaitingForVoter | Obstacle::NoQuorum => "another voter is unreachable",
            };
            let (name, workloads) = (&self.name, format_name_list(&workloads));
            view.notes.push(format!(
                "{copies} copies of {workloads} remain while {name} is down. It stays a voter: {why}"
            ));
        }
    }

    fn has_spare(&self, group: &GroupReport) -> bool {
        self.open_nodes.iter().any(|(node, zone)| {
            let shares_zone = group.voters.iter().any(|voter| voter.zone.as_ref() == Some(zone));
            (group.kind == GroupKind::Stores || shares_zone)
                && group.voters.iter().all(|voter| voter.node != *node)
        })
    }

    fn blocker(&self, group: &GroupReport, kind: RiskKind, obstacle: Option<Obstacle>) -> Blocker {
        let (name, workload) = (&self.name, SharedName::display_owner(&group.workload));
        let unreachable = group.voters.iter().filter(|voter| voter.state == VoterState::Unreachable);
        let unreachable: Vec<String> = unreachable.map(|voter| voter.name.clone()).collect();
        let mut text = match kind {
            RiskKind::OnlyCopy => format!("{workload}: {name} has the only reachable copy"),
            RiskKind::Quorum => format!("{workload}: the voters have no quorum without {name}"),
            RiskKind::Unknown => {
                format!("{workload}: no quorum is reachable from here, so {name} may hold a copy by now")
            }
            RiskKind::Moving => format!("{workload}: moving the copy off {name}"),
        };
        if !unreachable.is_empty() {
            text.push_str(&format!("; unreachable: {}", format_name_list(&unreachable)));
        }
        for voter in group.change.iter().flat_map(|change| &change.to) {
            if let VoterState::Copying(percent) = voter.state {
                text.push_str(&format!("; {} has copied {percent} %", voter.name));
            }
        }
        let restart = format!("start {} again", format_name_list(&unreachable));
        let fix = obstacle.map(|obstacle| match obstacle {
            Obstacle::NoSpareNode if unreachable.is_empty() => {
                "add a node to the mesh, or uncordon one; the data is then copied to it".to_owned()
            }
            Obstacle::NoSpareNode => format!("{restart}, or add a node to the mesh"),
            Obstacle::WaitingForVoter => {
                format!("{restart}, or have it replaced now: orbweave voters {workload} --replace --wait")
            }
            Obstacle::Maintenance if self.keeps_data => {
                format!("move the data: orbweave drain {name} --wait")
            }
            Obstacle::Maintenance => {
                "finish the maintenance of the other voter and uncordon it, or drain it without --keep-data"
                    .to_owned()
            }
            Obstacle::VotersTooOld => {
                format!("upgrade the voters, or move the data: orbweave voters {workload} --replace --wait")
            }
            Obstacle::NoQuorum => {
                format!("{restart}; if they are lost for good: orbweave store recover {workload}")
            }
            Obstacle::HistoryFull => format!("deploy {workload} again, which resets its history of voters"),
        });
        Blocker { text, fix }
    }

    fn assess_secrets(&self, view: &mut DrainView) {
        let name = &self.name;
        for (secret, other_copies, waiting_helps) in &self.secrets {
            if *other_copies == 0 {
                let fix = "add a node to the mesh, or uncordon one; the secret is then copied to it";
                let text = format!("secret {secret}: {name} has the only reachable copy");
                view.blockers.push(Blocker { text, fix: (!waiting_helps).then(|| fix.to_owned()) });
            } else if *waiting_helps && !self.keeps_data {
                view.blockers.push(Blocker::pending(format!("secret {secret}: copying it to another node")));
            }
        }
    }

    fn assess_drained_reply(&self, view: &mut DrainView) {
        let name = &self.name;
        view.blockers.extend(self.check_confirmation(name, &self.drained_reply));
        let report = match &self.drained_reply {
            Reply::Report(report) => report,
            Reply::Unresponsive => return,
            Reply::TooOld => {
                return view.notes.push(format!(
                    "{name} is too old to report waiting messages: before you discard its disk, run `orbweave messages` there"
                ));
            }
            Reply::Gone => {
                return view.notes.push(format!(
                    "{name} is not running: any messages that wait on its disk are delivered only if it starts again"
                ));
            }
        };
        let needed: Vec<String> = report.needed_by.iter().flatten().map(SharedName::display_owner).collect();
        if !needed.is_empty() && view.blockers.is_empty() {
            let needed = format_name_list(&needed);
            view.blockers
                .push(Blocker::pending(format!("{name} reports that {needed} still needs its copy")));
        }
        if report.replicas > 0 {
            view.blockers.push(Blocker::replicas(name, report.replicas as usize));
        }
        if report.messages > 0 {
            let is_stuck = report.stranded_messages > 0 && report.replicas == 0;
            let fix = "add a node to the mesh, or uncordon one; it then takes the messages over";
            let text = format!("messages still wait on the disk of {name}: {}", report.messages);
            view.blockers.push(Blocker { text, fix: is_stuck.then(|| fix.to_owned()) });
        }
        let is_lone =
            |hash: &&Hash| self.components_elsewhere.as_ref().is_some_and(|all| !all.contains(hash));
        let lone: Vec<String> = report.components.iter().filter(is_lone).map(|hash| hash.short()).collect();
        if !lone.is_empty() {
            view.may_improve |= !self.keeps_data && !self.open_nodes.is_empty();
            view.notes.push(format!(
                "no node in service has the components {}: if you discard the disk of {name}, deploy them again before they are needed",
                format_name_list(&lone)
            ));
        }
        let texts = |jobs: &[WorkloadName]| {
            format_name_list(&jobs.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        if !report.running_jobs.is_empty() {
            view.blockers.push(Blocker::pending(format!(
                "unfinished jobs need {name} as a coordinator: {}; wait for them, or use `orbweave job cancel`",
                texts(&report.running_jobs)
            )));
        }
        if !report.finished_jobs.is_empty() {
            view.notes.push(format!(
                "the results of these finished jobs cannot be read while {name} is down: {}",
                texts(&report.finished_jobs)
            ));
        }
    }
}

fn format_name_list(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_core::durability::{Health, VoterReport};

    fn facts(own: StopReport) -> Facts {
        Facts {
            node: NodeId([1; 32]),
            name: "a".to_owned(),
            generation: 2,
            is_drained: true,
            keeps_data: false,
            risks: Vec::new(),
            groups: Vec::new(),
            secrets: Vec::new(),
            components_elsewhere: None,
            open_nodes: Vec::new(),
            misses_nodes: false,
            drained_reply: Reply::Report(own),
            witnesses: Vec::new(),
        }
    }

    fn blockers(facts: &Facts) -> Vec<String> {
        facts.assess().blockers.into_iter().map(|blocker| blocker.text).collect()
    }

    #[test]
    fn the_drained_node_and_its_fellow_voters_must_have_the_record() {
        let seen = |generation| StopReport { generation, ..StopReport::default() };
        assert_eq!(blockers(&facts(seen(1))), ["a has not received the drain record yet"]);
        let mut facts = facts(seen(2));
        assert_eq!(facts.assess(), DrainView::default());
        let replies = [Reply::Report(seen(2)), Reply::Report(seen(1)), Reply::Unresponsive, Reply::TooOld];
        facts.witnesses = ["b", "c", "d", "e"].map(str::to_owned).into_iter().zip(replies).collect();
        assert_eq!(blockers(&facts), ["c has not received the drain record yet", "d does not respond"]);
    }

    #[test]
    fn drained_node_blocks_if_it_reports_that_its_copy_is_needed() {
        let needed_by = Some(vec!["shop".parse().unwrap()]);
        let facts = facts(StopReport { generation: 2, needed_by, ..StopReport::default() });
        assert_eq!(blockers(&facts), ["a reports that shop still needs its copy"]);
    }

    #[test]
    fn a_node_that_only_others_see_may_be_the_missing_spare() {
        let mut facts = facts(StopReport { generation: 2, ..StopReport::default() });
        let (name, state) = (facts.name.clone(), VoterState::Ready);
        facts.groups.push(GroupReport {
            workload: "shop".parse().unwrap(),
            namespace: Default::default(),
            kind: GroupKind::Stores,
            is_deleted: false,
            set: Default::default(),
            voters: vec![VoterReport {
                node: facts.node,
                name,
                zone: None,
                state,
                is_drained: true,
                is_too_old: false,
            }],
            copies: 3,
            wanted: 3,
            health: Health::Healthy,
            change: None,
            obstacle: Some(Obstacle::NoSpareNode),
            stores: Vec::new(),
            lost_objects: 0,
        });
        assert!(!facts.assess().may_improve);
        facts.misses_nodes = true;
        assert!(facts.assess().may_improve);
    }

    #[test]
    fn a_component_that_no_other_node_has_is_noted() {
        let components = vec![Hash::of(b"shared"), Hash::of(b"lone")];
        let mut facts = facts(StopReport { generation: 2, components, ..StopReport::default() });
        facts.components_elsewhere = Some(vec![Hash::of(b"shared")]);
        let expected = format!("components {}:", Hash::of(b"lone").short());
        assert!(matches!(&facts.assess().notes[..], [note] if note.contains(&expected)));
    }

    #[test]
    fn an_unfinished_job_blocks_and_a_finished_one_is_noted() {
        let (running_jobs, finished_jobs) = (vec!["x".parse().unwrap()], vec!["y".parse().unwrap()]);
        let report = StopReport { generation: 2, running_jobs, finished_jobs, ..StopReport::default() };
        // The bytes that other versions read and write.
        let bytes = data_encoding::HEXLOWER.encode(&minicbor::to_vec(&report).unwrap());
        assert_eq!(bytes, "a80002010002000300048161780581617906800780");
        let view = facts(report).assess();
        assert!(
            matches!(&view.blockers[..], [job] if job.text.contains("coordinator: x") && job.fix.is_none())
        );
        assert!(matches!(&view.notes[..], [note] if note.ends_with(": y")));
    }
}
