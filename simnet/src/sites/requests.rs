//! Runs a service that scales through changes of its load and updates, while nodes crash and two zones are cut apart.
//!
//! A bad revision starts like a good one and then fails every request, so only a trial can find it.

use super::{Checked, Outcome, fail};
use crate::dice::Dice;
use crate::scaling::{CONCURRENCY, Replay, ZONES};
use orbweave_core::WorkloadSpec;
use orbweave_core::workload::Rollout;
use orbweave_model::uses::Autoscale;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

const EPISODE_COUNT: usize = 4;
const FAULTS_S: u64 = 120;
const RECOVERY_S: u64 = 600;
/// Time for which a recovered state must last.
const STEADY_S: u64 = 90;
const REPLICAS_MAX: u32 = 10;
/// The variable that has the generation in which a revision was deployed.
const REVISION: &str = "REVISION";
const CALL_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Episode {
    Load,
    GoodUpdate,
    BadUpdate,
    /// A good update, after which a backend fails all requests for a while.
    BackendFailure,
}

impl Episode {
    const ALL: [Self; 4] = [Self::Load, Self::GoodUpdate, Self::BadUpdate, Self::BackendFailure];

    fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::GoodUpdate => "good-update",
            Self::BadUpdate => "bad-update",
            Self::BackendFailure => "backend-failure",
        }
    }
}

struct RequestsRun {
    replay: Replay,
    dice: Dice,
    /// The last good specification.
    good: WorkloadSpec,
    generation: u64,
    /// The concurrent calls that each zone receives.
    calls: [u64; 2],
    counts: BTreeMap<&'static str, u64>,
    log: String,
}

/// Runs one seed.
pub fn run(seed: u64) -> Outcome {
    let mut dice = Dice::new(seed).child(63);
    let autoscale = Autoscale { replicas_max: REPLICAS_MAX, target_load_percent: 70, down_after_ms: 60_000 };
    let replay = Replay::new(seed, dice.between(1, 3) as u32, Some(autoscale));
    let (good, counts, log) = (replay.spec.clone(), BTreeMap::new(), String::new());
    let mut run = RequestsRun { replay, dice, generation: good.generation, good, calls: [0; 2], counts, log };
    let failure = run.run_episodes().err();
    let story = if failure.is_some() { run.log + &run.replay.cluster.story(200) } else { String::new() };
    Outcome { failure, counts: run.counts, story }
}

impl RequestsRun {
    fn run_episodes(&mut self) -> Checked {
        for _ in 0..EPISODE_COUNT {
            let episode = Episode::ALL[self.dice.below(Episode::ALL.len() as u64) as usize];
            // Together they stay below the target load of the most replicas.
            self.calls = [0, 1].map(|_| self.dice.between(2, 12));
            self.note(episode.name(), format!("{:?} calls", self.calls));
            if episode != Episode::Load {
                self.update(episode == Episode::BadUpdate);
            }
            self.run_faults(episode == Episode::BackendFailure);
            self.recover("revision", Self::check_revision)?;
            self.recover("capacity", Self::check_capacity)?;
        }
        self.calls = [0; 2];
        self.recover("minimum", Self::check_minimum)
    }

    fn update(&mut self, is_bad: bool) {
        self.generation += 1;
        let mut spec = WorkloadSpec { generation: self.generation, ..self.good.clone() };
        spec.env.insert(REVISION.into(), self.generation.to_string());
        spec.rollout = Some(Rollout {
            max_unavailable: self.dice.between(1, 2) as u32,
            settle_ms: 5_000,
            paused: false,
            previous: Some(self.good.revision()),
            attempt: None,
            proven: None,
        });
        let host = self.draw_host();
        self.replay.submit(host, &spec);
        if is_bad {
            self.replay.failing_variables.push((REVISION.into(), self.generation.to_string()));
        } else {
            self.good = spec;
        }
    }

    fn run_faults(&mut self, has_backend_failure: bool) {
        let mut draw_period = |occurs: bool| {
            // The update has left its node by then.
            let start = self.dice.between(3, FAULTS_S / 2);
            occurs.then(|| start..self.dice.between(start + 1, FAULTS_S - 1))
        };
        let [backend, partition, crash] = [has_backend_failure, true, true].map(&mut draw_period);
        let partition = partition.filter(|_| self.dice.chance(500_000));
        let crash = crash.filter(|_| self.dice.chance(700_000));
        let host = self.draw_host();
        for (name, period) in [("backend-down", &backend), ("partition", &partition)] {
            period.iter().for_each(|period| self.note(name, format!("in {period:?} s")));
        }
        crash.iter().for_each(|period| self.note("crash", format!("of host {host} in {period:?} s")));
        for second in 0..FAULTS_S {
            self.replay.is_backend_down = backend.as_ref().is_some_and(|period| period.contains(&second));
            let cluster = &mut self.replay.cluster;
            match &partition {
                Some(period) if period.start == second => cluster.partition(&ZONES[1]),
                Some(period) if period.end == second => cluster.heal(),
                _ => {}
            }
            match &crash {
                Some(period) if period.start == second => cluster.kill(host),
                Some(period) if period.end == second => cluster.start(host),
                _ => {}
            }
            self.run_second();
        }
    }

    /// Runs until `check` has held for a while.
    fn recover(&mut self, checker: &'static str, check: fn(&Self) -> Result<(), String>) -> Checked {
        let mut steady_s = 0;
        for second in 0.. {
            self.run_second();
            match check(self) {
                Err(words) if second >= RECOVERY_S => return fail(checker, words),
                Err(_) => steady_s = 0,
                Ok(()) if steady_s == STEADY_S => break,
                Ok(()) => steady_s += 1,
            }
        }
        Ok(())
    }

    fn check_revision(&self) -> Result<(), String> {
        let (running, wanted) = (self.running_revisions(), self.good.env.get(REVISION));
        let is_right = !running.is_empty() && running.iter().all(|revision| *revision == wanted);
        if is_right { Ok(()) } else { Err(format!("the replicas run {running:?} instead of {wanted:?}")) }
    }

    fn check_capacity(&self) -> Result<(), String> {
        let (count, calls) = (self.running_revisions().len() as u64, self.calls.iter().sum::<u64>());
        let is_enough = count * u64::from(CONCURRENCY) >= calls;
        if is_enough { Ok(()) } else { Err(format!("{count} replicas have {calls} concurrent calls")) }
    }

    fn check_minimum(&self) -> Result<(), String> {
        let (count, wanted) = (self.running_revisions().len(), self.good.replicas as usize);
        if count == wanted { Ok(()) } else { Err(format!("{count} idle replicas run instead of {wanted}")) }
    }

    fn running_revisions(&self) -> Vec<Option<&String>> {
        let instances = self.replay.cluster.up().flat_map(|(_, host)| host.instances.values());
        let variables = instances.filter(|instance| instance.running).map(|instance| &instance.env);
        variables.map(|env| env.iter().find(|(name, _)| name == REVISION).map(|(_, value)| value)).collect()
    }

    fn run_second(&mut self) {
        let calls = self.calls;
        self.replay.run_second((0..2).flat_map(|zone| vec![(zone, CALL_TIME); calls[zone] as usize]));
    }

    fn draw_host(&mut self) -> usize {
        self.dice.below(self.replay.cluster.hosts.len() as u64) as usize
    }

    fn note(&mut self, name: &'static str, details: String) {
        *self.counts.entry(name).or_default() += 1;
        // Writing to a string never fails.
        let _ = writeln!(self.log, "{:5} s: {name}, {details}", self.replay.cluster.time().as_secs());
    }
}
