//! Replaces every machine twice, during faults, and removes each disk as soon as the drain's verdict allows it.
//!
//! The swarm with `--stores` does the same for stores, objects and exclusive data.

use super::{Mesh, current_release, job_at, name};
use crate::{assert_no_violations, secs};
use orbweave_core::WorkloadSpec;
use orbweave_core::copies::Ledger;
use orbweave_core::cordon::Service;
use orbweave_core::job::outcome::{Conclusion, Receipt};
use orbweave_core::workload::Rollout;
use orbweave_model::{Hash, WorkloadName};
use orbweave_simnet::check::{self, jobs_told};
use orbweave_simnet::dice::Dice;
use orbweave_simnet::{BEGIN, Cluster, Faults};
use orbweave_trust::{Release, Strict};
use std::collections::BTreeSet;
use std::time::Duration;

struct Fleet {
    mesh: Mesh,
    dice: Dice,
    seed: u64,
    serving: Vec<usize>,
    /// What must stay on some disk.
    ledger_entries: BTreeSet<(Ledger, Hash)>,
    blobs: BTreeSet<Hash>,
    jobs: Vec<WorkloadName>,
}

impl Fleet {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let size = dice.pick(&[1, 3, 3, 4, 5]).copied().unwrap();
        let mut cluster = Cluster::with(vec![current_release(); 3 * size], seed, Faults::default());
        (size..3 * size).for_each(|spare| cluster.destroy(spare));
        let mut mesh = Mesh::with(cluster);
        mesh.plan.allows_overlap = dice.chance(500_000);
        let (ledger_entries, blobs, jobs) = Default::default();
        let mut fleet = Self { mesh, dice, seed, serving: (0..size).collect(), ledger_entries, blobs, jobs };
        fleet.mesh.set(0);
        let mut previous = None;
        for generation in 1..=2 {
            let cluster = &mut fleet.mesh.cluster;
            let release = cluster.world.release("web", generation, BEGIN, BEGIN + secs(86_400));
            fleet.blobs.insert(Release::read(&release, &Strict).unwrap().blake3);
            let rollout = Rollout {
                max_unavailable: 1,
                settle_ms: 1_000,
                paused: false,
                previous,
                attempt: None,
                proven: None,
            };
            let spec = WorkloadSpec { generation, release, rollout: Some(rollout), ..cluster.spec("web", 1) };
            previous = Some(spec.revision());
            cluster.submit(0, "web", &spec);
            cluster.expect(secs(60), |cluster| check::placed(cluster, "web", 1));
            cluster.run(secs(10));
        }
        fleet
    }

    fn any(&mut self) -> usize {
        self.dice.pick(&self.serving).copied().unwrap()
    }

    /// Runs a job and creates a ticket on the machine that is replaced next.
    fn add_data(&mut self, host: usize) {
        let (job, ticket) = (format!("report-{host}"), Hash::of(&host.to_be_bytes()));
        let mut coordinators = vec![host];
        if self.serving.len() >= 3 && self.dice.chance(700_000) {
            coordinators.extend(self.serving.iter().filter(|other| **other != host).take(2));
        }
        let cluster = &mut self.mesh.cluster;
        cluster.submit_job(host, &job, &cluster.job(1, 1, &coordinators));
        let output = |cluster: &Cluster| match jobs_told(cluster, &job)
            .and_then(|(mut results, _)| results.remove(&0))
        {
            Some(Conclusion::Ran(receipt)) => {
                Ok(Receipt::open(&receipt, cluster.world.mesh, &job.parse().unwrap(), &Strict)
                    .unwrap()
                    .1
                    .output
                    .hash)
            }
            other => Err(format!("{job}: {other:?}")),
        };
        cluster.expect(secs(90), |cluster| output(cluster).map(drop));
        self.blobs.insert(output(cluster).unwrap());
        cluster.add_to_ledger(host, Ledger::Tickets, vec![ticket]);
        self.jobs.push(job.parse().unwrap());
    }

    /// Restarts or cuts off one machine for a few seconds, unless that would leave the schedule without a majority.
    fn inject_fault(&mut self, drained: usize) {
        let victim = if self.dice.chance(500_000) { drained } else { self.any() };
        let (kind, lasts) = (self.dice.below(3), Duration::from_millis(self.dice.between(100, 12_000)));
        let cluster = &mut self.mesh.cluster;
        cluster.run(Duration::from_millis(self.dice.below(3_000)));
        match kind {
            0 => cluster.restart(victim, lasts),
            1 => {
                cluster.partition(&[victim]);
                cluster.run(lasts);
                cluster.heal();
            }
            _ => {}
        }
    }

    fn replace(&mut self, old: usize, new: usize) {
        self.add_data(old);
        self.mesh.cluster.boot(new);
        self.serving.push(new);
        self.mesh.cluster.expect(secs(90), check::members_agree);
        self.serving.retain(|host| *host != old);
        self.mesh.set_service(old, Service::Drained);
        self.mesh.cluster.run(secs(1));
        self.inject_fault(old);
        let entry = if self.dice.chance(300_000) { old } else { self.any() };
        let cluster = &mut self.mesh.cluster;
        // The verdict on a node that seems to be down is not one about its disk.
        cluster.expect(secs(300), |cluster| match cluster.assess_drain(entry, old) {
            Some(verdict)
                if verdict.blockers.is_empty()
                    && !verdict.notes.iter().any(|note| note.contains("is not running")) =>
            {
                Ok(())
            }
            verdict => Err(format!("seed {}: {verdict:?}", self.seed)),
        });
        self.ledger_entries.extend(cluster.files_of(old).0);
        cluster.destroy(old);
        self.assert_nothing_lost(old);
    }

    fn assert_nothing_lost(&self, removed: usize) {
        let (cluster, context) = (&self.mesh.cluster, format!("seed {}, node-{removed}", self.seed));
        let disks = || self.serving.iter().map(|host| cluster.files_of(*host));
        for entry in &self.ledger_entries {
            assert!(disks().any(|(ledgers, _)| ledgers.contains(entry)), "{context}: lost {entry:?}");
        }
        for blob in &self.blobs {
            assert!(disks().any(|(_, blobs)| blobs.contains(blob)), "{context}: lost the blob {blob}");
        }
        for job in &self.jobs {
            let has_copy =
                |host: &usize| !cluster.hosts[*host].up().unwrap().finished_job_copies(Some(job)).is_empty();
            let is_coordinated =
                jobs_told(cluster, job.as_str()).is_some_and(|(results, _)| results.contains_key(&0));
            assert!(is_coordinated || self.serving.iter().any(has_copy), "{context}: lost the job {job}");
        }
    }
}

