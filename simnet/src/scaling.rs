//! Replays a trace of invocations against one service in two zones, with or without scaling.
//!
//! The nodes decide as real ones do. The requests are modelled: each takes a permit of a replica in reach, preferably
//! in its own zone, and is shed if it gets none in time.

use crate::link::{LinkModel, Sites};
use crate::{Cluster, Faults, HostOptions};
use orbweave_core::interface::Input;
use orbweave_core::workload::WorkloadOptions;
use orbweave_core::{ServingReport, WorkloadSpec};
use orbweave_model::InstanceId;
use orbweave_model::uses::Autoscale;
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of the service.
pub const SERVICE: &str = "functions";
/// The number of concurrent calls of one replica.
pub const CONCURRENCY: u32 = 4;
/// The hosts of each zone.
pub const ZONES: [[usize; 3]; 2] = [[0, 1, 2], [3, 4, 5]];
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
const STEPS_PER_SECOND: u32 = 10;
const STEP: Duration = Duration::from_millis(100);

/// One request of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Invocation {
    /// The time since the start of the trace.
    pub at: Duration,
    /// The time for which it holds a permit.
    pub duration: Duration,
}

/// Parses a file in the format of the Azure Functions invocation trace of 2021, and sorts it by time.
pub fn parse_trace(text: &str) -> Result<Vec<Invocation>, String> {
    let parse = |(number, line): (usize, &str)| {
        let seconds = |text: &str| Duration::try_from_secs_f64(text.trim().parse().ok()?).ok();
        let mut columns = line.split(',').skip(2).map(seconds);
        let times = columns.next().flatten().zip(columns.next().flatten());
        let (end, duration) =
            times.ok_or_else(|| format!("line {}: expected app,func,end_timestamp,duration", number + 1))?;
        Ok(Invocation { at: end.saturating_sub(duration), duration })
    };
    let lines = text.lines().enumerate().skip(1).filter(|(_, line)| !line.trim().is_empty());
    let mut trace = lines.map(parse).collect::<Result<Vec<_>, String>>()?;
    trace.sort_unstable();
    Ok(trace)
}

/// Returns the number of replicas that serve the peak of a trace which every zone receives.
pub fn replicas_for_peak(trace: &[Invocation]) -> u32 {
    let mut changes: Vec<_> =
        trace.iter().flat_map(|call| [(call.at, 1), (call.at + call.duration, -1)]).collect();
    changes.sort_unstable();
    let running = changes.iter().scan(0, |running: &mut i32, (_, change)| {
        *running += change;
        Some(*running)
    });
    (running.max().unwrap_or(0).unsigned_abs() * ZONES.len() as u32).div_ceil(CONCURRENCY)
}

/// The sums over a replay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The requests that arrived.
    pub requests: u64,
    /// The requests that got no permit in time.
    pub shed: u64,
    /// The time for which requests waited.
    pub waiting_time: Duration,
    /// The time for which replicas ran.
    pub replica_time: Duration,
    /// The highest number of running replicas.
    pub replicas_max: usize,
}

type Replica = (usize, InstanceId);

/// A mesh that runs the service, with the requests in progress.
pub struct Replay {
    /// The simulated mesh.
    pub cluster: Cluster,
    /// The sums so far.
    pub totals: Totals,
    /// The first specification.
    pub(crate) spec: WorkloadSpec,
    /// A replica that has one of these variables fails every request.
    pub(crate) failing_variables: Vec<(String, String)>,
    /// Whether all requests fail.
    pub(crate) is_backend_down: bool,
    options: WorkloadOptions,
    /// The zone, the arrival time and the duration of each waiting request.
    waiting: Vec<(usize, Duration, Duration)>,
    /// The end of each running call.
    calls: Vec<(Replica, Duration)>,
    reports: BTreeMap<Replica, ServingReport>,
}

impl Replay {
    /// Deploys the service, and waits until it runs.
    pub fn new(seed: u64, replicas: u32, autoscale: Option<Autoscale>) -> Self {
        let site: Vec<u32> = (0..).zip(ZONES).flat_map(|(zone, hosts)| hosts.map(|_| zone)).collect();
        let host = |zone: &u32| HostOptions {
            zone: ["cloud", "factory"][*zone as usize].into(),
            ..HostOptions::default()
        };
        let hosts = site.iter().map(host).collect();
        let topology = Sites { site, inside: LinkModel::lan().into(), between: LinkModel::wan().into() };
        // The checkers expect the specified number of replicas.
        let mut cluster = Cluster::across(topology, hosts, seed, Faults::default()).with_checkers(Vec::new());
        ZONES.into_iter().flatten().for_each(|i| cluster.join(i));
        cluster.run(Duration::from_secs(40));
        let mut options = WorkloadOptions::default();
        options.uses.get_or_insert_default().autoscale = autoscale;
        let spec = WorkloadSpec { concurrency: CONCURRENCY, ..cluster.spec(SERVICE, replicas) };
        cluster.submit_with(0, SERVICE, &spec, &options);
        cluster.run(Duration::from_secs(40));
        Self {
            cluster,
            totals: Totals::default(),
            spec,
            failing_variables: Vec::new(),
            is_backend_down: false,
            options,
            waiting: Vec::new(),
            calls: Vec::new(),
            reports: BTreeMap::new(),
        }
    }

