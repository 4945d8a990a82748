//! Ranges of IP addresses.

use ipnet::IpNet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A CIDR range of IP addresses, such as `10.0.0.0/8` or `2001:db8::/32`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpRange(IpNet);

impl IpRange {
    /// Returns whether `address` is in the range.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for IpRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            let truncated: String = text.chars().take(80).collect();
            format!(
                "{truncated:?} is not an address or a range of addresses: write 192.0.2.7, 10.0.0.0/8 or \
                 2001:db8::/32"
            )
        };
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let range = match bits {
            Some(bits) => {
                bits.parse().ok().and_then(|bits| IpNet::new(address, bits).ok()).ok_or_else(invalid)?
            }
            None => IpNet::from(address),
        };
        if range.network() != address {
            // The input could mean the range or the single address. Do not guess, because the choice
            // determines which hosts the node trusts.
            return Err(format!(
                "{text} is an address inside a range: write {} for the whole range, or {address} for one address",
                range.trunc()
            ));
        }
        Ok(Self(range))
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains(range: &str, address: &str) -> bool {
        range.parse::<IpRange>().unwrap().contains(address.parse().unwrap())
    }

    #[test]
    fn a_range_contains_addresses_with_its_prefix() {
        assert!(contains("10.0.0.0/8", "10.255.0.1"));
        assert!(!contains("10.0.0.0/8", "11.0.0.1"));
        assert!(contains("192.0.2.7", "192.0.2.7") && !contains("192.0.2.7", "192.0.2.6"));
        assert!(
            contains("2001:db8::/33", "2001:db8:7fff::1") && !contains("2001:db8::/33", "2001:db8:8000::1")
        );
        assert!(contains("0.0.0.0/0", "203.0.113.9") && !contains("0.0.0.0/0", "2001:db8::1"));
        assert!(contains("::/0", "2001:db8::1"));
        assert!(
            contains("10.0.0.0/8", "::ffff:10.1.2.3"),
            "an IPv4-mapped address, as a dual-stack socket reports it"
        );
    }

    #[test]
    fn ranges_round_trip_and_invalid_input_is_rejected() {
        for text in ["10.0.0.0/8", "192.0.2.7/32", "::/0", "2001:db8::/32"] {
            assert_eq!(text.parse::<IpRange>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "/",
            "10.0.0.0/",
            "10.0.0.0/33",
            "::/129",
            "10.0.0/8",
            "proxy.example",
            "10.0.0.0/-1",
            "::1/300",
        ] {
            assert!(
                text.parse::<IpRange>().unwrap_err().contains("is not an address or a range"),
                "{text:?}"
            );
        }
        let error = "10.1.2.3/8".parse::<IpRange>().unwrap_err();
        assert!(
            error.contains("10.0.0.0/8 for the whole range") && error.contains("10.1.2.3 for one"),
            "{error}"
        );
    }
}
