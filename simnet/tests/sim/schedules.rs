//! Tests that a schedule starts exactly one job per tick, despite failures, partitions and daylight-saving time.

mod changes;
mod clocks;
mod replacement;
mod sites;

use crate::{assert_no_violations, secs};
use orbweave_core::interface::Output;
use orbweave_core::job::message::JobMessage;
use orbweave_core::job::outcome::Conclusion;
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_core::peer_message::PeerMessage;
use orbweave_core::schedules::{
    ChangeError, Plan, Problem, Schedule, ScheduleChange, ScheduleReport, job_of_tick,
};
use orbweave_model::uses::{EXTENSIONS_LABEL, SITE_LABEL};
use orbweave_model::{Hash, Label, Wall, WorkloadName, wire};
use orbweave_simnet::check::{self, jobs_told};
use orbweave_simnet::hooks::{Checker, Observed};
use orbweave_simnet::{BEGIN, ClockModel, Cluster, Disk, Faults, HostOptions, JobShape};
use orbweave_trust::{Release, Strict};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const FORCED: ScheduleChange = ScheduleChange { is_removal: false, is_forced: true, is_per_site: false };
const REMOVAL: ScheduleChange = ScheduleChange { is_removal: true, is_forced: false, is_per_site: false };
const DAY: Duration = secs(86_400);

/// The digests of the tickets under which workers ran each job, with the name of its site appended.
type Runs = Rc<RefCell<BTreeMap<String, BTreeSet<Hash>>>>;

struct RunObserver(Runs);

impl Checker for RunObserver {
    fn name(&self) -> &'static str {
        "one job per tick"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let Observed::Output(Output::RunBatch(run)) = event else { return Ok(()) };
        let ticket =
            cluster.hosts[host].up().and_then(|node| node.worker_ticket(&run.job)).ok_or("no ticket")?;
        let mut runs = self.0.borrow_mut();
        let site = cluster.hosts[host].options.labels.get(SITE_LABEL).unwrap_or_default();
        let tickets = runs.entry(format!("{}{site}", run.job)).or_default();
        tickets.insert(Hash::of(ticket));
        if tickets.len() == 1 { Ok(()) } else { Err(format!("two jobs ran as {}", run.job)) }
    }
}

/// A cluster with one schedule, `tidy`. Every run begins at a full minute.
struct Mesh {
    cluster: Cluster,
    runs: Runs,
    plan: Plan,
    /// Whether a change stores the component on its host.
    uploads: bool,
}

fn name() -> WorkloadName {
    "tidy".parse().unwrap()
}

fn current_release() -> HostOptions {
    let label = Label { key: EXTENSIONS_LABEL.to_owned(), value: "1".to_owned() };
    HostOptions { labels: [label].into_iter().collect(), ..HostOptions::default() }
}

fn minute(n: u64) -> Wall {
    BEGIN + secs(60 * n)
}

fn job_at(n: u64) -> String {
    job_of_tick(&name(), minute(n)).unwrap().to_string()
}

impl Mesh {
    fn of(count: usize, seed: u64) -> Self {
        Self::with(Cluster::with(vec![current_release(); count], seed, Faults::default()))
    }

    fn with(mut cluster: Cluster) -> Self {
        let runs = Runs::default();
        cluster.add_checker(Box::new(RunObserver(Rc::clone(&runs))));
        cluster.expect(secs(40), check::members_agree);
        let release = cluster.world.release("program", 1, BEGIN - DAY, BEGIN + DAY * 365).into();
        let plan = Plan {
            cron: "* * * * *".into(),
            time_zone: "UTC".into(),
            runs_missed_tick: false,
            allows_overlap: true,
            deadline_ms: 86_400_000,
            job: JobSpec { release, task_ms: 600_000, ..cluster.job(1, 1, &[]) },
            options: wire::encode(&JobOptions::default()).into(),
        };
        Self { cluster, runs, plan, uploads: true }
    }