    /// Updates the service through a host.
    pub(crate) fn submit(&mut self, host: usize, spec: &WorkloadSpec) {
        self.cluster.submit_with(host, SERVICE, spec, &self.options);
    }

    /// Returns the running replicas of a zone.
    pub fn replicas_in(&self, zone: usize) -> Vec<Replica> {
        let hosts = self.cluster.up().filter(|(i, _)| ZONES[zone].contains(i));
        hosts
            .flat_map(|(i, host)| {
                host.instances.iter().filter(|(_, of)| of.running).map(move |(id, _)| (i, *id))
            })
            .collect()
    }

    /// Runs for one second. `arrivals` lists the zone and the duration of the requests that arrive at its start.
    pub fn run_second(&mut self, arrivals: impl IntoIterator<Item = (usize, Duration)>) {
        for (zone, duration) in arrivals {
            self.totals.requests += 1;
            self.waiting.push((zone, self.cluster.time(), duration));
        }
        (0..STEPS_PER_SECOND).for_each(|_| self.step());
        for ((host, _), report) in std::mem::take(&mut self.reports) {
            if self.cluster.hosts[host].is_up() {
                self.cluster.send_input(host, Input::Served { reports: vec![report] });
            }
        }
    }

    fn report(&mut self, replica: Replica) -> &mut ServingReport {
        let (instance, error, busy_time) = (replica.1, String::new(), Duration::ZERO);
        self.reports.entry(replica).or_insert(ServingReport {
            instance,
            successes: 0,
            failures: 0,
            error,
            shed: 0,
            busy_time,
        })
    }

    fn step(&mut self) {
        let (now, replicas) = (self.cluster.time(), [self.replicas_in(0), self.replicas_in(1)]);
        for (replica, _) in self.calls.extract_if(.., |(_, end)| *end <= now).collect::<Vec<_>>() {
            let mut env =
                self.cluster.hosts[replica.0].instances.get(&replica.1).into_iter().flat_map(|of| &of.env);
            let fails = self.is_backend_down || env.any(|variable| self.failing_variables.contains(variable));
            let report = self.report(replica);
            *if fails { &mut report.failures } else { &mut report.successes } += 1;
        }
        for (zone, arrived_at, duration) in std::mem::take(&mut self.waiting) {
            let remote =
                replicas[1 - zone].iter().filter(|(host, _)| self.cluster.connected(ZONES[zone][0], *host));
            let rank = |replica: &&Replica| {
                let calls = self.calls.iter().filter(|(on, _)| on == *replica).count() as u32;
                (calls >= CONCURRENCY, !ZONES[zone].contains(&replica.0), calls)
            };
            let best = replicas[zone]
                .iter()
                .chain(remote)
                .min_by_key(rank)
                .map(|replica| (*replica, rank(&replica).0));
            match best {
                Some((replica, false)) => self.calls.push((replica, now + duration)),
                _ if now >= arrived_at + QUEUE_TIMEOUT => {
                    self.totals.shed += 1;
                    best.into_iter().for_each(|(replica, _)| self.report(replica).shed += 1);
                }
                _ => {
                    self.totals.waiting_time += STEP;
                    best.into_iter().for_each(|(replica, _)| self.report(replica).busy_time += STEP);
                    self.waiting.push((zone, arrived_at, duration));
                }
            }
        }
        for (replica, _) in self.calls.clone() {
            self.report(replica).busy_time += STEP;
        }
        let count = replicas[0].len() + replicas[1].len();
        self.totals.replica_time += STEP * count as u32;
        self.totals.replicas_max = self.totals.replicas_max.max(count);
        self.cluster.run(STEP);
    }

    /// Sends every invocation to both zones, which are cut off from each other during the middle third of the trace.
    pub fn run_trace(mut self, trace: &[Invocation]) -> Totals {
        let seconds = trace
            .iter()
            .map(|call| call.at + call.duration.max(QUEUE_TIMEOUT))
            .max()
            .unwrap_or_default()
            .as_secs()
            + 1;
        let mut calls = trace.iter().peekable();
        for second in 0..seconds {
            if second == seconds / 3 {
                self.cluster.partition(&ZONES[1]);
            } else if second == seconds * 2 / 3 {
                self.cluster.heal();
            }
            let due = std::iter::from_fn(|| calls.next_if(|call| call.at.as_secs() <= second));
            self.run_second(due.flat_map(|call| [(0, call.duration), (1, call.duration)]));
        }
        self.totals
    }
}