fn replace_every_machine_twice(seed: u64) {
    let mut fleet = Fleet::new(seed);
    let size = fleet.serving.len();
    (0..2 * size).for_each(|old| fleet.replace(old, old + size));
    let last = fleet.mesh.cluster.time().as_secs() / 60 + 2;
    fleet.mesh.run_to(last, 30);
    assert_no_violations(&fleet.mesh.cluster);
    let missed: Vec<u64> =
        (1..=last).filter(|tick| !fleet.mesh.runs.borrow().contains_key(&job_at(*tick))).collect();
    assert_eq!(missed, [0; 0], "seed {seed}: missed ticks\n{}", fleet.mesh.cluster.story(40));
    let report = fleet.mesh.report(fleet.serving[0]);
    assert_eq!((report.name, report.problems), (name(), Vec::new()), "seed {seed}");
}

#[test]
fn replacing_every_machine_twice_loses_no_copy_and_no_tick() {
    // In 66230216 and 66230245, a cut-off coordinator admits a tick that the others have taken over.
    // In the last three, a coordinator misses a tick, and another is drained before the job has finished.
    (0..6).chain([66_230_216, 66_230_245, 112, 55_120_092, 55_120_171]).for_each(replace_every_machine_twice);
}

#[test]
#[ignore = "slow: `.ci/night` runs it"]
fn many_seeds_of_replacements() {
    let first: u64 = std::env::var("ORBWEAVE_FIRST_SEED").map_or(100, |seed| seed.parse().unwrap());
    let fails = |seed: &u64| std::panic::catch_unwind(|| replace_every_machine_twice(*seed)).is_err();
    assert_eq!((first..first + 300).filter(fails).collect::<Vec<_>>(), [0; 0], "these seeds fail");
}
