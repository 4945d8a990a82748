//! Faults of one host's disk, in a scenario with a `[data]` table. Three copies survive one such fault at a
//! time, so the next waits until the nodes report all copies again, as an operator would.

use super::ActiveRun;
use crate::disk::Disk;
use crate::link::Weather;
use crate::schedule::DiskFault;
use orbweave_core::durability::VoterGroupHealth;
use orbweave_core::entry::{DatabaseEntry, StoreEntry};
use orbweave_model::{WorkloadName, limit, wire};
use std::time::Duration;

/// Time after a disk fault from which the nodes' reports must reflect it.
const REPORT_DELAY: Duration = Duration::from_secs(10);
/// Duration of the steps around a rollback. It exceeds the time for which a restarted voter waits.
const ROLLBACK_STEP: Duration = Duration::from_secs(7);
/// Time for which the witness of a rollback stays up. It is enough to reveal the loss, but not to repair it.
const WITNESS_TIME: Duration = Duration::from_millis(2_500);

/// The last disk fault.
#[derive(Debug)]
pub(super) struct InjectedDiskFault {
    host: usize,
    at: Duration,
    /// The keys and values of the entries that were changed.
    flipped_entries: Vec<(Vec<u8>, Vec<u8>)>,
}

impl ActiveRun {
    /// Injects a fault, and returns the name of its counter. Returns `None` if the data would not survive it yet.
    pub(super) fn try_disk_fault(&mut self, i: usize, fault: DiskFault) -> Option<&'static str> {
        let host = &self.cluster.hosts[i];
        if self.operator_log.lost_hosts.contains(&i) || self.operator_log.revoked_hosts.contains(&i) {
            return Some("disk-faults-skipped");
        }
        let is_ready = host.is_up() && self.is_safe_to_destroy(i) && self.are_all_copies_reported(i);
        if !is_ready
            || (matches!(fault, DiskFault::RollBack | DiskFault::WipeWhileOneLags)
                && !self.can_all_hosts_witness(i))
        {
            return None;
        }
        let mut flipped_entries = Vec::new();
        let counter = match fault {
            DiskFault::Wipe => {
                self.restart_with(i, |run| run.cluster.hosts[i].disk = Disk::default());
                "wipes"
            }
            DiskFault::LosePages => {
                self.restart_with(i, |run| {
                    let host = &mut run.cluster.hosts[i];
                    let share_ppm = host.rng.between(1_000, 500_000) as u32;
                    host.disk.lose_rows(|| host.rng.chance(share_ppm));
                });
                "page-losses"
            }
            DiskFault::FlipValues => {
                self.restart_with(i, |run| flipped_entries = run.flip_values(i));
                "value-flips"
            }
            DiskFault::Rewrite => {
                let host = &mut self.cluster.hosts[i];
                if host.rng.chance(500_000) {
                    host.disk.lose_store_entries(|| host.rng.chance(100_000));
                }
                self.cluster.rewrite_disk_from_memory(i);
                "rewrites"
            }
            DiskFault::RollBack => {
                self.lose_writes_of_two(i, self.cluster.hosts[i].disk.backup());
                "rollbacks"
            }
            DiskFault::WipeWhileOneLags => {
                self.lose_writes_of_two(i, Disk::default());
                "wipes"
            }
        };
        self.last_disk_fault = Some(InjectedDiskFault { host: i, at: self.cluster.time(), flipped_entries });
        Some(counter)
    }

    fn restart_with(&mut self, i: usize, change_disk: impl FnOnce(&mut Self)) {
        self.cluster.kill(i);
        change_disk(self);
        self.start_host(i);
    }

    /// Replaces a disk after writes that only one other voter has. That voter then crashes.
    fn lose_writes_of_two(&mut self, i: usize, disk: Disk) {
        let groups = self
            .cluster
            .storage_test_workloads()
            .flat_map(|name| self.cluster.voter_hosts_if_converged(name));
        let mut others = groups.into_iter().find(|voters| voters.contains(&i)).unwrap_or_default();
        others.retain(|voter| *voter != i);
        self.cluster.hosts[i].rng.shuffle(&mut others);
        let (lagging, witness) = (others.pop(), others.pop());
        lagging.iter().for_each(|host| self.cluster.kill(*host));
        self.cluster.run(ROLLBACK_STEP);
        let witness_time = if disk.is_blank() { Duration::ZERO } else { WITNESS_TIME };
        self.restart_with(i, |run| run.cluster.hosts[i].disk = disk);
        self.cluster.run(witness_time);
        witness.iter().for_each(|host| self.cluster.kill(*host));
        for host in lagging.into_iter().chain(witness) {
            self.start_host(host);
            self.cluster.run(ROLLBACK_STEP - WITNESS_TIME);
            self.cluster.read_recent_keys(i);
            self.cluster.run(WITNESS_TIME);
        }
    }

    /// Changes every other value that three disks have, as an earlier release could have stored it.
    fn flip_values(&mut self, i: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let hosts = &self.cluster.hosts;
        let flip = |(key, value): (&[u8], &[u8])| {
            let DatabaseEntry::Store(StoreEntry::Register(mut entry)) =
                wire::decode_open("an entry", value, 2 * limit::LETTER_BYTES_MAX).ok()?
            else {
                return None;
            };
            let voters = self.cluster.voter_hosts_if_converged(&entry.workload).ok()?;
            let is_replicated = voters.iter().all(|voter| hosts[*voter].disk.entry(key) == Some(value));
            let is_eligible = entry.key.starts_with("once-") && voters.contains(&i) && is_replicated;
            *entry.content.value.as_mut().filter(|_| is_eligible)?.first_mut()? ^= 1;
            Some((key.to_vec(), wire::encode(&DatabaseEntry::Store(StoreEntry::Register(entry)))))
        };
        let flipped: Vec<_> = hosts[i].disk.durable_entries().step_by(2).filter_map(flip).collect();
        flipped.iter().for_each(|(key, value)| self.cluster.hosts[i].disk.overwrite_entry(key, value));
        flipped
    }

    /// Returns whether the hosts that have seen the latest state of host `i` can tell it so. Without one, no node
    /// can know that it went back in time.
    fn can_all_hosts_witness(&self, i: usize) -> bool {
        let (cluster, log) = (&self.cluster, &self.operator_log);
        let exists = |k: &usize| {
            *k != i
                && cluster.hosts[*k].life > 0
                && !log.lost_hosts.contains(k)
                && !log.revoked_hosts.contains(k)
        };
        let is_witness =
            |k: usize| cluster.hosts[k].is_up() && cluster.is_reachable(i, k) && cluster.is_reachable(k, i);
        cluster.faults.weather == Weather::default()
            && (0..cluster.hosts.len()).filter(exists).all(is_witness)
    }

    /// Returns whether every voter reports all copies of the data that could be on host `i`.
    fn are_all_copies_reported(&self, i: usize) -> bool {
        let hosts = &self.cluster.hosts;
        self.cluster.storage_test_workloads().all(|name: &WorkloadName| {
            let Ok(voters) = self.cluster.voter_hosts_if_converged(name) else { return false };
            let is_healthy = |voter: &usize| {
                let report = hosts[*voter].up().and_then(|node| node.voter_group_report(name));
                report.is_some_and(|of| of.health == VoterGroupHealth::Healthy && of.voter_change.is_none())
            };
            voters.iter().all(is_healthy) || (voters.len() == 1 && voters != [i])
        })
    }

    /// Returns whether the last disk fault has been repaired.
    pub(super) fn is_last_disk_fault_repaired(&self) -> bool {
        let Some(InjectedDiskFault { host, at, flipped_entries }) = &self.last_disk_fault else {
            return true;
        };
        let disk = &self.cluster.hosts[*host].disk;
        self.cluster.time() >= *at + REPORT_DELAY
            && flipped_entries.iter().all(|(key, value)| disk.entry(key) != Some(value))
            && self.are_all_copies_reported(*host)
    }
}
