//! The link graph that the network allows, regardless of which paths the hosts have found.
//!
//! Its vertices are the running hosts. Two hosts share an edge if one can dial the other at a known address
//! and neither direction is cut. Between zones, only gateways and hosts that already have a link share an
//! edge. NAT hole punching is not considered.

use super::PathNetwork;
use super::internet::Internet;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::link::Weather;
use orbweave_model::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time allowed for the mesh to recover after a partition of the link graph. It exceeds one minute because
/// nodes may wait up to a minute before redialling each other.
const PARTITION_RECOVERY_TIME: Duration = Duration::from_secs(75);
/// Interval at which the link graph is recomputed. Polling is needed because gateways and known addresses can
/// change without an event.
const GRAPH_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct LinkGraph {
    next_update_at: Mono,
    /// Virtual time of the last update, in whole seconds.
    last_update_s: u64,
    /// The last time at which the link graph was partitioned, or packet loss was above its usual level.
    last_partitioned_at: Option<Mono>,
    /// Whether relays give every pair of hosts a path for data.
    all_pairs_have_data_path: bool,
}

/// Returns the seed peers that each host dials. The host-to-seed edges form a spanning forest, which uses
/// edges within zones where possible.
pub(super) fn choose_seed_peers(internet: &Internet, hosts: &[Host]) -> Vec<Vec<usize>> {
    let mut seeds = vec![Vec::new(); hosts.len()];
    let mut trees: Vec<usize> = (0..hosts.len()).collect();
    for within_zones in [true, false] {
        for (to, from) in (0..hosts.len()).flat_map(|to| (0..hosts.len()).map(move |from| (to, from))) {
            let (one, other) = (trees[from], trees[to]);
            let is_within = hosts[from].options.zone == hosts[to].options.zone;
            if one != other && is_within == within_zones && internet.can_dial(from, to) {
                seeds[from].push(to);
                trees.iter_mut().filter(|tree| **tree == one).for_each(|tree| *tree = other);
            }
        }
    }
    seeds
}

/// Returns whether `start` reaches all `targets` through hosts for which `forwards` is true.
fn reaches_all_targets(
    edges: &[Vec<usize>],
    start: usize,
    targets: &[usize],
    forwards: impl Fn(usize) -> bool,
) -> bool {
    let (mut reached, mut open) = (vec![false; edges.len()], vec![start]);
    reached[start] = true;
    while let Some(host) = open.pop() {
        for &next in &edges[host] {
            if !std::mem::replace(&mut reached[next], true) && forwards(next) {
                open.push(next);
            }
        }
    }
    targets.iter().all(|target| reached[*target])
}

impl Cluster {
    /// Returns the time since the link graph was last partitioned, or `None` in runs without a `[paths]`
    /// table.
    pub(crate) fn time_since_partition(&self) -> Option<Duration> {
        Some(
            self.path_network
                .as_ref()?
                .link_graph
                .last_partitioned_at
                .map_or(Duration::MAX, |at| self.time.since(at)),
        )
    }

    /// Returns whether NAT, firewalls or non-relaying hosts leave some pair of hosts without a path.
    pub(crate) fn has_pair_without_path(&self) -> bool {
        self.path_network.as_ref().is_some_and(|network| !network.link_graph.all_pairs_have_data_path)
    }

    pub(crate) fn invalidate_link_graph(&mut self) {
        if let Some(network) = &mut self.path_network {
            network.link_graph.next_update_at = Mono(0);
        }
    }

