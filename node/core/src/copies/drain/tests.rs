use super::*;
use crate::durability::{
    NodeStopRisk, NodeStopRiskKind, VoterChangeObstacle, VoterGroupHealth, VoterGroupKind, VoterGroupReport,
    VoterReport, VoterState,
};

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
        may_be_running: false,
        unreachable_members: Vec::new(),
        lone_keys: Vec::new(),
        drained_node_reply: Reply::Report(own.into()),
        seen_alive_by: None,
        other_node_replies: Vec::new(),
        unconfirmed_workloads: Vec::new(),
        stopped_schedules: Vec::new(),
        lone_mirrors: Vec::new(),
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
    assert_eq!(facts.assess_drain(), Verdict::default());
    let replies = [
        Reply::Report(seen(2).into()),
        Reply::Report(seen(1).into()),
        Reply::Unresponsive,
        Reply::UnsupportedVersion,
    ];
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
fn a_voter_with_an_unchecked_copy_blocks_the_drain() {
    let seen = DrainReport { cordon_generation: 2, ..DrainReport::default() };
    let unchecked = DrainReport { unchecked_stores: Some(vec!["shop".parse().unwrap()]), ..seen.clone() };
    let mut facts = facts(seen);
    facts.other_node_replies = vec![("b".to_owned(), Reply::Report(unchecked.into()))];
    assert_eq!(blockers(&facts), ["b is still checking its copy of shop against the others"]);
    facts.drained_node_reply = Reply::NotRunning;
    let advice = "if that lasts, start a again or, if it is lost for good, run `orbweave doctor` on b";
    assert_eq!(
        blockers(&facts),
        [format!("b is still checking its copy of shop against the others; {advice}")]
    );
}

#[test]
fn a_voter_confirms_a_drain_that_it_has_received_unless_it_needs_the_node() {
    let shop: WorkloadName = "shop".parse().unwrap();
    let confirms = |cordon_generation, needing: Option<Vec<&str>>| {
        let names = needing.map(|names| names.iter().map(|name| name.parse().unwrap()).collect());
        let report =
            DrainReport { cordon_generation, workloads_needing_node: names, ..DrainReport::default() };
        Reply::Report(report.into()).confirms_drain(2, &shop)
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
        home: Default::default(),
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
    assert_eq!(blockers(&facts), [""; 0]);
    facts.unreachable_members.push((NodeId([2; 32]), "b".into()));
    assert!(
        blockers(&facts)[0]
            .starts_with("no reachable node can take the data of shop from a, and b cannot be reached")
    );
}

#[test]
fn a_component_that_no_other_node_has_is_noted() {
    let components = vec![Hash::of(b"shared"), Hash::of(b"lone")];
    let mut facts =
        facts(DrainReport { cordon_generation: 2, stored_components: components, ..DrainReport::default() });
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
    let bytes =
        minicbor::to_vec(&report).unwrap().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(bytes, "a80002010002000300048161780581617906800780");
    let view = facts(report).assess_drain();
    assert!(matches!(&view.blockers[..], [job] if job.text.contains("coordinator: x") && job.fix.is_none()));
    assert!(matches!(&view.notes[..], [note] if note.ends_with(": y")));
}

#[test]
fn a_node_that_may_be_cut_off_does_not_conclude_that_the_drained_node_is_down() {
    let mut facts = DrainFacts { drained_node_reply: Reply::NotRunning, ..facts(DrainReport::default()) };
    assert_eq!(blockers(&facts), [""; 0]);
    facts.may_be_running = true;
    assert!(blockers(&facts)[0].starts_with("a seems down, but this node reaches too few nodes"));
    (facts.may_be_running, facts.seen_alive_by) = (false, Some("b".to_owned()));
    assert!(blockers(&facts)[0].starts_with("a seems down from here, but b lists it as alive"));
}

#[test]
fn a_schedule_blocks_a_drain_only_if_it_would_stop() {
    let schedules = vec![("stops".parse().unwrap(), false), ("continues".parse().unwrap(), true)];
    let report = DrainReport {
        cordon_generation: 2,
        coordinated_schedules: Some(schedules),
        ..DrainReport::default()
    };
    assert_eq!(blockers(&facts(report)), ["schedule stops: the coordinators have no quorum without a"]);
}

#[test]
fn a_drain_waits_for_spare_copies_and_names_keys() {
    let pending =
        PendingCopy { subject: "the audit log".into(), recipients: vec!["b".into()], is_overdue: false };
    let report = DrainReport {
        cordon_generation: 2,
        secrets_at_risk: vec![SecretAtRisk { name: "db".into(), other_copies: 1, waiting_helps: true }],
        pending_copies: Some(vec![pending]),
        lone_copies: Some(vec!["the join tickets".into()]),
        is_counting_copies: Some(true),
        lone_keys: Some(vec!["root.key".into()]),
        ..DrainReport::default()
    };
    let bytes = orbweave_golden::pinned!("drain-report", &minicbor::to_vec(&report).unwrap());
    assert_eq!(minicbor::decode::<DrainReport>(&bytes).unwrap(), report);
    let facts = DrainFacts { lone_keys: vec!["root.key".into()], ..facts(report) };
    assert_eq!(blockers(&facts), ["a is still counting its copies", "copying the audit log to b"]);
    let notes = facts.assess_drain().notes;
    assert!(
        notes[0].starts_with("no other node can take the join tickets") && notes[1].contains("copy root.key"),
        "{notes:?}"
    );
}

#[test]
fn a_stopped_node_keeps_its_disk_and_blocks_while_a_schedule_needs_it() {
    let mut facts = DrainFacts { drained_node_reply: Reply::NotRunning, ..facts(DrainReport::default()) };
    assert!(blockers(&facts).is_empty() && facts.assess_drain().needs_disk);
    facts.stopped_schedules.push("report".parse().unwrap());
    assert_eq!(blockers(&facts), ["schedule report: the coordinators have no quorum without a"]);
}

#[test]
fn data_that_was_set_aside_blocks_a_drain_until_the_operator_acts() {
    let mut facts = DrainFacts { drained_node_reply: Reply::NotRunning, ..facts(DrainReport::default()) };
    let (kind, obstacle) = (NodeStopRiskKind::QuorumLost, Some(VoterChangeObstacle::DataSetAside));
    facts.stop_risks.push(NodeStopRisk { workload: "shop".parse().unwrap(), kind, obstacle });
    assert_eq!(blockers(&facts), ["shop: a has a copy of data that was set aside, and does not move"]);
    assert!(facts.assess_drain().blockers[0].fix.as_ref().unwrap().ends_with("orbweave revoke a"));
}
