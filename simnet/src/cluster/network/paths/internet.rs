//! Models addresses, NAT and firewalls, which determine whether a UDP packet reaches a host.

use orbweave_model::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

const NODE_PORT: u16 = 8081;
/// The first port that a symmetric NAT allocates.
const FIRST_MAPPED_PORT: u16 = 20_000;
/// Time without an outgoing packet after which a NAT drops a mapping, as strict routers do.
const NAT_MAPPING_TTL: Duration = Duration::from_secs(30);

/// A kind of NAT. Both kinds accept packets only from addresses to which the host has recently sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nat {
    /// A NAT that uses the same public port for all destinations.
    Cone,
    /// A NAT that uses a separate public port for each destination.
    Symmetric,
}

#[derive(Debug, Clone, Default)]
struct HostNetwork {
    nat: Option<Nat>,
    /// Number of times that the host's address has changed. It forms one octet of the public address.
    address_change_count: u8,
    /// The public port for each destination, and when it was last used.
    nat_mappings: BTreeMap<SocketAddr, (u16, Mono)>,
    last_nat_port_offset: u16,
}

#[derive(Debug)]
pub(super) struct Internet {
    host_networks: Vec<HostNetwork>,
    /// Pairs of hosts between which all traffic is blocked, stored in both orders.
    blocked_pairs: BTreeSet<(usize, usize)>,
}

impl Internet {
    pub fn new(hosts: usize) -> Self {
        Self { host_networks: vec![HostNetwork::default(); hosts], blocked_pairs: BTreeSet::new() }
    }

    pub fn set_nat(&mut self, host: usize, nat: Nat) {
        self.host_networks[host].nat = Some(nat);
    }

    pub fn block_between(&mut self, one: &[usize], other: &[usize]) {
        self.blocked_pairs
            .extend(one.iter().flat_map(|a| other.iter().flat_map(move |b| [(*a, *b), (*b, *a)])));
    }

    /// Removes a host's NAT and firewall rules.
    pub fn remove_nat_and_firewall(&mut self, host: usize) {
        self.host_networks[host].nat = None;
        self.blocked_pairs.retain(|(a, b)| *a != host && *b != host);
    }

    pub fn change_address(&mut self, host: usize) {
        let site = &mut self.host_networks[host];
        site.address_change_count = site.address_change_count.wrapping_add(1);
        site.nat_mappings.clear();
    }

    pub fn has_changed_address(&self, host: usize) -> bool {
        self.host_networks[host].address_change_count != 0
    }

    /// Returns the address of a host's interface. Behind NAT, this address is unreachable.
    pub fn local_address(&self, host: usize) -> SocketAddr {
        let [high, low] = (host as u16).to_be_bytes();
        match self.host_networks[host].nat {
            Some(_) => SocketAddr::from(([192, 168, high, low], NODE_PORT)),
            None => self.public_address(host, NODE_PORT),
        }
    }

    /// Returns whether a host can dial another directly.
    pub fn can_dial(&self, from: usize, to: usize) -> bool {
        self.host_networks[to].nat.is_none() && !self.blocked_pairs.contains(&(from, to))
    }

    pub fn can_either_dial(&self, a: usize, b: usize) -> bool {
        self.can_dial(a, b) || self.can_dial(b, a)
    }

    /// Routes a packet from `host` to the address `to`. Returns the destination host and the source address
    /// that it sees, or `None` if the packet is blocked or has no valid destination.
    pub fn route_packet(&mut self, now: Mono, host: usize, to: SocketAddr) -> Option<(usize, SocketAddr)> {
        let site = &mut self.host_networks[host];
        let live = site.nat_mappings.get(&to).filter(|(_, used)| now.since(*used) < NAT_MAPPING_TTL);
        let port = match (site.nat, live) {
            (None | Some(Nat::Cone), _) => NODE_PORT,
            (Some(Nat::Symmetric), Some((port, _))) => *port,
            (Some(Nat::Symmetric), None) => {
                site.last_nat_port_offset = (site.last_nat_port_offset + 1) % (u16::MAX - FIRST_MAPPED_PORT);
                FIRST_MAPPED_PORT + site.last_nat_port_offset
            }
        };
        if site.nat.is_some() {
            site.nat_mappings.insert(to, (port, now));
        }
        let IpAddr::V4(ip) = to.ip() else { return None };
        let [10, _, high, low] = ip.octets() else { return None };
        let owner = usize::from(u16::from_be_bytes([high, low]));
        let passes =
            owner < self.host_networks.len() && owner != host && !self.blocked_pairs.contains(&(host, owner));
        passes.then(|| (owner, self.public_address(host, port)))
    }

    /// Returns whether an incoming packet passes the host's NAT, if any, and reaches the host's socket.
    pub fn accepts_packet(&self, now: Mono, host: usize, from: SocketAddr, to: SocketAddr) -> bool {
        let site = &self.host_networks[host];
        let live = site.nat_mappings.get(&from).filter(|(_, used)| now.since(*used) < NAT_MAPPING_TTL);
        let port = if site.nat.is_some() { live.map(|(port, _)| *port) } else { Some(NODE_PORT) };
        port.is_some_and(|port| to == self.public_address(host, port))
    }

    fn public_address(&self, host: usize, port: u16) -> SocketAddr {
        let [high, low] = (host as u16).to_be_bytes();
        SocketAddr::from(([10, self.host_networks[host].address_change_count, high, low], port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a packet, and returns its source address if it arrives.
    fn deliver(internet: &mut Internet, now: Mono, host: usize, to: SocketAddr) -> Option<SocketAddr> {
        let (owner, from) = internet.route_packet(now, host, to)?;
        internet.accepts_packet(now, owner, from, to).then_some(from)
    }

    #[test]
    fn a_nat_admits_only_responses_and_expires_its_mappings() {
        for nat in [Nat::Cone, Nat::Symmetric] {
            let mut internet = Internet::new(3);
            internet.set_nat(0, nat);
            let [private, one, other] = [0, 1, 2].map(|host| internet.local_address(host));
            assert_eq!(deliver(&mut internet, Mono(0), 1, private), None);
            let mapped = deliver(&mut internet, Mono(0), 0, one).unwrap();
            assert!(deliver(&mut internet, Mono(0), 1, mapped).is_some());
            assert_eq!(deliver(&mut internet, Mono(0), 2, mapped), None);
            assert_eq!(deliver(&mut internet, Mono(0), 0, other) == Some(mapped), nat == Nat::Cone);
            assert_eq!(deliver(&mut internet, Mono(0) + NAT_MAPPING_TTL, 1, mapped), None);
        }
    }

    #[test]
    fn an_old_address_is_unreachable() {
        let mut internet = Internet::new(2);
        let old = internet.local_address(1);
        internet.change_address(1);
        let new = internet.local_address(1);
        assert_eq!(deliver(&mut internet, Mono(0), 0, old), None);
        assert!(deliver(&mut internet, Mono(0), 0, new).is_some());
    }
}
