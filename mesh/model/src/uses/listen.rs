//! The ports on which a program may receive connections or datagrams.

use minicbor::{Decode, Encode};
use std::fmt;
use std::str::FromStr;

/// The prefix of the node labels that advertise a port on which workloads may listen.
pub const LISTEN_LABEL_PREFIX: &str = "orbweave.dev/listen/";
/// Maximum number of listening ports per workload, and per node.
pub const LISTEN_PORTS_MAX: usize = 16;

/// A TCP or UDP port, written as `5005/udp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct ListenPort {
    /// The port number.
    #[n(0)]
    pub number: u16,
    /// Whether the protocol is UDP instead of TCP.
    #[n(1)]
    pub is_udp: bool,
}

impl ListenPort {
    /// Returns the label of the nodes that allow this port.
    pub fn label(self) -> String {
        format!("{LISTEN_LABEL_PREFIX}{self}")
    }
}

impl FromStr for ListenPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (number, protocol) = text.trim().split_once('/').unwrap_or((text.trim(), "tcp"));
        match (number.parse(), &*protocol.to_ascii_lowercase()) {
            (Ok(number @ 1..), protocol @ ("tcp" | "udp")) => Ok(Self { number, is_udp: protocol == "udp" }),
            _ => Err(format!(
                "{:?} is not a port: write a number from 1 to 65535 and the protocol, as in 5005/udp or 9000/tcp",
                text.chars().take(40).collect::<String>()
            )),
        }
    }
}

impl fmt::Display for ListenPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, if self.is_udp { "udp" } else { "tcp" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_without_a_protocol_is_tcp() {
        let parsed = ["5005/UDP", "9000"].map(|text| text.parse::<ListenPort>().unwrap().to_string());
        assert_eq!(parsed, ["5005/udp", "9000/tcp"]);
        for wrong in ["0/udp", "70000", "5005/sctp", "udp"] {
            assert!(wrong.parse::<ListenPort>().unwrap_err().contains("5005/udp"), "{wrong}");
        }
    }
}
