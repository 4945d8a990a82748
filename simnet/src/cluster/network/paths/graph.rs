//! The link graph as the network allows it, whatever paths the hosts have found.
//!
//! Its vertices are the hosts that are up. Two are joined if one can dial the other at an address that it knows
//! and neither direction is cut. Between zones only gateways and hosts that already have a link are joined.
//! Holes that two NATs could punch do not count.

use super::PathNetwork;
use super::internet::Internet;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::link::Weather;
use orbweave_model::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// The settling time after a real split: nodes redial each other at least once a minute.
const AFTER_SPLIT: Duration = Duration::from_secs(75);
/// Gateways and known addresses change without an event.
const REVIEW_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Graph {
    review_at: Mono,
    /// The second of the last review.
    second: u64,
    /// When the graph was last split, or links lost more packets than usual.
    split_at: Option<Mono>,
    /// Whether relays give every pair of hosts a path for data.
    is_relayed: bool,
}

/// For each host the hosts that it is told to dial: a spanning forest, within zones where possible.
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

/// Whether `start` reaches each of `targets`, over hosts that `forwards` allows.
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
    /// How long ago the link graph was last split. `None` if paths are not simulated.
    pub(crate) fn connected_for(&self) -> Option<Duration> {
        Some(self.paths.as_ref()?.graph.split_at.map_or(Duration::MAX, |at| self.time.since(at)))
    }

    /// Whether NAT, firewalls or hosts that do not relay leave some pair of hosts without a path.
    pub(crate) fn lacks_paths(&self) -> bool {
        self.paths.as_ref().is_some_and(|network| !network.graph.is_relayed)
    }

    pub(crate) fn review_graph_soon(&mut self) {
        if let Some(network) = &mut self.paths {
            network.graph.review_at = Mono(0);
        }
    }

    pub(crate) fn review_graph(&mut self) {
        let Some(network) = self.paths.as_deref().filter(|network| network.graph.review_at <= self.time)
        else {
            return;
        };
        let gateways = self.gateways();
        let has_link = |a: usize, b: usize| self.hosts[a].links.get(&(b as u32)) == Some(&self.hosts[b].life);
        let knows = |a: usize, b: usize| {
            let address = network.internet.local_address(b);
            !network.internet.has_moved(b)
                || network.known[a].get(&b).is_some_and(|all| all.contains(&address))
        };
        let edges = self.edges(network, |a, b| {
            let may_link = self.is_one_zone(a, b) || (gateways.contains(&a) && gateways.contains(&b));
            knows(a, b) && (may_link || (has_link(a, b) && has_link(b, a)))
        });
        let gateways: Vec<usize> = gateways.into_iter().collect();
        let is_connected = self.is_connected(&edges, &gateways, |_| true);
        let is_relayed =
            is_connected && self.is_connected(&edges, &gateways, |i| !network.no_relay.contains(&i));
        let is_split = !is_connected || self.links.weather != Weather::default();
        let (second, is_judged) = (self.time().as_secs(), !is_split && is_judged(self));
        let Some(network) = &mut self.paths else { return };
        if second != network.graph.second {
            network.count(if is_judged { "seconds-judged" } else { "seconds-settling" });
        }
        let split_at = if is_split { Some(self.time) } else { network.graph.split_at };
        network.graph = Graph { review_at: self.time + REVIEW_EVERY, second, split_at, is_relayed };
    }

    /// Whether relays could join all hosts that are up, if each knew the others' addresses.
    pub(super) fn could_link_all(&self) -> bool {
        self.paths.as_deref().is_none_or(|network| {
            let up: Vec<usize> = self.up().map(|(i, _)| i).collect();
            self.is_connected(&self.edges(network, |_, _| true), &up, |i| !network.no_relay.contains(&i))
        })
    }

    /// The neighbours of each host, where `may_dial` holds in a direction that the network allows.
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

    /// Whether each host reaches its zone within that zone, and each gateway reaches all gateways.
    fn is_connected(
        &self,
        edges: &[Vec<usize>],
        gateways: &[usize],
        forwards: impl Fn(usize) -> bool,
    ) -> bool {
        self.up().all(|(a, _)| {
            let zone: Vec<usize> = self.up().map(|(b, _)| b).filter(|b| self.is_one_zone(a, *b)).collect();
            let has_gateway = self.zones_in(0).len() == 1 || zone.iter().any(|b| gateways.contains(b));
            has_gateway
                && reaches(edges, a, &zone, |b| self.is_one_zone(a, b) && forwards(b))
                && (!gateways.contains(&a) || reaches(edges, a, gateways, &forwards))
        })
    }

    /// The hosts that are up and consider themselves gateways.
    fn gateways(&self) -> BTreeSet<usize> {
        let is_gateway = |host: &Host| {
            let zones = host.up().map(|node| node.zones()).unwrap_or_default();
            zones.iter().any(|zone| zone.own && zone.gateways.contains(&host.id))
        };
        let is_many = self.zones_in(0).len() > 1;
        self.up().filter(|(_, host)| is_many && is_gateway(host)).map(|(i, _)| i).collect()
    }

    fn is_one_zone(&self, a: usize, b: usize) -> bool {
        self.hosts[a].options.zone == self.hosts[b].options.zone
    }
}

/// Whether the link graph is connected and has settled.
pub(crate) fn is_judged(cluster: &Cluster) -> bool {
    cluster.connected_for().is_some_and(|time| time >= AFTER_SPLIT)
}
