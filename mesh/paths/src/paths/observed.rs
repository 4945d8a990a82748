//! Infers this node's public addresses and NAT type from the addresses that peers observe.

use super::Paths;
use crate::peer::{Health, Link};
use orbweave_model::limit::ADDRESSES_MAX;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Maximum number of observed addresses that are published or offered for hole punching.
const OBSERVED_MAX: usize = 3;

/// The type of NAT that translates this node's UDP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nat {
    /// No peer has reported an address.
    Unknown,
    /// There is no NAT: peers observe this node's own addresses.
    None,
    /// Peers observe the same translated address.
    Consistent,
    /// Only one peer reports a translated address, and its port differs from the local one. Determining the
    /// type takes two peers.
    Undetermined,
    /// Each peer observes a different port.
    Symmetric,
}

impl Paths {
    /// Returns this node's NAT-translated addresses with the number of peers that observe each, most common
    /// first.
    pub fn observed_addresses(&self, local: &[SocketAddr]) -> Vec<(SocketAddr, usize)> {
        let mut counts = BTreeMap::new();
        for (address, _) in self.translated_observations(local) {
            *counts.entry(address).or_default() += 1;
        }
        let mut counts: Vec<(SocketAddr, usize)> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts
    }

    /// Returns the translated addresses that are stable enough to publish: the port is preserved, several
    /// peers agree, or a peer dialled the address. `local` holds the addresses of this node's interfaces.
    pub fn public_addresses(&self, local: &[SocketAddr]) -> Vec<SocketAddr> {
        let is_stable = |(address, count): &(SocketAddr, usize)| {
            *count > 1
                || has_local_port(local, *address)
                || self.translated_observations(local).any(|(seen, link)| seen == *address && link.accepted)
        };
        let stable = self.observed_addresses(local).into_iter().filter(is_stable);
        stable.map(|(address, _)| address).take(OBSERVED_MAX).collect()
    }

    /// Returns the detected type of NAT.
    pub fn nat(&self, local: &[SocketAddr]) -> Nat {
        // Ignore accepted links: a forwarded port does not show how outgoing packets are mapped.
        let outgoing = self.translated_observations(local).filter(|(_, link)| !link.accepted);
        let mut outgoing: Vec<_> = outgoing.map(|(address, _)| address).collect();
        outgoing.sort_unstable();
        match &outgoing[..] {
            all if all.windows(2).any(|two| two[0].ip() == two[1].ip() && two[0] != two[1]) => Nat::Symmetric,
            [only] if !has_local_port(local, *only) => Nat::Undetermined,
            _ if self.translated_observations(local).next().is_some() => Nat::Consistent,
            _ if self.observations().next().is_some() => Nat::None,
            _ => Nat::Unknown,
        }
    }

    /// Returns the addresses of this node that a relayed peer should probe for hole punching.
    pub(crate) fn punch_addresses(&self) -> Vec<SocketAddr> {
        let observed = self.observed_addresses(&self.own_addresses).into_iter().map(|(address, _)| address);
        observed.take(OBSERVED_MAX).chain(self.own_addresses.iter().copied()).take(ADDRESSES_MAX).collect()
    }

    fn observations(&self) -> impl Iterator<Item = (SocketAddr, &Link)> {
        let links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        links.filter(|link| link.health != Health::Lost).filter_map(|link| Some((link.observed?, link)))
    }

    fn translated_observations<'a>(
        &'a self,
        local: &'a [SocketAddr],
    ) -> impl Iterator<Item = (SocketAddr, &'a Link)> {
        self.observations().filter(|(address, _)| !local.contains(address) && !address.ip().is_loopback())
    }
}

fn has_local_port(local: &[SocketAddr], address: SocketAddr) -> bool {
    local.iter().any(|own| own.port() == address.port())
}
