//! A simulation run in two phases: first, faults are injected while checkers observe; then all faults are
//! healed and the mesh must converge.
//!
//! ```
//! use orbweave_simnet::{FaultOptions, Run, RunOptions};
//!
//! let faults = FaultOptions { faults_s: 60, ..FaultOptions::default() };
//! let report = Run::new(3, &RunOptions { nodes: 5, faults }).execute();
//! assert!(report.converged && report.violations.is_empty(), "{report:?}");
//! ```

mod apply;
mod boot;
mod concurrent;
mod disk_faults;
mod expect;
mod failure_detection;
mod fill_rate;
mod heal;
mod measure;
mod operator;
mod publish;
mod reconvergence;
mod report;
mod satellites;
mod stability;
mod stopwatch;
mod voters;

pub use crate::decision_timer::WallClock;
pub use fill_rate::Filled;
pub use measure::{Coverage, Quantiles, Recovery};
pub use reconvergence::Reunion;
pub use report::{Bytes, Report};
pub use stopwatch::Measurement;

use crate::check::{SurplusReplicaChecker, Violation};
use crate::cluster::Cluster;
use crate::decision_timer::ProcessingTimer;
use crate::hooks::Checker;
use crate::schedule::{
    ConnectivityPlan, DataAction, Expect, Expectation, FaultOptions, PathAction, Scenario, Schedule,
    StorageTestPlan,
};
use apply::OperatorLog;
use measure::{MetricsObserver, RunMetrics};
use orbweave_model::{Branch, Mono};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;
use stopwatch::Stopwatch;

/// Maximum time for a healed mesh to converge.
///
/// This is derived from the longest legitimate chain of delays: detecting a dead link (10 s), the maximum
/// redial backoff (60 s), reconciliation (30 s), the maximum restart backoff (60 s), fetching a component
/// over a shared link and compiling it (30 s), repeating a failed offer (10 s), and draining the superseded
/// replica. The sum is doubled, because the chain may occur twice in a row.
pub const CONVERGE_WITHIN: Duration = Duration::from_secs(400);
/// Replaces [`CONVERGE_WITHIN`] in runs with malicious members. A message with a forged hop count waits 60 s
/// on each of four nodes between zones, and a forged recipient's subscription is then rechecked for 183 s. That
/// starts again if the recipient is handed over to a returning member meanwhile.
const CONVERGE_AFTER_ATTACK_WITHIN: Duration = Duration::from_secs(720);
/// Intervals between convergence checks. The first applies until the mesh converges, and the second while
/// confirming that it stays converged.
const CONVERGENCE_CHECK_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_secs(2));
/// Number of hosts above which convergence is checked less often, because checking ten thousand hosts takes
/// seconds.
const LARGE_CLUSTER_HOST_THRESHOLD: usize = 300;
/// Interval at which the simulated operator resubmits rejected requests.
const RESUBMIT_INTERVAL: Duration = Duration::from_secs(30);
/// How long the convergence checks must keep passing before the mesh counts as converged.
const CONVERGENCE_CONFIRMATION_TIME: Duration = Duration::from_secs(20);

/// Parameters for generating a random run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunOptions {
    /// Number of nodes.
    pub nodes: u32,
    /// The faults that may be generated.
    pub faults: FaultOptions,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { nodes: 20, faults: FaultOptions::default() }
    }
}

/// A configured simulation run that has not been executed yet.
pub struct Run {
    seed: u64,
    schedule: Schedule,
    network_paths_plan: Option<ConnectivityPlan>,
    stored_data_plan: Option<StorageTestPlan>,
    checkers: Option<Vec<Box<dyn Checker>>>,
    extra_checkers: Vec<Box<dyn Checker>>,
    record_all_events: bool,
    stop_on_violation: bool,
    clock: Option<WallClock>,
}

impl Run {
    /// Generates a random run from a seed.
    pub fn new(seed: u64, options: &RunOptions) -> Self {
        Self::of(Schedule::draw(seed, options.nodes, &options.faults), seed)
    }

    /// Creates a run from a schedule. The seed determines everything that the schedule leaves unspecified.
    pub fn of(schedule: Schedule, seed: u64) -> Self {
        Self {
            seed,
            schedule: schedule.with_random_faults(seed),
            network_paths_plan: None,
            stored_data_plan: None,
            checkers: None,
            extra_checkers: Vec::new(),
            record_all_events: false,
            stop_on_violation: false,
            clock: None,
        }
    }

