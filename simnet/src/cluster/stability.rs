//! Tracks how long the cluster has been free of faults. Some guarantees apply only in a stable environment.

use super::Cluster;
use super::observe::Observed;
use orbweave_model::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// The times at which each kind of fault was last active, used to determine how long the cluster has been
/// stable.
#[derive(Debug, Default)]
pub struct Calm {
    last_link_fault_at: Mono,
    last_link_degradation_at: Mono,
    last_fault_at: Mono,
    last_state_change_by_host: Vec<Mono>,
    frozen_hosts: BTreeSet<usize>,
}

impl Calm {
    pub(super) fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) {
        let now = cluster.time;
        if !cluster.links.is_whole() || cluster.has_pair_without_path() {
            (self.last_link_fault_at, self.last_fault_at) = (now, now);
        }
        if cluster.links.weather != Default::default() {
            (self.last_link_degradation_at, self.last_fault_at) = (now, now);
        }
        if !self.frozen_hosts.is_empty() || cluster.has_any_running_duplicate() {
            self.last_fault_at = now;
        }
        let host_changed = match event {
            Observed::Frozen => self.frozen_hosts.insert(host),
            Observed::Thawed | Observed::Killed | Observed::Started => {
                self.frozen_hosts.remove(&host);
                true
            }
            // An operator's change can also move replicas.
            Observed::Submitted { .. } => {
                self.last_fault_at = now;
                false
            }
            Observed::Leaving => true,
            _ => false,
        };
        if host_changed {
            self.last_state_change_by_host.resize(cluster.hosts.len(), Mono::default());
            (self.last_state_change_by_host[host], self.last_fault_at) = (now, now);
        }
    }
}

impl Cluster {
    /// Resets the cluster's fault-free time. Call this for a fault that has no event of its own, such as a
    /// slow disk, a clock jump or an executor failure.
    pub fn disturb(&mut self) {
        self.last_fault_times.last_fault_at = self.time;
    }

    /// Returns how long there has been no fault: no host started, stopped or froze, and no link was cut or
    /// had more than its usual packet loss.
    pub fn calm_for(&self) -> Duration {
        self.time.since(self.last_fault_times.last_fault_at)
    }

    /// Returns the time since any link was last cut. Packet loss is ignored.
    pub(crate) fn time_since_link_fault(&self) -> Duration {
        self.time.since(self.last_fault_times.last_link_fault_at)
    }

    /// Returns the time since links last had more than their usual packet loss.
    pub(crate) fn time_since_link_degradation(&self) -> Duration {
        self.time.since(self.last_fault_times.last_link_degradation_at)
    }

    /// Returns how long a host has run without interruption.
    pub(crate) fn uptime(&self, i: usize) -> Duration {
        if self.hosts[i].is_up() {
            self.time.since(self.last_host_state_change_at(i))
        } else {
            Duration::ZERO
        }
    }

    /// Returns how long a host has run without interruption and without another process using its key. Such a
    /// duplicate would take over the host's links.
    pub(crate) fn uptime_as_sole_key_holder(&self, i: usize) -> Duration {
        match self.other_host_with_same_key(i) {
            Some(_) if self.has_running_duplicate(i) => Duration::ZERO,
            Some(duplicate) => self.uptime(i).min(self.time.since(self.last_host_state_change_at(duplicate))),
            None => self.uptime(i),
        }
    }

    /// Returns whether another process with a host's key is running, or stopped less than `within` ago.
    pub(crate) fn had_duplicate_within(&self, i: usize, within: Duration) -> bool {
        let has_just_stopped = |other: usize| {
            self.hosts[other].life > 0 && self.time.since(self.last_host_state_change_at(other)) < within
        };
        self.has_running_duplicate(i) || self.other_host_with_same_key(i).is_some_and(has_just_stopped)
    }

    fn last_host_state_change_at(&self, i: usize) -> Mono {
        self.last_fault_times.last_state_change_by_host.get(i).copied().unwrap_or_default()
    }
}