    pub(crate) fn update_link_graph_if_due(&mut self) {
        let Some(network) =
            self.path_network.as_deref().filter(|network| network.link_graph.next_update_at <= self.time)
        else {
            return;
        };
        let gateways = self.gateways();
        let has_link = |a: usize, b: usize| self.hosts[a].links.get(&(b as u32)) == Some(&self.hosts[b].life);
        let has_address = |a: usize, b: usize| {
            let address = network.internet.local_address(b);
            !network.internet.has_changed_address(b)
                || network.known_addresses[a].get(&b).is_some_and(|all| all.contains(&address))
        };
        let edges = self.build_adjacency_lists(network, |a, b| {
            let may_link = self.is_same_zone(a, b) || (gateways.contains(&a) && gateways.contains(&b));
            has_address(a, b) && (may_link || (has_link(a, b) && has_link(b, a)))
        });
        let gateways: Vec<usize> = gateways.into_iter().collect();
        let is_connected = self.is_link_graph_connected(&edges, &gateways, |_| true);
        let is_relayed = is_connected
            && self.is_link_graph_connected(&edges, &gateways, |i| !network.non_relaying_hosts.contains(&i));
        let is_split = !is_connected || self.links.weather != Weather::default();
        let (second, is_judged) = (self.time().as_secs(), !is_split && should_check_surplus_replicas(self));
        let Some(network) = &mut self.path_network else { return };
        if second != network.link_graph.last_update_s {
            network.count_event(if is_judged { "seconds-judged" } else { "seconds-settling" });
        }
        let split_at = if is_split { Some(self.time) } else { network.link_graph.last_partitioned_at };
        network.link_graph = LinkGraph {
            next_update_at: self.time + GRAPH_UPDATE_INTERVAL,
            last_update_s: second,
            last_partitioned_at: split_at,
            all_pairs_have_data_path: is_relayed,
        };
    }

    /// Returns whether relays could connect all running hosts if each had the others' addresses.
    pub(super) fn could_connect_all_hosts(&self) -> bool {
        self.path_network.as_deref().is_none_or(|network| {
            let up: Vec<usize> = self.up().map(|(i, _)| i).collect();
            self.is_link_graph_connected(&self.build_adjacency_lists(network, |_, _| true), &up, |i| {
                !network.non_relaying_hosts.contains(&i)
            })
        })
    }

    /// Returns the link graph as a list of neighbours for each host. Two hosts are neighbours if one can dial
    /// the other, according to both the network and `may_dial`.
    fn build_adjacency_lists(
        &self,
        network: &PathNetwork,
        may_dial: impl Fn(usize, usize) -> bool,
    ) -> Vec<Vec<usize>> {
        let dials = |a: usize, b: usize| network.internet.can_dial(a, b) && may_dial(a, b);
        let mut edges = vec![Vec::new(); self.hosts.len()];
        for (a, _) in self.up() {
            let others = self.up().map(|(b, _)| b).filter(|b| *b != a);
            let passes = |b: usize| self.links.passes(self.time, a as u32, b as u32);
            edges[a] = others.filter(|b| (dials(a, *b) || dials(*b, a)) && passes(*b)).collect();
        }
        edges
    }

    /// Returns whether the link graph is connected: each host reaches all hosts of its zone through that zone
    /// alone, and each gateway reaches all gateways.
    fn is_link_graph_connected(
        &self,
        edges: &[Vec<usize>],
        gateways: &[usize],
        forwards: impl Fn(usize) -> bool,
    ) -> bool {
        self.up().all(|(a, _)| {
            let zone: Vec<usize> = self.up().map(|(b, _)| b).filter(|b| self.is_same_zone(a, *b)).collect();
            let has_gateway = self.zones_in(0).len() == 1 || zone.iter().any(|b| gateways.contains(b));
            has_gateway
                && reaches_all_targets(edges, a, &zone, |b| self.is_same_zone(a, b) && forwards(b))
                && (!gateways.contains(&a) || reaches_all_targets(edges, a, gateways, &forwards))
        })
    }

    /// Returns the running hosts that consider themselves gateways.
    fn gateways(&self) -> BTreeSet<usize> {
        let is_gateway = |host: &Host| {
            let zones = host.up().map(|node| node.zones()).unwrap_or_default();
            zones.iter().any(|zone| zone.own && zone.gateways.contains(&host.id))
        };
        let has_multiple_zones = self.zones_in(0).len() > 1;
        self.up().filter(|(_, host)| has_multiple_zones && is_gateway(host)).map(|(i, _)| i).collect()
    }

    fn is_same_zone(&self, a: usize, b: usize) -> bool {
        self.hosts[a].options.zone == self.hosts[b].options.zone
    }
}

/// Returns whether the check for surplus replicas currently applies: the link graph has been connected for at
/// least `PARTITION_RECOVERY_TIME`.
pub(crate) fn should_check_surplus_replicas(cluster: &Cluster) -> bool {
    cluster.time_since_partition().is_some_and(|time| time >= PARTITION_RECOVERY_TIME)
}