    /// Creates a run from a complete scenario, including its `[paths]` and `[data]` tables.
    #[doc(hidden)]
    pub fn from_scenario(scenario: Scenario, seed: u64) -> Self {
        let Scenario { mut schedule, paths, data } = scenario;
        let end_ms = paths
            .as_ref()
            .map_or(0, ConnectivityPlan::end_ms)
            .max(data.as_ref().map_or(0, StorageTestPlan::end_ms));
        schedule.faults_s = schedule.faults_s.max(end_ms.div_ceil(1_000));
        Self { network_paths_plan: paths, stored_data_plan: data, ..Self::of(schedule, seed) }
    }

    /// Sets the clock that measures the run's real time.
    pub fn timed_by(self, clock: WallClock) -> Self {
        Self { clock: Some(clock), ..self }
    }

    /// Replaces the default checkers with `checkers`.
    pub fn with_checkers(self, checkers: Vec<Box<dyn Checker>>) -> Self {
        Self { checkers: Some(checkers), ..self }
    }

    /// Adds a checker.
    pub fn add_checker(mut self, checker: Box<dyn Checker>) -> Self {
        self.extra_checkers.push(checker);
        self
    }

    /// Records all node events for [`Report::story`].
    pub fn telling_all(self) -> Self {
        Self { record_all_events: true, ..self }
    }

    /// Makes the run stop at the first violation and skip the recovery phase. This suits callers that
    /// repeatedly test only whether a run fails.
    pub fn until_broken(self) -> Self {
        Self { stop_on_violation: true, ..self }
    }

    /// Returns the run's cluster with its hosts started, for callers that advance time manually.
    pub fn into_cluster(self) -> Cluster {
        let mut cluster = boot::build_cluster(&self.schedule, self.seed);
        if let Some(plan) = &self.network_paths_plan {
            cluster.enable_path_simulation(plan);
            cluster.add_checker(Box::<SurplusReplicaChecker>::default());
        }
        self.stored_data_plan.iter().for_each(|plan| cluster.enable_storage_clients(plan));
        boot::start_initial_hosts(&mut cluster, &self.schedule);
        cluster
    }

    /// Returns the run's schedule.
    pub fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    /// Executes the run. A panic in a node is reported as a violation.
    pub fn execute(self) -> Report {
        let (seed, name) = (self.seed, self.schedule.name.clone());
        let nodes = self.schedule.host_names().len();
        // Discard the counts of earlier work on this thread.
        Branch::take_counts();
        catch_unwind(AssertUnwindSafe(|| self.run())).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<String>().cloned();
            let message = message.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            Report::from_panic(name, seed, nodes, message.unwrap_or_else(|| "a node panicked".into()))
        })
    }

    fn run(self) -> Report {
        let Self {
            seed,
            schedule,
            network_paths_plan: paths,
            stored_data_plan: data,
            checkers,
            extra_checkers,
            record_all_events,
            stop_on_violation,
            clock,
        } = self;
        let mut cluster = boot::build_cluster(&schedule, seed);
        if let Some(plan) = &paths {
            cluster.enable_path_simulation(plan);
            cluster.add_checker(Box::<SurplusReplicaChecker>::default());
        }
        data.iter().for_each(|plan| cluster.enable_storage_clients(plan));
        let fills = |e: &Expectation| matches!(e.that, Expect::FilledWithin { .. });
        if let Some(clock) = clock.clone().filter(|_| schedule.expectations.iter().any(fills)) {
            cluster.processing_timer = ProcessingTimer::with_clock(clock);
        }
        let stopwatch = Stopwatch::new(clock.unwrap_or_else(|| Rc::new(|| 0.0)));
        if let Some(checkers) = checkers.or_else(|| (!schedule.watched).then(Vec::new)) {
            cluster = cluster.with_checkers(checkers);
        }
        extra_checkers.into_iter().for_each(|checker| cluster.add_checker(checker));
        let measured = Rc::new(RefCell::new(RunMetrics::for_schedule(&schedule, record_all_events)));
        cluster.add_checker(Box::new(MetricsObserver(measured.clone())));
        cluster.stop_on_violation = stop_on_violation;
        let mut stage = ActiveRun {
            cluster,
            operator_log: OperatorLog::default(),
            metrics: measured,
            stopwatch,
            failed_expectations: Vec::new(),
            pending_operator_actions: Vec::new(),
            last_disk_fault: None,
        };
        boot::start_initial_hosts(&mut stage.cluster, &schedule);
        stage.run_fault_phase(&schedule, (paths.as_ref(), data.as_ref()), seed);
        if !schedule.healed {
            stage.check_final_expectations(&schedule, None);
        }
        if stage.should_stop() || !schedule.healed {
            return stage.into_report(schedule, seed, None, None);
        }
        stage.remove_all_faults(&schedule);
        let was_attacked = !stage.cluster.malicious_hosts.is_empty();
        let default_limit = if was_attacked { CONVERGE_AFTER_ATTACK_WITHIN } else { CONVERGE_WITHIN };
        let limit = schedule.converge_within_s.map_or(default_limit, Duration::from_secs);
        let timeout_error = |after: &str| {
            let after = after.to_owned();
            move |why: String| format!("{why} (still the case {limit:?} after {after})")
        };
        let mut outcome = stage.run_until_converged(limit).map_err(timeout_error("all faults were removed"));
        let took = outcome.as_ref().ok().copied();
        if let (Ok(_), Some(calm_s)) = (&outcome, schedule.calm_s) {
            let calm = stage.run_stability_phase(Duration::from_secs(calm_s), limit, seed);
            outcome = calm.map_err(timeout_error("a node was killed and restarted in the stability phase"));
        }
        stage.check_final_expectations(&schedule, took);
        stage.cluster.conclude();
        stage.into_report(schedule, seed, took, outcome.err())
    }
}

