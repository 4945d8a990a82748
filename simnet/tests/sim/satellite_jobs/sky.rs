//! A mesh of stations, four by default, and some satellites. Times are seconds since the start of the run.

use crate::{assert_no_violations, secs};
use orbweave_core::contacts::LinkCapacity;
use orbweave_core::job::outcome::Conclusion;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::link_plan::{LinkPlan, PlannedPass};
use orbweave_model::Mono;
use orbweave_simnet::link::{Contacts, LinkModel, OneByOne, Route, Uniform};
use orbweave_simnet::{BEGIN, Cluster, Faults, HostOptions, JobShape, World, check};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The first satellite's host. The hosts before it are stations, and the first three coordinate the jobs.
pub const SAT: usize = 4;
pub const OTHER_SAT: usize = 5;
pub const SMALL: JobShape =
    JobShape { component_bytes: 50_000, input_bytes: 0, running_time: secs(1), output_bytes: 1_000 };

#[derive(Clone, Copy)]
pub struct Pass {
    station: usize,
    begins: u64,
    ends: u64,
    works: bool,
}

pub fn pass(station: usize, begins: u64, ends: u64) -> Pass {
    Pass { station, begins, ends, works: true }
}

/// Returns a pass that is in the satellite's plan, but carries nothing.
pub fn failing(station: usize, begins: u64, ends: u64) -> Pass {
    Pass { station, begins, ends, works: false }
}

pub struct Sky {
    pub cluster: Cluster,
    seed: u64,
}

impl Sky {
    /// Runs the first 20 s of a mesh with one satellite per table. Contacts carry 100 kB/s up and 200 kB/s down.
    pub fn new(seed: u64, tables: &[&[Pass]]) -> Self {
        Self::with_budget(seed, tables, None)
    }

    pub fn with_budget(seed: u64, tables: &[&[Pass]], pass_bytes_max: Option<u64>) -> Self {
        Self::with_stations(seed, SAT, tables, pass_bytes_max)
    }

    /// Like `with_budget`, but the first satellite's host is `stations` instead of [`SAT`].
    pub fn with_stations(
        seed: u64,
        stations: usize,
        tables: &[&[Pass]],
        pass_bytes_max: Option<u64>,
    ) -> Self {
        let world = World::new(seed);
        let (mut hosts, mut links) = (vec![HostOptions::default(); stations], BTreeMap::new());
        for (satellite, table) in (stations..).zip(tables) {
            let planned = |pass: &Pass| PlannedPass {
                begins: BEGIN + secs(pass.begins),
                ends: BEGIN + secs(pass.ends),
                host: Some(world.node_key(&format!("node-{}", pass.station)).node_id()),
            };
            hosts.push(HostOptions {
                plan: Some(LinkPlan {
                    passes: Some(table.iter().map(planned).collect()),
                    ..LinkPlan::default()
                }),
                labels: ["tier=orbit".parse().unwrap()].into_iter().collect(),
                ..HostOptions::default()
            });
            for peer in 0..satellite {
                let working = table.iter().filter(|pass| pass.works && pass.station == peer);
                let windows = working.map(|pass| (Mono(0) + secs(pass.begins), Mono(0) + secs(pass.ends)));
                let model = LinkModel::orbit().contacts(Contacts::new(windows.collect()));
                let route = Route { model: Arc::new(model), extra: Duration::from_millis(10) };
                let (a, b) = (satellite as u32, peer as u32);
                links.extend([((a, b), route.clone()), ((b, a), route)]);
            }
        }
        let topology = OneByOne { other: Box::new(Uniform::new(LinkModel::wan())), links };
        let mut cluster = Cluster::across(topology, hosts, seed, Faults::default());
        let capacity = LinkCapacity {
            uplink_bytes_per_s: Some(100_000),
            downlink_bytes_per_s: Some(200_000),
            pass_bytes_max,
        };
        (stations..cluster.hosts.len()).for_each(|i| cluster.set_link_capacity(i, capacity));
        cluster.preload_satellite_records();
        (0..cluster.hosts.len()).for_each(|i| cluster.join(i));
        cluster.run(secs(20));
        Self { cluster, seed }
    }

    pub fn run_to(&mut self, time: u64) {
        self.cluster.run_until(Mono(0) + secs(time));
    }

    /// Submits a job that needs a satellite to the first station. Returns the command id and the job.
    pub fn submit(&mut self, name: &str, shape: JobShape, deadline: u64) -> (u64, JobSpec) {
        let mut spec = self.cluster.shaped_job(name, shape, &[0, 1, 2]);
        (spec.requires, spec.deadline) = ("tier=orbit".parse().unwrap(), BEGIN + secs(deadline));
        (self.cluster.submit_shaped_job(0, name, &spec), spec)
    }

    pub fn conclusion(&self, name: &str) -> Option<Conclusion> {
        check::jobs_told(&self.cluster, name)?.0.remove(&0)
    }

    /// Asserts that a job's result becomes final within `span`, and returns the host that signed it.
    #[track_caller]
    pub fn expect_result(&mut self, name: &str, span: Range<u64>) -> usize {
        while self.conclusion(name).is_none() && self.cluster.time() < secs(span.end) {
            self.cluster.run(Duration::from_millis(250));
        }
        let (conclusion, time) = (self.conclusion(name), self.cluster.time());
        let Some(Conclusion::Ran(receipt)) = conclusion else {
            panic!(
                "{name} is {conclusion:?} at {time:?}: {:?}\n{}",
                self.cluster.hosts[0].replies,
                self.story()
            )
        };
        assert!(time >= secs(span.start), "{name} ended at {time:?}\n{}", self.story());
        let author = self.cluster.read(&receipt).unwrap().id().author;
        self.cluster.host_of(&author.into()).unwrap()
    }

    /// Returns the seed and the latest events.
    pub fn story(&self) -> String {
        format!("seed {}\n{}", self.seed, self.cluster.story(60))
    }

    /// Runs the checkers' final checks, and asserts that nothing was violated.
    pub fn finish(mut self) {
        self.cluster.conclude();
        assert_no_violations(&self.cluster);
    }
}
