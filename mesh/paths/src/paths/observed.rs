//! This node's public addresses and NAT type, from the addresses at which peers see it.

use super::Paths;
use crate::peer::{Health, Link};
use orbweave_model::limit::ADDRESSES_MAX;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Observed addresses that are published or offered for hole punching.
const OBSERVED_MAX: usize = 3;

/// How the network translates this node's UDP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nat {
    /// No peer has reported an address.
    Unknown,
    /// Peers see this node's own addresses.
    None,
    /// Peers see one translated address.
    Consistent,
    /// The only peer that reports a translated address sees another port. It takes two to tell the type.
    Undetermined,
    /// Each peer sees another port.
    Symmetric,
}

impl Paths {
    /// Translated addresses, with the number of peers that see each, most common first.
    pub fn observed_addresses(&self, local: &[SocketAddr]) -> Vec<(SocketAddr, usize)> {
        let mut counts = BTreeMap::new();
        for (address, _) in self.translated(local) {
            *counts.entry(address).or_default() += 1;
        }
        let mut counts: Vec<(SocketAddr, usize)> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts
    }

    /// Translated addresses that are worth publishing: the port is preserved, several peers agree, or a
    /// peer dialled it. `local` holds the addresses of this node's interfaces.
    pub fn public_addresses(&self, local: &[SocketAddr]) -> Vec<SocketAddr> {
        let is_stable = |(address, count): &(SocketAddr, usize)| {
            *count > 1
                || has_local_port(local, *address)
                || self.translated(local).any(|(seen, link)| seen == *address && link.accepted)
        };
        let stable = self.observed_addresses(local).into_iter().filter(is_stable);
        stable.map(|(address, _)| address).take(OBSERVED_MAX).collect()
    }

    /// The type of NAT.
    pub fn nat(&self, local: &[SocketAddr]) -> Nat {
        // A forwarded port says nothing about how outgoing packets are mapped.
        let outgoing = self.translated(local).filter(|(_, link)| !link.accepted);
        let mut outgoing: Vec<_> = outgoing.map(|(address, _)| address).collect();
        outgoing.sort_unstable();
        match &outgoing[..] {
            all if all.windows(2).any(|two| two[0].ip() == two[1].ip() && two[0] != two[1]) => Nat::Symmetric,
            [only] if !has_local_port(local, *only) => Nat::Undetermined,
            _ if self.translated(local).next().is_some() => Nat::Consistent,
            _ if self.observations().next().is_some() => Nat::None,
            _ => Nat::Unknown,
        }
    }

    /// The addresses that a relayed peer should probe.
    pub(crate) fn punch_addresses(&self) -> Vec<SocketAddr> {
        let observed = self.observed_addresses(&self.own_addresses).into_iter().map(|(address, _)| address);
        observed.take(OBSERVED_MAX).chain(self.own_addresses.iter().copied()).take(ADDRESSES_MAX).collect()
    }

    fn observations(&self) -> impl Iterator<Item = (SocketAddr, &Link)> {
        let links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        links.filter(|link| link.health != Health::Lost).filter_map(|link| Some((link.observed?, link)))
    }

    fn translated<'a>(&'a self, local: &'a [SocketAddr]) -> impl Iterator<Item = (SocketAddr, &'a Link)> {
        self.observations().filter(|(address, _)| !local.contains(address) && !address.ip().is_loopback())
    }
}

fn has_local_port(local: &[SocketAddr], address: SocketAddr) -> bool {
    local.iter().any(|own| own.port() == address.port())
}
