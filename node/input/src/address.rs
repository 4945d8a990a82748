//! Network addresses as operators write them: an IP address or a DNS name, and a port.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

const DNS_NAME_BYTES_MAX: usize = 253;
const DNS_LABEL_BYTES_MAX: usize = 63;
/// Maximum number of characters of invalid input that are quoted in an error message.
const QUOTED_INPUT_CHARS_MAX: usize = 80;

/// A host and a port, written as `IP:PORT`, `[IPv6]:PORT` or `NAME:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostPort {
    /// An IP address and a port.
    Socket(SocketAddr),
    /// A DNS name in lower-case ASCII, and a port.
    DnsName(String, u16),
}

/// An address of this node for other nodes to dial: `HOST[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddress {
    host: Host,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Ip(IpAddr),
    DnsName(String),
}

/// An error parsing an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The input is a URL instead of a host and a port.
    #[error("{0:?} is a URL: write only the host and the port, such as node.example.org:8081")]
    UnexpectedUrl(String),
    /// The host is invalid.
    #[error("{0:?} is not an IP address or a DNS name: write 192.0.2.1, [2001:db8::1] or node.example.org")]
    InvalidHost(String),
    /// The port is invalid.
    #[error("{0:?} is not a port: write a number from 1 to 65535")]
    InvalidPort(String),
    /// A required port is missing.
    #[error("{0} has no port: add the node's mesh port, as in {0}:8081")]
    NoPort(String),
    /// The address is a wildcard, multicast or broadcast address, which other nodes cannot dial.
    #[error("other nodes cannot dial {0}: write the address at which they reach this machine")]
    NotUnicast(IpAddr),
}

impl HostPort {
    /// Returns the socket address, or `None` for a DNS name.
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Socket(address) => Some(*address),
            Self::DnsName(..) => None,
        }
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Socket(address));
        }
        match parse_host_port(text)? {
            (host, Some(port)) => Ok(host.with_port(port)),
            (host, None) => Err(AddressError::NoPort(host.to_string())),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => address.fmt(f),
            Self::DnsName(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl AdvertisedAddress {
    /// Returns the address, using `default_port` if it has no port.
    pub fn with_default_port(&self, default_port: u16) -> HostPort {
        self.host.clone().with_port(self.port.unwrap_or(default_port))
    }
}

impl FromStr for AdvertisedAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        match parse_host_port(text)? {
            (Host::Ip(ip), _) if !is_unicast(ip) => Err(AddressError::NotUnicast(ip)),
            (host, port) => Ok(Self { host, port }),
        }
    }
}

impl fmt::Display for AdvertisedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(f)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl Host {
    fn with_port(self, port: u16) -> HostPort {
        match self {
            Self::Ip(ip) => HostPort::Socket(SocketAddr::new(ip, port)),
            Self::DnsName(name) => HostPort::DnsName(name, port),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(ip) => ip.fmt(f),
            Self::DnsName(name) => f.write_str(name),
        }
    }
}

/// Returns whether the address identifies a single host.
pub fn is_unicast(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    !ip.is_unspecified() && !ip.is_multicast() && !matches!(ip, IpAddr::V4(v4) if v4.is_broadcast())
}

/// Returns whether the address is not routed on the internet: loopback, link-local, RFC 1918, carrier-grade
/// NAT or unique local.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_carrier_nat = matches!(ip.octets(), [100, 64..=127, ..]);
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_carrier_nat
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

fn parse_host_port(text: &str) -> Result<(Host, Option<u16>), AddressError> {
    if text.contains("://") {
        return Err(AddressError::UnexpectedUrl(truncate_for_error(text)));
    }
    // An IPv6 address without brackets has no port.
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
        _ => (text, None),
    };
    let host = parse_host(host).ok_or_else(|| AddressError::InvalidHost(truncate_for_error(host)))?;
    let parse_port = |port: &str| {
        port.parse()
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| AddressError::InvalidPort(truncate_for_error(port)))
    };
    Ok((host, port.map(parse_port).transpose()?))
}