/// The state of a run in progress.
struct ActiveRun {
    cluster: Cluster,
    operator_log: OperatorLog,
    metrics: Rc<RefCell<RunMetrics>>,
    stopwatch: Stopwatch,
    /// Expectations of the scenario that were not met.
    failed_expectations: Vec<Violation>,
    /// Operator actions from the scenario's `[data]` table whose precondition does not hold yet.
    pending_operator_actions: Vec<DataAction>,
    last_disk_fault: Option<disk_faults::InjectedDiskFault>,
}

impl ActiveRun {
    /// Returns whether the run should stop early because of a violation.
    fn should_stop(&self) -> bool {
        self.cluster.stop_on_violation
            && !(self.cluster.violations().is_empty() && self.failed_expectations.is_empty())
    }

    fn now_ms(&self) -> u64 {
        self.cluster.time().as_millis() as u64
    }

    fn run_until_ms(&mut self, at_ms: u64) {
        let end = Mono(0) + Duration::from_millis(at_ms);
        while !self.pending_operator_actions.is_empty() && Mono(0) + self.cluster.time() < end {
            self.cluster
                .run_until((Mono(0) + self.cluster.time() + operator::PENDING_ACTION_POLL_INTERVAL).min(end));
            self.poll_pending_operator_actions();
        }
        while self.metrics.borrow().reconvergence_tracker.is_some() && Mono(0) + self.cluster.time() < end {
            let next = Mono(0) + self.cluster.time() + reconvergence::RECONVERGENCE_POLL_INTERVAL;
            self.cluster.run_until(next.min(end));
            self.metrics.borrow_mut().poll_reconvergence(&self.cluster);
        }
        self.cluster.run_until(end);
    }

