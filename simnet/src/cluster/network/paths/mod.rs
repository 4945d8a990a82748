//! Runs the production path selection, [`Paths`], on every host of a scenario with a `[paths]` table.
//!
//! Hosts then exchange UDP packets over an [internet] with NAT and firewalls. A small model of
//! [QUIC](connection) carries the node's traffic, and the [driver] passes each packet through `Paths`, as the
//! production driver does. TCP tunnels are not modelled.

mod connection;
mod dial;
mod driver;
mod graph;
mod internet;

pub(crate) use driver::UdpPacket;
pub(crate) use graph::should_check_surplus_replicas;

use crate::cluster::{Cluster, rng_stream};
use crate::schedule::ConnectivityPlan;
use connection::Connection;
use dial::Dial;
use graph::LinkGraph;
use internet::{Internet, Nat};
use orbweave_core::node_info::NodeInfo;
use orbweave_core::summary::Summary;
use orbweave_model::Mono;
use orbweave_paths::{Config, PathKind, Paths};
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Bandwidth that a host relays for each neighbour: 100 Mbit/s.
const RELAY_BYTES_PER_S: u64 = 12_500_000;

/// The simulated network of a run with a `[paths]` table, and each host's transport endpoint.
pub(crate) struct PathNetwork {
    is_path_selection_enabled: bool,
    internet: Internet,
    non_relaying_hosts: BTreeSet<usize>,
    /// The transport of each host, or `None` while the host is off.
    endpoints: Vec<Option<Endpoint>>,
    /// The peer addresses known to each host, by host and peer index. They survive a restart, as the host's
    /// records do.
    known_addresses: Vec<BTreeMap<usize, Vec<SocketAddr>>>,
    /// The seed peers (`--peer` flags) of each host. They are chosen so that the graph of hosts and their
    /// seed peers is connected.
    seed_peers: Vec<Vec<usize>>,
    link_graph: LinkGraph,
    last_dial_id: u64,
    /// How often each kind of path and fault occurred.
    pub path_and_fault_counts: BTreeMap<&'static str, u64>,
}

/// The transport state of one node process: its path selection, connections and dials.
struct Endpoint {
    path_selection: Paths,
    connections: BTreeMap<usize, Connection>,
    dials: BTreeMap<usize, Dial>,
    /// Deadline of the current timer. Timers with other deadlines are stale.
    timer_deadline: Option<Mono>,
}

impl Cluster {
    /// Enables the simulation of NAT, relays and path selection. All hosts must be off.
    pub(crate) fn enable_path_simulation(&mut self, plan: &ConnectivityPlan) {
        let hosts = |names: &[String]| names.iter().filter_map(|n| self.host_named(n)).collect::<Vec<_>>();
        let mut internet = Internet::new(self.hosts.len());
        hosts(&plan.symmetric_nat).into_iter().for_each(|i| internet.set_nat(i, Nat::Symmetric));
        hosts(&plan.cone_nat).into_iter().for_each(|i| internet.set_nat(i, Nat::Cone));
        for chain in plan.chains.iter().map(|chain| hosts(chain)) {
            for (k, host) in chain.iter().enumerate() {
                internet.block_between(&[*host], chain.get(k + 2..).unwrap_or_default());
            }
        }
        plan.apart.iter().for_each(|(one, other)| internet.block_between(&hosts(one), &hosts(other)));
        self.path_network = Some(Box::new(PathNetwork {
            is_path_selection_enabled: !plan.disabled,
            seed_peers: graph::choose_seed_peers(&internet, &self.hosts),
            internet,
            non_relaying_hosts: hosts(&plan.no_relay).into_iter().collect(),
            endpoints: self.hosts.iter().map(|_| None).collect(),
            known_addresses: vec![BTreeMap::new(); self.hosts.len()],
            link_graph: LinkGraph::default(),
            last_dial_id: 0,
            path_and_fault_counts: BTreeMap::new(),
        }));
    }

    /// Creates the transport endpoint of a host whose process is starting.
    pub(crate) fn open_endpoint(&mut self, i: usize) {
        let Some(network) = &mut self.path_network else { return };
        let host = &self.hosts[i];
        let mut paths = Paths::new(Config {
            node_key: host.key.clone(),
            boot_id: u64::from(host.life),
            rng_seed: self
                .rng
                .child(rng_stream::PATHS_RNG_STREAM)
                .child(i as u64)
                .child(host.life.into())
                .seed(),
            relay_bytes_per_s: (!network.non_relaying_hosts.contains(&i)).then_some(RELAY_BYTES_PER_S),
        });
        paths.set_own_addresses(&[network.internet.local_address(i)]);
        network.endpoints[i] = Some(Endpoint {
            path_selection: paths,
            connections: BTreeMap::new(),
            dials: BTreeMap::new(),
            timer_deadline: None,
        });
    }

    pub(crate) fn close_endpoint(&mut self, i: usize) {
        if let Some(network) = &mut self.path_network {
            network.endpoints[i] = None;
        }
    }

    /// Gives host `i` the current addresses of its seed peers (`--peer` flags).
    pub(crate) fn introduce_seed_peers(&mut self, i: usize) {
        for seed in
            self.path_network.as_ref().map(|network| network.seed_peers[i].clone()).unwrap_or_default()
        {
            self.introduce(i, seed);
        }
    }

    /// Returns the address of a host's interface, if paths are simulated.
    pub(crate) fn local_address(&self, i: usize) -> Option<SocketAddr> {
        Some(self.path_network.as_ref()?.internet.local_address(i))
    }

