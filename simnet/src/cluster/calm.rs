//! Since when nothing was wrong: some things are promised only while the surroundings
//! behave.

use super::Cluster;
use super::observe::Observed;
use orbweave_model::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// When the surroundings last misbehaved.
#[derive(Debug, Default)]
pub struct Calm {
    links: Mono,
    weather: Mono,
    any: Mono,
    hosts: Vec<Mono>,
    frozen: BTreeSet<usize>,
}

impl Calm {
    pub(super) fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) {
        let now = cluster.time;
        if !cluster.links.is_whole() || cluster.lacks_paths() {
            (self.links, self.any) = (now, now);
        }
        if cluster.links.weather != Default::default() {
            (self.weather, self.any) = (now, now);
        }
        if !self.frozen.is_empty() || cluster.has_twins() {
            self.any = now;
        }
        let moves = match event {
            Observed::Frozen => self.frozen.insert(host),
            Observed::Thawed | Observed::Killed | Observed::Started => {
                self.frozen.remove(&host);
                true
            }
            // What a person changes moves work too.
            Observed::Submitted { .. } => {
                self.any = now;
                false
            }
            Observed::Leaving => true,
            _ => false,
        };
        if moves {
            self.hosts.resize(cluster.hosts.len(), Mono::default());
            (self.hosts[host], self.any) = (now, now);
        }
    }
}

impl Cluster {
    /// Says that something goes wrong now of which no event tells: a slow disk, a clock
    /// that jumps, an executor that fails.
    pub fn disturb(&mut self) {
        self.calm.any = self.time;
    }

    /// How long nothing at all went wrong: no host started, stopped or stood still, no
    /// link was cut, and none had more than its usual losses.
    pub fn calm_for(&self) -> Duration {
        self.time.since(self.calm.any)
    }

    /// How long no link was cut. Losses count as nothing.
    pub(crate) fn linked_for(&self) -> Duration {
        self.time.since(self.calm.links)
    }

    /// How long links had no more than their usual losses.
    pub(crate) fn fair_for(&self) -> Duration {
        self.time.since(self.calm.weather)
    }

    /// How long a host has run without a break.
    pub(crate) fn ran_for(&self, i: usize) -> Duration {
        if self.hosts[i].is_up() { self.time.since(self.moved_at(i)) } else { Duration::ZERO }
    }

    /// The same, and without another that has its key: that takes its links over.
    pub(crate) fn steady_for(&self, i: usize) -> Duration {
        match self.twin_of(i) {
            Some(_) if self.has_twin(i) => Duration::ZERO,
            Some(twin) => self.ran_for(i).min(self.time.since(self.moved_at(twin))),
            None => self.ran_for(i),
        }
    }

    fn moved_at(&self, i: usize) -> Mono {
        self.calm.hosts.get(i).copied().unwrap_or_default()
    }
}