    /// Changes the schedule on a host, as the command does, and returns the hosts that coordinate it.
    fn change(&mut self, host: usize, change: ScheduleChange) -> Result<Vec<usize>, ChangeError> {
        let cluster = &mut self.cluster;
        cluster.until(secs(15), |c| c.hosts[host].up().unwrap().has_caught_up()).unwrap();
        let term = cluster.hosts[host].up().unwrap().next_schedule_term(&name(), change)?;
        let coordinators = term.coordinators.iter().map(|id| cluster.host_of(id).unwrap()).collect();
        let schedule = Schedule { name: name(), term, plan: (!change.is_removal).then(|| self.plan.clone()) };
        if self.uploads {
            cluster.store_blob(host, Release::read(&self.plan.job.release, &Strict).unwrap().blake3);
        }
        let id = cluster.submit_record(host, schedule.sign(&cluster.world.operator, cluster.world.mesh));
        cluster.until(secs(5), |c| c.hosts[host].replies.get(&id) == Some(&Ok(()))).unwrap();
        Ok(coordinators)
    }

    fn set(&mut self, host: usize) -> Vec<usize> {
        let coordinators = self.change(host, ScheduleChange::default()).unwrap();
        self.cluster.run(secs(5));
        coordinators
    }

    fn run_to(&mut self, minutes: u64, seconds: u64) {
        self.cluster.run(secs(60 * minutes + seconds).saturating_sub(self.cluster.time()));
    }

    fn report(&self, host: usize) -> ScheduleReport {
        self.cluster.hosts[host].up().unwrap().schedule_reports().remove(0)
    }

    fn others(&self, hosts: &[usize]) -> Vec<usize> {
        (0..self.cluster.hosts.len()).filter(|host| !hosts.contains(host)).collect()
    }

    #[track_caller]
    fn assert_ran(&self, minutes: impl IntoIterator<Item = u64>) {
        assert_no_violations(&self.cluster);
        let ran: Vec<String> = self.runs.borrow().keys().cloned().collect();
        assert_eq!(ran, minutes.into_iter().map(job_at).collect::<Vec<_>>());
    }
}

#[test]
fn each_of_100_ticks_has_one_job_although_nodes_fail() {
    for seed in 0..2 {
        let mut mesh = Mesh::of(5, seed);
        let mut coordinators = mesh.set(0);
        for tick in 1..=100u64 {
            // A failure begins between 3 s before and 3 s after the tick, and often within the job's start.
            let offset_ms =
                [0, 2_000, 3_050, 3_200, 3_400, 3_700, 4_000, 6_000][(tick * 3 + seed) as usize % 8];
            mesh.run_to(tick - 1, 57);
            if tick > 1 {
                let (results, _) = jobs_told(&mesh.cluster, &job_at(tick - 1)).unwrap();
                assert!(
                    matches!(results.get(&0), Some(Conclusion::Ran(_))),
                    "seed {seed}, {tick}: {results:?}"
                );
            }
            mesh.cluster.run(Duration::from_millis(offset_ms));
            let victim = coordinators[tick as usize % 3];
            match tick % 5 {
                _ if tick == 40 || tick == 70 => {
                    // The machine is lost for good, and the operator repeats the command.
                    mesh.cluster.kill(victim);
                    mesh.run_to(tick, 35);
                    let host = *coordinators.iter().find(|host| **host != victim).unwrap();
                    coordinators = mesh.set(host);
                    assert!(coordinators.len() == 3 && !coordinators.contains(&victim));
                }
                0 | 1 => mesh.cluster.restart(victim, secs(25)),
                2 => {
                    mesh.cluster.partition(&[victim]);
                    mesh.cluster.run(secs(25));
                    mesh.cluster.heal();
                }
                3 => {
                    mesh.cluster.freeze(victim);
                    mesh.cluster.run(secs(25));
                    mesh.cluster.thaw(victim);
                }
                _ => {
                    mesh.cluster.kill(victim);
                    if tick % 20 == 4 {
                        mesh.cluster.hosts[victim].disk = Disk::default();
                    }
                    mesh.cluster.run(secs(20));
                    mesh.cluster.boot(victim);
                }
            }
        }
        mesh.run_to(100, 58);
        mesh.assert_ran(1..=100);
    }
}

