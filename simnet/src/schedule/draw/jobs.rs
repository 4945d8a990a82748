//! Generates jobs.
//!
//! An accepted job finishes if a quorum of its coordinators restarts with their disks and none is malicious.
//! Jobs are therefore generated after the faults, with coordinators chosen from hosts that meet these
//! conditions.

use super::ScheduleGenerator;
use crate::dice::Dice;
use crate::schedule::{Action, Hosts, Timed};
use orbweave_core::job::ticket::STEWARDS_MAX;
use std::collections::BTreeSet;

/// Probability that a generated schedule has jobs, in parts per million.
const JOBS_PROBABILITY_PPM: u32 = 500_000;

impl ScheduleGenerator<'_> {
    /// Adds jobs at random times in the fault phase.
    pub(super) fn add_jobs(&mut self, dice: &mut Dice) {
        let o = self.options;
        // Hosts with capacity for only one or two replicas can never run a task.
        let low_capacity = self.hosts.iter().any(|host| host.cpu_milli.is_some());
        if o.jobs == 0 || low_capacity || !dice.chance(JOBS_PROBABILITY_PPM) {
            return;
        }
        let mut reliable = self.reliable_hosts();
        // A node of the first release does not notice that it has lost its database, and votes again.
        reliable.retain(|host| !host.previous_version || !self.loses_database(&host.name));
        let Some(home) = dice.pick(&reliable) else { return };
        let same_zone = reliable.iter().filter(|host| host.zone == home.zone);
        let same_zone: Vec<String> = same_zone.map(|host| host.name.clone()).collect();
        // Jobs whose output other jobs may read: name, number of tasks, batch size.
        let mut sources: Vec<(String, u32, u32)> = Vec::new();
        let count = dice.between(1, o.jobs.into());
        let mut times: Vec<u64> =
            (0..count).map(|_| dice.between(o.quiet_s * 1_000, o.faults_s * 1_000)).collect();
        times.sort_unstable();
        for (n, at_ms) in times.into_iter().enumerate() {
            let mut coordinators = same_zone.clone();
            dice.shuffle(&mut coordinators);
            coordinators.truncate(if same_zone.len() < STEWARDS_MAX { 1 } else { STEWARDS_MAX });
            let (job, node) = (format!("job-{n}"), dice.pick(&same_zone).cloned().unwrap_or_default());
            let source = dice.pick(&sources).cloned().filter(|_| dice.chance(300_000));
            let (from, tasks, batch_size) = match source {
                Some((from, tasks, batch_size)) => (Some(from), tasks, batch_size),
                None => (None, dice.between(1, 60) as u32, dice.between(1, 10) as u32),
            };
            if from.is_none() {
                sources.push((job.clone(), tasks, batch_size));
            }
            let action = Action::RunJob { job, node, tasks, lot: batch_size, stewards: coordinators, from };
            self.events.push(Timed { at_ms, action, part_of: None });
        }
    }

    pub(super) fn loses_database(&self, host: &str) -> bool {
        self.events.iter().any(
            |event| matches!(&event.action, Action::DeleteStore(node) | Action::RestoreBackup(node) if node == host),
        )
    }

    /// Returns the hosts that keep their disks and keys and are never malicious.
    pub(super) fn reliable_hosts(&self) -> Vec<Hosts> {
        let revoked: BTreeSet<&str> = (self.events.iter())
            .filter_map(|event| match &event.action {
                Action::RevokeNode { node, .. } => Some(node.as_str()),
                _ => None,
            })
            .collect();
        let is_reliable = |i: &usize| !self.lost_hosts.contains(i) && !self.malicious_hosts.contains(i);
        let hosts = (0..self.initial_host_count).filter(is_reliable).map(|i| &self.hosts[i]);
        hosts.filter(|host| !revoked.contains(host.name.as_str())).cloned().collect()
    }
}
