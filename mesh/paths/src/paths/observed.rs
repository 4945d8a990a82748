//! Infers this node's public addresses and NAT type from the addresses that peers observe.

use super::Paths;
use crate::peer::{Link, PathHealth};
use orbweave_model::limit::ADDRESSES_MAX;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Maximum number of observed addresses that are published or offered for hole punching.
const OBSERVED_ADDRESSES_MAX: usize = 3;

/// The type of NAT that translates this node's UDP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NatType {
    /// The NAT type is unknown, because no peer has reported the address at which it observes this node.
    Unknown,
    /// There is no NAT: peers observe this node's own addresses.
    NoNat,
    /// A NAT with a consistent mapping: all peers observe the same translated address.
    ConsistentMapping,
    /// There is a NAT, but its type is not known yet. Classifying it takes reports from two peers. So far
    /// only one peer has reported a translated address, whose port differs from the local port.
    PresentButUnclassified,
    /// A symmetric NAT: each peer observes a different port.
    Symmetric,
}

impl Paths {
    /// Returns this node's NAT-translated addresses with the number of peers that observe each, most common
    /// first.
    pub fn observed_addresses(&self, local: &[SocketAddr]) -> Vec<(SocketAddr, usize)> {
        let mut counts = BTreeMap::new();
        for (address, _) in self.nat_translated_observations(local) {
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
                || matches_a_local_port(local, *address)
                || self
                    .nat_translated_observations(local)
                    .any(|(seen, link)| seen == *address && link.is_incoming)
        };
        let stable = self.observed_addresses(local).into_iter().filter(is_stable);
        stable.map(|(address, _)| address).take(OBSERVED_ADDRESSES_MAX).collect()
    }

    /// Returns the detected type of NAT.
    pub fn nat_type(&self, local: &[SocketAddr]) -> NatType {
        // Ignore accepted links: a forwarded port does not show how outgoing packets are mapped.
        let outgoing = self.nat_translated_observations(local).filter(|(_, link)| !link.is_incoming);
        let mut outgoing: Vec<_> = outgoing.map(|(address, _)| address).collect();
        outgoing.sort_unstable();
        match &outgoing[..] {
            all if all.windows(2).any(|two| two[0].ip() == two[1].ip() && two[0] != two[1]) => {
                NatType::Symmetric
            }
            [only] if !matches_a_local_port(local, *only) => NatType::PresentButUnclassified,
            _ if self.nat_translated_observations(local).next().is_some() => NatType::ConsistentMapping,
            _ if self.address_observations().next().is_some() => NatType::NoNat,
            _ => NatType::Unknown,
        }
    }

    /// Returns the addresses of this node that a relayed peer should probe for hole punching.
    pub(crate) fn hole_punching_addresses(&self) -> Vec<SocketAddr> {
        let observed = self.observed_addresses(&self.own_addresses).into_iter().map(|(address, _)| address);
        observed
            .take(OBSERVED_ADDRESSES_MAX)
            .chain(self.own_addresses.iter().copied())
            .take(ADDRESSES_MAX)
            .collect()
    }

    fn address_observations(&self) -> impl Iterator<Item = (SocketAddr, &Link)> {
        let links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        links
            .filter(|link| link.health != PathHealth::Lost)
            .filter_map(|link| Some((link.observed_address?, link)))
    }

    fn nat_translated_observations<'a>(
        &'a self,
        local: &'a [SocketAddr],
    ) -> impl Iterator<Item = (SocketAddr, &'a Link)> {
        self.address_observations()
            .filter(|(address, _)| !local.contains(address) && !address.ip().is_loopback())
    }
}

fn matches_a_local_port(local: &[SocketAddr], address: SocketAddr) -> bool {
    local.iter().any(|own| own.port() == address.port())
}