fn parse_host(text: &str) -> Option<Host> {
    if let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().ok().map(|ip| Host::Ip(ip.to_canonical()));
    }
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Some(Host::Ip(ip.to_canonical()));
    }
    // A UTF-8 character is at most four bytes long, so a longer input cannot be a valid name.
    if text.len() > 4 * DNS_NAME_BYTES_MAX {
        return None;
    }
    let name = if text.is_ascii() { text.to_ascii_lowercase() } else { idna::domain_to_ascii(text).ok()? };
    // Allow underscores, which occur in container host names.
    let is_label = |label: &str| {
        (1..=DNS_LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let labels = || name.strip_suffix('.').unwrap_or(&name).split('.');
    // The system resolver would read a mistyped address such as 10.0.1 as 10.0.0.1.
    let is_numeric = labels().next_back().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()));
    let is_name = name.len() <= DNS_NAME_BYTES_MAX && labels().all(is_label) && !is_numeric;
    is_name.then_some(Host::DnsName(name))
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(QUOTED_INPUT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_gets_the_mesh_port_unless_it_has_one() {
        for (text, address) in [
            ("192.0.2.1", "192.0.2.1:8081"),
            ("192.0.2.1:443", "192.0.2.1:443"),
            ("2001:db8::1", "[2001:db8::1]:8081"),
            ("[2001:db8::1]", "[2001:db8::1]:8081"),
            ("[2001:db8::1]:443", "[2001:db8::1]:443"),
            ("[::ffff:192.0.2.1]", "192.0.2.1:8081"),
            ("Seed.Example", "seed.example:8081"),
            ("mesh_seed_1:9001", "mesh_seed_1:9001"),
            ("seed.example.:9001", "seed.example.:9001"),
            ("bücher.example", "xn--bcher-kva.example:8081"),
        ] {
            let advertised: AdvertisedAddress = text.parse().unwrap();
            assert_eq!(advertised.with_default_port(8081).to_string(), address);
            assert_eq!(advertised.to_string().parse(), Ok(advertised.clone()), "{text}");
            assert_eq!(address.parse(), Ok(advertised.with_default_port(8081)), "{text}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_with_the_part_that_is_wrong() {
        let error = |text: &str| text.parse::<AdvertisedAddress>().unwrap_err();
        let long = format!("{}a", "a.".repeat(127));
        for host in ["", "10.0.1", "10.0.0.256", "a b", "a..b", "-a", "[seed]", "[::1", "a\"b", "a/b", &long]
        {
            assert!(matches!(error(host), AddressError::InvalidHost(_)), "{host}");
        }
        for text in ["a:0", "a:65536", "a:", "a:https", "[::1]:x"] {
            assert!(matches!(error(text), AddressError::InvalidPort(_)), "{text}");
        }
        for text in ["0.0.0.0", "[::]:8081", "224.0.0.1", "255.255.255.255"] {
            assert!(matches!(error(text), AddressError::NotUnicast(_)), "{text}");
        }
        assert!(matches!(error("https://seed.example"), AddressError::UnexpectedUrl(_)));
        let no_port = "2001:db8::1".parse::<HostPort>().unwrap_err().to_string();
        assert!(no_port.ends_with("as in [2001:db8::1]:8081"), "{no_port}");
    }

    #[test]
    fn private_addresses_are_distinguished_from_public_ones() {
        for ip in ["10.0.0.1", "172.31.0.1", "100.64.0.1", "127.0.0.1", "fd00::1", "::1", "::ffff:10.0.0.1"] {
            assert!(is_private(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["198.51.100.1", "100.128.0.1", "172.32.0.1", "2001:db8::1"] {
            assert!(!is_private(ip.parse().unwrap()), "{ip}");
        }
    }
}
