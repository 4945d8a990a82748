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

/// Settling time after a real partition. Nodes redial each other at least once a minute.
const PARTITION_GRACE: Duration = Duration::from_secs(75);
/// Interval at which the graph is recomputed. Gateways and known addresses can change without an event.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Graph {
    next_update_at: Mono,
    /// Virtual time of the last update, in whole seconds.
    last_update_s: u64,
    /// When the graph was last split, or links lost more packets than usual.
    split_at: Option<Mono>,
    /// Whether relays give every pair of hosts a path for data.
    is_relayed: bool,
}

/// Returns the seed peers that each host dials. Together they form a spanning forest, within zones where
/// possible.
pub(super) fn spanning_seeds(internet: &Internet, hosts: &[Host]) -> Vec<Vec<usize>> {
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
fn reaches(edges: &[Vec<usize>], start: usize, targets: &[usize], forwards: impl Fn(usize) -> bool) -> bool {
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
    /// Returns the time since the link graph was last split, or `None` if paths are not simulated.
    pub(crate) fn connected_for(&self) -> Option<Duration> {
        Some(self.paths.as_ref()?.graph.split_at.map_or(Duration::MAX, |at| self.time.since(at)))
    }

    /// Returns whether NAT, firewalls or non-relaying hosts leave some pair of hosts without a path.
    pub(crate) fn lacks_paths(&self) -> bool {
        self.paths.as_ref().is_some_and(|network| !network.graph.is_relayed)
    }

    pub(crate) fn invalidate_graph(&mut self) {
        if let Some(network) = &mut self.paths {
            network.graph.next_update_at = Mono(0);
        }
    }

    pub(crate) fn update_graph_if_due(&mut self) {
        let Some(network) = self.paths.as_deref().filter(|network| network.graph.next_update_at <= self.time)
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
        let edges = self.edges(network, |a, b| {
            let may_link = self.is_same_zone(a, b) || (gateways.contains(&a) && gateways.contains(&b));
            has_address(a, b) && (may_link || (has_link(a, b) && has_link(b, a)))
        });
        let gateways: Vec<usize> = gateways.into_iter().collect();
        let is_connected = self.is_connected(&edges, &gateways, |_| true);
        let is_relayed =
            is_connected && self.is_connected(&edges, &gateways, |i| !network.no_relay.contains(&i));
        let is_split = !is_connected || self.links.weather != Weather::default();
        let (second, is_judged) = (self.time().as_secs(), !is_split && is_surplus_checked(self));
        let Some(network) = &mut self.paths else { return };
        if second != network.graph.last_update_s {
            network.count(if is_judged { "seconds-judged" } else { "seconds-settling" });
        }
        let split_at = if is_split { Some(self.time) } else { network.graph.split_at };
        network.graph = Graph {
            next_update_at: self.time + UPDATE_INTERVAL,
            last_update_s: second,
            split_at,
            is_relayed,
        };
    }

    /// Returns whether relays could connect all running hosts if each had the others' addresses.
    pub(super) fn could_link_all(&self) -> bool {
        self.paths.as_deref().is_none_or(|network| {
            let up: Vec<usize> = self.up().map(|(i, _)| i).collect();
            self.is_connected(&self.edges(network, |_, _| true), &up, |i| !network.no_relay.contains(&i))
        })
    }

    /// Returns the neighbours of each host: those for which `may_dial` is true in a direction that the
    /// network allows.
    fn edges(&self, network: &PathNetwork, may_dial: impl Fn(usize, usize) -> bool) -> Vec<Vec<usize>> {
        let dials = |a: usize, b: usize| network.internet.can_dial(a, b) && may_dial(a, b);
        let mut edges = vec![Vec::new(); self.hosts.len()];
        for (a, _) in self.up() {
            let others = self.up().map(|(b, _)| b).filter(|b| *b != a);
            let passes = |b: usize| self.links.passes(self.time, a as u32, b as u32);
            edges[a] = others.filter(|b| (dials(a, *b) || dials(*b, a)) && passes(*b)).collect();
        }
        edges
    }

    /// Returns whether each host reaches its whole zone without leaving it, and each gateway reaches all
    /// gateways.
    fn is_connected(
        &self,
        edges: &[Vec<usize>],
        gateways: &[usize],
        forwards: impl Fn(usize) -> bool,
    ) -> bool {
        self.up().all(|(a, _)| {
            let zone: Vec<usize> = self.up().map(|(b, _)| b).filter(|b| self.is_same_zone(a, *b)).collect();
            let has_gateway = self.zones_in(0).len() == 1 || zone.iter().any(|b| gateways.contains(b));
            has_gateway
                && reaches(edges, a, &zone, |b| self.is_same_zone(a, b) && forwards(b))
                && (!gateways.contains(&a) || reaches(edges, a, gateways, &forwards))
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

/// Returns whether the surplus check applies: the link graph is connected and has settled.
pub(crate) fn is_surplus_checked(cluster: &Cluster) -> bool {
    cluster.connected_for().is_some_and(|time| time >= PARTITION_GRACE)
}
