//! The constructors of a [`Cluster`], which attach the default checkers to it.

use crate::check;
use crate::cluster::Cluster;
use crate::fault::Faults;
use crate::host::HostOptions;
use crate::link::{Topology, Uniform};

impl Cluster {
    /// Creates a cluster of `count` nodes and starts them. Each node is given the address of the first node.
    pub fn of(count: usize, seed: u64, faults: Faults) -> Self {
        Self::with(vec![HostOptions::default(); count], seed, faults)
    }

    /// Creates and starts nodes with the given options. Each is given the address of the first host in its
    /// zone.
    pub fn with(hosts: Vec<HostOptions>, seed: u64, faults: Faults) -> Self {
        let mut cluster = Self::strangers(hosts, seed, faults);
        for i in 0..cluster.hosts.len() {
            cluster.join(i);
        }
        cluster
    }

    /// Creates a cluster whose hosts are all stopped and have no peer addresses.
    pub fn strangers(hosts: Vec<HostOptions>, seed: u64, faults: Faults) -> Self {
        let topology = Uniform::new(faults.link.clone());
        Self::across(topology, hosts, seed, faults)
    }

    /// Creates a cluster whose hosts are all stopped and have no peer addresses, with links defined by
    /// `topology`.
    pub fn across(
        topology: impl Topology + 'static,
        hosts: Vec<HostOptions>,
        seed: u64,
        faults: Faults,
    ) -> Self {
        Self::without_checkers(topology, hosts, seed, faults).with_checkers(check::invariants())
    }
}