#[test]
fn a_time_that_daylight_saving_omits_or_repeats_has_one_job() {
    // Berlin omits 02:30 on 2027-03-28, and Sydney repeats it on 2027-04-04.
    let cases = [
        ("Europe/Berlin", 1_806_195_000_000u64, 50, "tidy-20270328-0100z"),
        ("Australia/Sydney", 1_806_765_600_000, 80, "tidy-20270403-1530z"),
    ];
    for (time_zone, start, minutes, job) in cases {
        let clock = ClockModel { skew_ms: (start - BEGIN.0).cast_signed(), drift_ppm: 0 };
        let hosts = vec![HostOptions { clock, ..current_release() }; 3];
        // The other checkers compare timestamps with the simulator's own date.
        let mut mesh = Mesh::with(Cluster::with(hosts, 1, Faults::default()).with_checkers(Vec::new()));
        (mesh.plan.cron, mesh.plan.time_zone) = ("30 2,14 * * *".into(), time_zone.into());
        mesh.plan.runs_missed_tick = true;
        let coordinators = mesh.set(0);
        mesh.run_to(9, 58);
        // This node returns during the repeated hour, and must not count the tick as missed.
        mesh.cluster.restart(coordinators[0], secs(35 * 60));
        mesh.run_to(minutes, 0);
        assert_eq!(mesh.runs.borrow().keys().collect::<Vec<_>>(), [job]);
        assert_eq!(mesh.report(0).problems, []);
        assert_no_violations(&mesh.cluster);
    }
}

#[test]
fn missed_ticks_follow_the_policy() {
    for runs_missed_tick in [false, true] {
        let mut mesh = Mesh::of(3, 2);
        (mesh.plan.cron, mesh.plan.runs_missed_tick) = ("*/5 * * * *".into(), runs_missed_tick);
        mesh.set(0);
        mesh.run_to(6, 0);
        (1..3).for_each(|host| mesh.cluster.kill(host));
        mesh.run_to(17, 0);
        assert!(matches!(mesh.report(0).problems[0], Problem::NoMajority(_)));
        (1..3).for_each(|host| mesh.cluster.boot(host));
        mesh.run_to(19, 0);
        let problems = if runs_missed_tick { Vec::new() } else { vec![Problem::Missed(minute(15))] };
        assert_eq!(mesh.report(0).problems, problems);
        mesh.run_to(20, 30);
        mesh.assert_ran([5, 15, 20].into_iter().filter(|tick| runs_missed_tick || *tick != 15));
        assert_eq!(mesh.report(1).problems, []);
    }
}

#[test]
fn overlapping_ticks_follow_the_policy() {
    for allows_overlap in [false, true] {
        let mut mesh = Mesh::of(3, 3);
        mesh.plan.allows_overlap = allows_overlap;
        let shape = JobShape { component_bytes: 1, input_bytes: 0, running_time: secs(150), output_bytes: 1 };
        mesh.cluster.shaped_job(&job_at(1), shape, &[]);
        let coordinators = mesh.set(0);
        mesh.run_to(1, 20);
        mesh.cluster.restart(coordinators[2], secs(45));
        mesh.run_to(3, 20);
        let problems = if allows_overlap { Vec::new() } else { vec![Problem::Skipped(minute(3))] };
        assert_eq!(mesh.report(0).problems, problems);
        mesh.run_to(5, 30);
        mesh.assert_ran((1..=5).filter(|tick| allows_overlap || ![2, 3].contains(tick)));
    }
}

#[test]
fn new_coordinators_wait_for_the_old_ones_across_a_partition() {
    let mut mesh = Mesh::of(6, 4);
    let old = mesh.set(0);
    let host = mesh.others(&old)[0];
    mesh.run_to(1, 10);
    mesh.cluster.kill(old[0]);
    mesh.run_to(2, 10);
    // The change is made before the partition is noticed. Each side then has a majority of one version.
    mesh.cluster.partition(&old[2..]);
    let new = mesh.change(host, ScheduleChange::default()).unwrap();
    assert_ne!(new, old);
    mesh.cluster.heal();
    mesh.cluster.partition(&[old[0], old[2]]);
    mesh.cluster.start(old[0]);
    mesh.run_to(5, 10);
    assert!(mesh.report(host).problems.iter().any(|problem| matches!(problem, Problem::HandoverPending(_))));
    assert!(matches!(mesh.change(host, ScheduleChange::default()), Err(ChangeError::Unreachable(_))));
    mesh.cluster.heal();
    mesh.run_to(8, 30);
    mesh.assert_ran(1..=8);
    assert_eq!(mesh.report(host).problems, []);
}