    /// Runs the fault phase.
    fn run_fault_phase(
        &mut self,
        schedule: &Schedule,
        (paths, data): (Option<&ConnectivityPlan>, Option<&StorageTestPlan>),
        seed: u64,
    ) {
        let mut agenda: Vec<(u64, ScheduledItem<'_>)> = Vec::new();
        // An expectation with the same time as an event is checked before the event.
        let timed = schedule
            .expectations
            .iter()
            .filter_map(|e| Some((e.at_ms?, ScheduledItem::Expectation(&e.that))));
        agenda.extend(timed);
        agenda.extend(schedule.events.iter().map(|event| (event.at_ms, ScheduledItem::Event(event))));
        let path_events = paths.into_iter().flat_map(|plan| &plan.events);
        agenda.extend(path_events.map(|event| (event.at_ms, ScheduledItem::PathFault(&event.action))));
        let data_events = data.into_iter().flat_map(|plan| &plan.events);
        agenda.extend(data_events.map(|event| (event.at_ms, ScheduledItem::OperatorAction(&event.action))));
        if let Some(kills) = &schedule.kills {
            agenda.extend((0..kills.count).map(|k| {
                (
                    kills.from_ms + kills.every_ms * u64::from(k),
                    ScheduledItem::KillRandomReplicaHost(kills.back_after_ms),
                )
            }));
        }
        if let Some(window) = &schedule.measured {
            agenda.extend([
                (window.from_ms, ScheduledItem::MeasurementBoundary),
                (window.to_ms, ScheduledItem::MeasurementBoundary),
            ]);
        }
        agenda.sort_by_key(|(at, _)| *at);
        let mut victims = crate::dice::Dice::new(seed).child(KILL_RNG_STREAM);
        let mut restarts: std::collections::VecDeque<(u64, usize)> = std::collections::VecDeque::new();
        for (at, item) in agenda {
            if self.should_stop() {
                return;
            }
            while let Some(&(when, host)) = restarts.front().filter(|(when, _)| *when <= at) {
                restarts.pop_front();
                self.run_until_ms(when);
                self.start_host(host);
            }
            self.run_until_ms(at);
            match item {
                ScheduledItem::Event(event) => self.apply_event(event),
                ScheduledItem::OperatorAction(action) => self.perform_or_queue_operator_action(action),
                ScheduledItem::MeasurementBoundary => {
                    self.stopwatch.record_snapshot(&self.cluster, &self.metrics.borrow().contact_times)
                }
                ScheduledItem::Expectation(expectation) => self.check_expectation_now(expectation),
                ScheduledItem::KillRandomReplicaHost(back_after) => {
                    if let Some(host) = self.kill_random_replica_host(&mut victims) {
                        restarts.push_back((at + back_after, host));
                    }
                }
                ScheduledItem::PathFault(PathAction::ChangeAddress(name)) => {
                    self.cluster.host_named(name).into_iter().for_each(|i| self.cluster.change_address(i));
                }
                ScheduledItem::PathFault(PathAction::CrashRelay { back_after_ms }) => {
                    if let Some(relay) = self.cluster.busiest_relay() {
                        self.cluster.count_path_event("relay-crash");
                        self.cluster.kill(relay);
                        restarts.push_back((at + back_after_ms, relay));
                        restarts.make_contiguous().sort_by_key(|(when, _)| *when);
                    }
                }
            }
        }
        for (when, host) in restarts {
            self.run_until_ms(when);
            self.start_host(host);
        }
        self.run_until_ms(schedule.faults_end_ms());
    }

    /// Runs until the mesh converges and stays converged. Returns the time it took to converge, or the
    /// condition that is still unmet after `limit`.
    fn run_until_converged(&mut self, limit: Duration) -> Result<Duration, String> {
        let start = self.cluster.time();
        let (mut converged_since, mut resubmit_at) = (None, RESUBMIT_INTERVAL);
        loop {
            let now = self.cluster.time().saturating_sub(start);
            if self.should_stop() {
                return Err("the run stopped at an earlier violation".into());
            }
            self.poll_pending_operator_actions();
            match self.check_converged() {
                Ok(()) => {
                    let since = *converged_since.get_or_insert(now);
                    if now.saturating_sub(since) >= CONVERGENCE_CONFIRMATION_TIME {
                        return Ok(since);
                    }
                }
                Err(why) if now >= limit => return Err(why),
                Err(_) => {
                    converged_since = None;
                    if now >= resubmit_at {
                        self.repeat_rejected_deploys();
                        self.repeat_lost_drains();
                        self.move_data_out_of_exhausted_zones();
                        self.resubmit_rejected_records();
                        resubmit_at = now + RESUBMIT_INTERVAL;
                    }
                }
            }
            let large = self.cluster.hosts.len() > LARGE_CLUSTER_HOST_THRESHOLD;
            self.cluster.run(match converged_since {
                _ if large => CONVERGENCE_CONFIRMATION_TIME / 2,
                Some(_) => CONVERGENCE_CHECK_INTERVALS.1,
                None => CONVERGENCE_CHECK_INTERVALS.0,
            });
        }
    }
}

/// Id of the random number stream that selects the hosts to kill.
const KILL_RNG_STREAM: u64 = 21;

enum ScheduledItem<'a> {
    Event(&'a crate::schedule::Timed),
    Expectation(&'a crate::schedule::Expect),
    KillRandomReplicaHost(u64),
    PathFault(&'a PathAction),
    OperatorAction(&'a DataAction),
    /// The start or end of a measurement window.
    MeasurementBoundary,
}
