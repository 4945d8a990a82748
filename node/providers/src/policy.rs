//! The node's network policy, which restricts the addresses that workloads may reach regardless of their
//! manifests.

use orbweave_model::IpRange;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// The non-public address ranges that a node's operator allows workloads to reach. Empty by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The allowed address ranges.
    pub allowed: Vec<IpRange>,
}

/// Addresses of the cloud metadata services (Alibaba's and Amazon's) that lie in private network ranges.
const METADATA_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

impl Policy {
    /// Returns whether workloads may reach `address` through a host name.
    pub fn allows(&self, address: IpAddr) -> bool {
        self.is_in_operator_allowed_range(address) || is_foreign_and_public(address)
    }

    /// Returns whether a workload may reach `address` if its manifest lists that exact address.
    pub fn allows_named(&self, address: IpAddr) -> bool {
        self.allows(address) || (is_private(address) && !is_own_address(address))
    }

    fn is_in_operator_allowed_range(&self, address: IpAddr) -> bool {
        self.allowed.iter().any(|range| range.contains(address))
    }
}

/// Returns whether `address` belongs to this machine or to a private network, and so needs no proxy.
pub(crate) fn is_on_site(address: IpAddr) -> bool {
    let is_link_local = match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local || is_private(address) || is_own_address(address)
}

/// Returns whether `address` is on the public internet, and does not belong to this machine.
pub(crate) fn is_foreign_and_public(address: IpAddr) -> bool {
    is_public(address) && !is_own_address(address)
}

/// Returns whether `address` belongs to this machine. Traffic to such an address bypasses external firewalls.
///
/// The check binds a socket, which succeeds only for local addresses and sends nothing.
fn is_own_address(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address.to_canonical(), 0));
    // Any other error is inconclusive, so treat the address as local to be safe.
    !bound.is_err_and(|error| orbweave_platform::is_foreign_address_error(&error))
}

/// Returns whether `address` is in a private or carrier-grade NAT range, and is not a metadata service.
fn is_private(address: IpAddr) -> bool {
    let address = address.to_canonical();
    !METADATA_ADDRESSES.contains(&address)
        && match address {
            IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, b, ..] if b & 0xc0 == 64),
            IpAddr::V6(v6) => v6.is_unique_local(),
        }
}

/// Returns whether `address` is on the public internet. An IPv6 address that embeds an IPv4 address is
/// checked as that IPv4 address.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => is_public_v4(v4),
        IpAddr::V6(v6) => embedded_ipv4(v6).map_or_else(|| is_public_v6(v6), is_public_v4),
    }
}

/// Returns whether `address` is outside the special-purpose address registry (RFC 6890 and its updates).
fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    !(address.is_loopback()
        || address.is_private()
        || address.is_link_local()
        || address.is_multicast()
        || address.is_documentation()
        // "This network", carrier-grade NAT, IETF protocol assignments, benchmarking and reserved.
        || a == 0
        || (a == 100 && b & 0xc0 == 64)
        || (a == 192 && b == 0 && c == 0)
        || (a == 198 && b & 0xfe == 18)
        || a >= 240)
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let [first, second, ..] = address.segments();
    // Public addresses are global unicast (2000::/3), except for its documentation, benchmarking and Teredo
    // ranges.
    first & 0xe000 == 0x2000
        && !(first == 0x2001 && (second == 0xdb8 || second < 0x200))
        && !(first == 0x3fff && second < 0x1000)
}

/// Returns the IPv4 address embedded in an IPv4-mapped, IPv4-compatible, NAT64 or 6to4 address.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let segments = address.segments();
    let from_segments = |high: u16, low: u16| Ipv4Addr::from(u32::from(high) << 16 | u32::from(low));
    match segments {
        [0, 0, 0, 0, 0, 0xffff, high, low] => Some(from_segments(high, low)),
        [0, 0, 0, 0, 0, 0, high, low] => Some(from_segments(high, low)),
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(from_segments(high, low)),
        [0x2002, high, low, ..] => Some(from_segments(high, low)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_and_allowed_ranges_are_permitted_in_any_notation() {
        let none = Policy::default();
        for address in ["93.184.216.34", "2606:2800:220:1::1", "::ffff:93.184.216.34", "64:ff9b::5db8:d822"] {
            assert!(none.allows(address.parse().unwrap()), "{address}");
        }
        for address in [
            "127.0.0.1",
            "127.8.8.8",
            "0.0.0.0",
            "0.1.2.3",
            "10.0.0.1",
            "172.16.0.1",
            "192.168.1.1",
            "169.254.169.254",
            "100.64.0.1",
            "192.0.0.8",
            "198.18.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "::127.0.0.1",
            "64:ff9b::7f00:1",
            "64:ff9b:1::1",
            "2002:7f00:1::1",
            "2001::1",
            "2001:db8::1",
            "fe80::1",
            "fec0::1",
            "fc00::1",
            "fd00:ec2::254",
            "ff02::1",
        ] {
            assert!(!none.allows(address.parse().unwrap()), "{address}");
        }
        let some = Policy { allowed: vec!["10.0.0.0/8".parse().unwrap()] };
        assert!(some.allows("10.1.2.3".parse().unwrap()) && some.allows("::ffff:10.1.2.3".parse().unwrap()));
        assert!(!some.allows("192.168.1.1".parse().unwrap()));
    }

    #[test]
    fn manifest_can_allow_private_addresses_but_not_local_or_metadata_ones() {
        let mut policy = Policy::default();
        for private in ["10.0.0.1", "172.16.0.1", "192.168.1.1", "100.64.0.1", "fd00::1", "::ffff:10.0.0.1"] {
            let address = private.parse().unwrap();
            assert!(policy.allows_named(address) && !policy.allows(address), "{private}");
        }
        let never = [
            "127.0.0.1",
            "::1",
            "::ffff:127.0.0.1",
            "64:ff9b::7f00:1",
            "0.0.0.0",
            "::",
            "169.254.169.254",
            "100.100.100.200",
            "fd00:ec2::254",
            "fe80::1",
            "224.0.0.1",
            "ff02::1",
            "255.255.255.255",
        ];
        for address in never {
            assert!(!policy.allows_named(address.parse().unwrap()), "{address}");
        }
        policy.allowed = vec!["127.0.0.0/8".parse().unwrap()];
        assert!(policy.allows("127.0.0.1".parse().unwrap()));
    }

    #[test]
    fn local_addresses_are_detected() {
        assert!(
            is_own_address("127.0.0.1".parse().unwrap())
                && is_own_address("::ffff:127.0.0.1".parse().unwrap())
        );
        assert!(!is_own_address("203.0.113.9".parse().unwrap()));
    }
}
