//! The recovery phase: all faults are removed, and the mesh must converge.

use super::ActiveRun;
use crate::check;
use crate::host::Host;
use crate::link::Weather;
use crate::schedule::Schedule;
use orbweave_model::{Mono, limit};

impl ActiveRun {
    /// Repairs links, disks and executors, ends packet loss, removes adversaries, restarts crashed hosts and
    /// thaws frozen ones. Clocks are not corrected.
    ///
    /// Hosts that were revoked, controlled by an adversary or replaced stay off. Operators resubmit any
    /// records that were lost.
    pub fn remove_all_faults(&mut self, schedule: &Schedule) {
        self.cluster.set_weather(Weather::default());
        self.cluster.heal();
        for host in self.cluster.banish_adversaries() {
            self.operator_log.lost_hosts.insert(host);
        }
        let spare = schedule.hosts.iter().flat_map(|group| group.names().into_iter().map(|_| group.spare));
        for (i, spare) in spare.enumerate().collect::<Vec<_>>() {
            let host = &mut self.cluster.hosts[i];
            (host.slow_disk, host.disk_full, host.options.broken) = (None, false, false);
            // After a graceful leave, the process would have exited.
            if host.node.is_some() && self.operator_log.graceful_leaves.contains(&(i, host.life)) {
                self.cluster.kill(i);
            }
            if self.operator_log.lost_hosts.contains(&i) || self.operator_log.revoked_hosts.contains(&i) {
                if self.cluster.hosts[i].node.is_some() {
                    self.cluster.kill(i);
                }
            } else if self.cluster.hosts[i].frozen {
                self.cluster.thaw(i);
            } else if !(spare && self.cluster.hosts[i].life == 0) {
                self.start_host(i);
            }
        }
        self.cluster.restore_connectivity();
        for i in 0..self.cluster.hosts.len() {
            if self.cluster.hosts[i].is_up() {
                self.cluster.discover(i);
            }
        }
        self.resubmit_lost_records();
        self.end_storage_fault_phase();
    }

    /// Resubmits records that were rejected or lost with their node. Also redeploys a workload if the node
    /// that received it can no longer serve its component.
    fn resubmit_lost_records(&mut self) {
        let islands = 0..self.cluster.islands();
        let entries: Vec<Option<usize>> =
            islands.map(|island| self.submission_host_for_island(island)).collect();
        for (host, command) in self.operator_log.host_and_command_by_record.clone().into_values() {
            let accepted = matches!(self.cluster.hosts[host].replies.get(&command), Some(Ok(())));
            let Some(entry) = entries[self.cluster.island_by_host[host]] else { continue };
            if accepted && self.still_has_submitted_record(host, command) {
                continue;
            }
            if let Some(record) = self.cluster.hosts[host].submission(command).map(<[u8]>::to_vec) {
                self.submit_and_log(entry, record);
            }
        }
        for (name, spec) in self.operator_log.workload_specs.clone() {
            let Some(origin) = spec.origin.and_then(|origin| self.cluster.host_of(&origin)) else { continue };
            let Some(entry) = entries[self.cluster.island_by_host[origin]] else { continue };
            let node = self.cluster.hosts[entry].name.clone();
            let provided = self.cluster.hosts[origin].is_up() && self.has_component(origin, &spec);
            if !spec.deleted && !provided {
                self.submit_workload(&name, spec, &node);
            }
        }
    }

    /// Returns whether the node that accepted a submitted record still has the record. The node's database
    /// may have been deleted, or restored from a backup, before the record was replicated.
    fn still_has_submitted_record(&self, host: usize, command: u64) -> bool {
        let host = &self.cluster.hosts[host];
        let submitted = host.submission(command).and_then(|bytes| self.cluster.read(bytes));
        let held = submitted.zip(host.node.as_ref()).map(|(submitted, node)| {
            node.records().any(|held| held.id() == submitted.id() && held.hlc() >= submitted.hlc())
        });
        held.unwrap_or(false)
    }

    /// Resubmits records that were rejected for a temporary reason. For example, a node that has just started
    /// considers most peers lost, and rejects changes of voters.
    pub fn resubmit_rejected_records(&mut self) {
        for (host, command) in check::refused(&self.cluster, &self.operator_log.host_and_command_by_record) {
            let record = self.cluster.hosts[host].submission(command).map(<[u8]>::to_vec);
            if let (Some(entry), Some(record)) =
                (self.submission_host_for_island(self.cluster.island_by_host[host]), record)
            {
                self.submit_and_log(entry, record);
            }
        }
    }

    /// Returns a host of the island (independent mesh) to which records can be submitted, preferring a host
    /// whose clock is not behind.
    fn submission_host_for_island(&self, island: usize) -> Option<usize> {
        let now = self.cluster.wall();
        let clock_is_current = |host: &Host| {
            let local_time = host.now(Mono(0) + self.cluster.time()).wall;
            let corrected = host.up().map(|node| node.corrected(local_time));
            corrected.is_some_and(|wall| wall + limit::CLOCK_AHEAD_MAX / 2 >= now)
        };
        let ground_hosts = || self.cluster.on_land_in(island);
        ground_hosts()
            .find(|(_, host)| clock_is_current(host))
            .or_else(|| ground_hosts().next())
            .map(|(i, _)| i)
    }

    /// Checks that the nodes of an island (independent mesh) agree on the desired workloads, and that deleted
    /// or invalid workloads are not running.
    fn check_desired_state(&self, island: usize) -> Result<(), String> {
        let cluster = &self.cluster;
        let Some((first, node)) = cluster.on_land_in(island).find_map(|(_, host)| Some((host, host.up()?)))
        else {
            return Err("no node is up".into());
        };
        let workloads = node.workloads();
        for (_, host) in cluster.on_land_in(island) {
            if host.up().is_some_and(|other| !other.wants_the_same(node)) {
                return Err(format!(
                    "{} and {} disagree on which workloads should run",
                    first.name, host.name
                ));
            }
        }
        for workload in &workloads {
            let name = workload.name.as_str();
            if workload.spec.deleted || workload.release.is_err() {
                check::gone(cluster, name).map_err(|why| format!("{name}: {why}"))?;
            }
        }
        Ok(())
    }

    /// Checks that nodes agree on membership, hold the same records, and run the desired workloads.
    pub fn check_converged(&self) -> Result<(), String> {
        (0..self.cluster.islands()).try_for_each(|island| self.check_desired_state(island))?;
        check::known(&self.cluster, &self.operator_log.host_and_command_by_record)?;
        self.check_no_pending_action()?;
        check::whole(&self.cluster)?;
        check::check_data_fully_replicated(&self.cluster)?;
        self.cluster.check_database_progress()?;
        check::messages_arrived(&self.cluster)
    }
}
