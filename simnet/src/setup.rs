//! The constructors of a [`Cluster`], which attach the default checkers to it.

use crate::check;
use crate::cluster::Cluster;
use crate::fault::Faults;
use crate::host::HostOptions;
use crate::link::{Topology, Uniform};

impl Cluster {
    /// `count` nodes, of which each has been told the address of the first.
    pub fn of(count: usize, seed: u64, faults: Faults) -> Self {
        Self::with(vec![HostOptions::default(); count], seed, faults)
    }

    /// Nodes made as said, of which each has been told the address of the first of its zone.
    pub fn with(hosts: Vec<HostOptions>, seed: u64, faults: Faults) -> Self {
        let mut cluster = Self::strangers(hosts, seed, faults);
        for i in 0..cluster.hosts.len() {
            cluster.join(i);
        }
        cluster
    }

    /// Hosts that are off and know of nobody.
    pub fn strangers(hosts: Vec<HostOptions>, seed: u64, faults: Faults) -> Self {
        let topology = Uniform::new(faults.link.clone());
        Self::across(topology, hosts, seed, faults)
    }

    /// Hosts that are off and know of nobody, with links as a topology says.
    pub fn across(
        topology: impl Topology + 'static,
        hosts: Vec<HostOptions>,
        seed: u64,
        faults: Faults,
    ) -> Self {
        Self::without_checkers(topology, hosts, seed, faults).watched_by(check::always())
    }
}