    /// Returns whether two hosts can open a direct TCP connection, as gossip requires. Always true in runs
    /// without a `[paths]` table.
    pub(crate) fn can_connect_directly(&self, a: usize, b: usize) -> bool {
        self.path_network.as_ref().is_none_or(|network| {
            let is_on = |i: usize| network.endpoints[i].is_some();
            is_on(a) && is_on(b) && network.internet.can_either_dial(a, b)
        })
    }

    /// Returns the network path that host `from` has selected to host `to`. Returns `None` in runs without a
    /// `[paths]` table, or if `from` has no link to `to` and receives no packets from it.
    #[doc(hidden)]
    pub fn selected_path(&self, from: usize, to: usize) -> Option<PathKind> {
        let endpoint = self.path_network.as_ref()?.endpoints[from].as_ref()?;
        Some(endpoint.path_selection.path_of(self.time, self.hosts[to].id)?.path)
    }

    /// Returns whether a bulk transfer between two hosts can currently succeed.
    pub(crate) fn has_data_path(&self, a: usize, b: usize) -> bool {
        match &self.path_network {
            None => self.links.passes(self.time, a as u32, b as u32),
            Some(_) => {
                self.connected(a, b)
                    && self.selected_path(a, b).is_some_and(|path| path != PathKind::NoDataPath)
            }
        }
    }

    /// Returns the running host that is the first-hop relay for the largest number of links.
    #[doc(hidden)]
    pub fn busiest_relay(&self) -> Option<usize> {
        let mut users: BTreeMap<usize, usize> = BTreeMap::new();
        for endpoint in self.path_network.as_ref()?.endpoints.iter().flatten() {
            for report in endpoint.path_selection.peer_paths(self.time) {
                if let PathKind::Relayed { first_relay: via, .. } = report.path {
                    *users.entry(self.host_of(&via)?).or_default() += 1;
                }
            }
        }
        users.into_iter().filter(|(i, _)| self.hosts[*i].is_up()).max_by_key(|(_, n)| *n).map(|(i, _)| i)
    }

    /// Assigns a new IP address to a host or to its NAT.
    #[doc(hidden)]
    pub fn change_address(&mut self, i: usize) {
        let Some(network) = &mut self.path_network else { return };
        let before = network.internet.local_address(i);
        network.internet.change_address(i);
        network.count_event("address-change");
        self.handle_interface_change(i, before);
    }

    /// Prepares the network for the recovery phase. If NAT or firewalls leave some hosts unable to link, all
    /// NATs and firewalls are removed. Each host is also given the addresses of its seed peers again.
    pub(crate) fn restore_connectivity(&mut self) {
        if self.path_network.is_some() && !self.could_connect_all_hosts() {
            for i in 0..self.hosts.len() {
                let Some(network) = &mut self.path_network else { return };
                let before = network.internet.local_address(i);
                network.internet.remove_nat_and_firewall(i);
                self.handle_interface_change(i, before);
            }
            self.count_path_event("opened-after-healing");
        }
        (0..self.hosts.len()).for_each(|i| self.introduce_seed_peers(i));
    }

    /// Notifies a host if the address of its interface changed.
    fn handle_interface_change(&mut self, i: usize, before: SocketAddr) {
        self.disturb();
        self.invalidate_link_graph();
        let (now, Some(local)) = (self.time, self.local_address(i).filter(|local| *local != before)) else {
            return;
        };
        if let Some(endpoint) = self.endpoint_mut(i) {
            endpoint.path_selection.set_own_addresses(&[local]);
            endpoint.path_selection.handle_network_change(now);
            self.report_addresses_to_node(i);
            self.arm_endpoint_timer(i);
        }
    }

    /// Extracts the addresses from a node record or zone summary that host `i` stores, and passes them to the
    /// host's path selection.
    pub(crate) fn learn_addresses_from_record(&mut self, i: usize, envelope: &[u8]) {
        let Some(record) = self.path_network.as_ref().and_then(|_| self.read(envelope)) else { return };
        let addresses = match record.id().kind {
            RecordKind::NODE => NodeInfo::decode(record.body()).ok().map(|info| info.socket_addresses()),
            RecordKind::SUMMARY => Summary::decode(record.body()).ok().map(|s| s.socket_addresses()),
            _ => None,
        };
        if let Some((peer, addresses)) = self.host_of(&record.id().author.into()).zip(addresses) {
            self.set_known_addresses(i, peer, addresses);
        }
    }

    /// Passes a peer's address, from `--peer` or discovery, to the path selection of host `i`. This bypasses
    /// the node, which ignores new addresses while it has a link to the peer, even an unresponsive link.
    pub(crate) fn learn_address(&mut self, i: usize, peer: usize, address: SocketAddr) {
        let Some(network) = &self.path_network else { return };
        let others =
            network.known_addresses[i].get(&peer).into_iter().flatten().filter(|known| **known != address);
        let addresses = [&address].into_iter().chain(others).copied().collect();
        self.set_known_addresses(i, peer, addresses);
    }

    fn set_known_addresses(&mut self, i: usize, peer: usize, addresses: Vec<SocketAddr>) {
        let Some(network) = &mut self.path_network else { return };
        if let Some(endpoint) = &mut network.endpoints[i] {
            endpoint.path_selection.set_peer_addresses(self.time, self.hosts[peer].id, &addresses);
        }
        network.known_addresses[i].insert(peer, addresses);
        self.arm_endpoint_timer(i);
    }

    pub(crate) fn count_path_event(&mut self, name: &'static str) {
        if let Some(network) = &mut self.path_network {
            network.count_event(name);
        }
    }

    fn endpoint_mut(&mut self, i: usize) -> Option<&mut Endpoint> {
        self.path_network.as_mut()?.endpoints[i].as_mut()
    }
}

impl PathNetwork {
    fn count_event(&mut self, name: &'static str) {
        *self.path_and_fault_counts.entry(name).or_default() += 1;
    }
}
