//! Tracks how long the cluster has been free of faults. Some guarantees apply only in a stable environment.

use super::Cluster;
use super::observe::Observed;
use orbweave_model::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// The times at which each kind of fault was last active.
#[derive(Debug, Default)]
pub struct Calm {
    last_link_fault: Mono,
    last_degradation: Mono,
    last_disturbance: Mono,
    last_host_change: Vec<Mono>,
    frozen: BTreeSet<usize>,
}

impl Calm {
    pub(super) fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) {
        let now = cluster.time;
        if !cluster.links.is_whole() || cluster.lacks_paths() {
            (self.last_link_fault, self.last_disturbance) = (now, now);
        }
        if cluster.links.weather != Default::default() {
            (self.last_degradation, self.last_disturbance) = (now, now);
        }
        if !self.frozen.is_empty() || cluster.has_any_running_duplicate() {
            self.last_disturbance = now;
        }
        let host_changed = match event {
            Observed::Frozen => self.frozen.insert(host),
            Observed::Thawed | Observed::Killed | Observed::Started => {
                self.frozen.remove(&host);
                true
            }
            // An operator's change can also move replicas.
            Observed::Submitted { .. } => {
                self.last_disturbance = now;
                false
            }
            Observed::Leaving => true,
            _ => false,
        };
        if host_changed {
            self.last_host_change.resize(cluster.hosts.len(), Mono::default());
            (self.last_host_change[host], self.last_disturbance) = (now, now);
        }
    }
}

impl Cluster {
    /// Records a fault that has no event of its own, such as a slow disk, a clock jump or an executor
    /// failure.
    pub fn disturb(&mut self) {
        self.stability.last_disturbance = self.time;
    }

    /// Returns how long there has been no fault: no host started, stopped or froze, and no link was cut or
    /// had more than its usual packet loss.
    pub fn calm_for(&self) -> Duration {
        self.time.since(self.stability.last_disturbance)
    }

    /// Returns how long no link has been cut. Packet loss is ignored.
    pub(crate) fn time_since_link_fault(&self) -> Duration {
        self.time.since(self.stability.last_link_fault)
    }

    /// Returns how long links have had no more than their usual packet loss.
    pub(crate) fn time_since_degradation(&self) -> Duration {
        self.time.since(self.stability.last_degradation)
    }

    /// Returns how long a host has run without interruption.
    pub(crate) fn uptime(&self, i: usize) -> Duration {
        if self.hosts[i].is_up() { self.time.since(self.host_changed_at(i)) } else { Duration::ZERO }
    }

    /// Returns how long a host has run without interruption and without a duplicate identity, which would
    /// take over its links.
    pub(crate) fn uptime_without_duplicate(&self, i: usize) -> Duration {
        match self.duplicate_of(i) {
            Some(_) if self.has_running_duplicate(i) => Duration::ZERO,
            Some(duplicate) => self.uptime(i).min(self.time.since(self.host_changed_at(duplicate))),
            None => self.uptime(i),
        }
    }

    fn host_changed_at(&self, i: usize) -> Mono {
        self.stability.last_host_change.get(i).copied().unwrap_or_default()
    }
}