#[test]
fn lost_majority_is_replaced_only_on_the_operators_word() {
    let mut mesh = Mesh::of(5, 5);
    let old = mesh.set(0);
    mesh.run_to(1, 10);
    old[..2].iter().for_each(|host| mesh.cluster.kill(*host));
    mesh.run_to(3, 10);
    assert!(matches!(mesh.change(old[2], ScheduleChange::default()), Err(ChangeError::Unreachable(_))));
    mesh.change(old[2], FORCED).unwrap();
    mesh.run_to(5, 10);
    // A coordinator that returns alone cannot start jobs of its version.
    mesh.cluster.boot(old[0]);
    mesh.run_to(7, 10);
    mesh.change(old[2], REMOVAL).unwrap();
    mesh.run_to(9, 10);
    mesh.assert_ran([1, 4, 5, 6, 7]);
    assert!(mesh.report(old[2]).is_confirmed);
}

#[test]
fn nodes_without_the_label_of_this_release_never_coordinate() {
    let hosts = vec![current_release(), HostOptions::default(), HostOptions::default()];
    let mut mesh = Mesh::with(Cluster::with(hosts, 6, Faults::default()));
    assert_eq!(mesh.set(0), [0]);
    mesh.run_to(2, 30);
    mesh.assert_ran(1..=2);
}

#[test]
fn a_schedule_outlasts_its_release_and_stops_at_a_revocation() {
    let mut mesh = Mesh::of(3, 7);
    mesh.plan.job.release =
        mesh.cluster.world.release("program", 1, BEGIN - DAY, minute(2) + secs(30)).into();
    mesh.set(0);
    mesh.run_to(3, 30);
    assert_eq!(mesh.report(1).problems, []);
    mesh.run_to(4, 30);
    let operator = mesh.cluster.world.operator.public();
    let revocation = mesh.cluster.world.revocation(operator, mesh.cluster.wall());
    mesh.cluster.submit_record(0, revocation);
    mesh.run_to(6, 30);
    assert_eq!(mesh.report(2).problems, [Problem::OperatorRevoked(operator)]);
    mesh.assert_ran(1..=4);
}

#[test]
fn only_due_ticks_of_the_current_version_are_admitted() {
    let mut mesh = Mesh::of(4, 8);
    mesh.plan.cron = "*/5 * * * *".into();
    let coordinators = mesh.set(0);
    let sender = mesh.others(&coordinators)[0];
    let is_schedule = |record: &&orbweave_state::record::Record| Schedule::of(record).is_some();
    let record = mesh.cluster.hosts[0].up().unwrap().records().find(is_schedule).unwrap().clone();
    let request = |mesh: &mut Mesh, tick: u64| {
        let ticket = orbweave_core::schedules::ticket_of_tick(&record, minute(tick));
        let (from, bytes) =
            (mesh.cluster.hosts[sender].id, PeerMessage::Job(JobMessage::Take(ticket.into()), None).encode());
        for host in &coordinators {
            mesh.cluster
                .send_input(*host, orbweave_core::interface::Input::Message { from, bytes: bytes.clone() });
        }
        mesh.cluster.run(secs(10));
    };
    mesh.run_to(6, 0);
    // Before the schedule began, not a tick, a tick that already has its job, and a tick in the future.
    [0, 3, 5, 10].into_iter().for_each(|tick| request(&mut mesh, tick));
    mesh.change(0, REMOVAL).unwrap();
    mesh.run_to(11, 0);
    request(&mut mesh, 10);
    mesh.assert_ran([5]);
}
