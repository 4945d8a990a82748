//! `GET /v1/paths`: the node's reachability, and the path of each of its links.

use orbweave_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// A node's addresses and the paths to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Paths {
    /// The node's own addresses and reachability.
    #[serde(flatten)]
    pub network: NetworkView,
    /// The path to each peer, sorted by name.
    pub peers: Vec<PeerPathView>,
}

/// A node's addresses and reachability.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkView {
    /// The addresses that the node publishes, each `IP:PORT` or `NAME:PORT`.
    pub addresses: Vec<String>,
    /// The source addresses of the node's packets, as seen by peers.
    pub observed: Vec<SocketAddr>,
    /// The kind of NAT in front of the node.
    pub nat: Nat,
    /// The maximum rate at which the node relays for each peer. Absent if it does not relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_bytes_per_second: Option<u64>,
    /// The node's additional TCP port for peers that cannot use UDP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_port: Option<u16>,
    /// The addresses that the router forwards to the node. Absent without port mapping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mapped: Option<Vec<SocketAddr>>,
    /// The HTTP proxy that the node's TCP fallback uses, without credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Advertised names that have not resolved to any address, each `NAME:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unresolved: Vec<String>,
}

/// The kind of network address translation (NAT) in front of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Nat {
    /// Peers see the node's own address.
    None,
    /// All peers see the same translated address.
    Consistent,
    /// The node has only one peer, which sees a translated port. A second peer is needed to determine the
    /// kind of NAT.
    Undetermined,
    /// Each peer sees a different port.
    Symmetric,
    /// No peer has reported an address yet.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The path to one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeerPathView {
    /// The peer's node id.
    pub peer: NodeId,
    /// The peer's name.
    pub name: String,
    /// The network path that the link to the peer uses.
    #[serde(flatten)]
    pub path: PathView,
}

/// The network path that the link to a peer uses, and the reason for using that path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PathView {
    /// The kind of path.
    pub kind: PathKind,
    /// The peer's address, for a direct path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// The first relay, for a relayed path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<NodeId>,
    /// The name of the first relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via_name: Option<String>,
    /// The number of hops to the peer, if the path is relayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hops: Option<u8>,
    /// The name of the intermediate member that refuses to relay, if that is why there is no path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_by: Option<String>,
    /// The machine-readable reason for using this path.
    pub reason: PathReason,
    /// The human-readable reason for using this path.
    pub why: String,
}

/// The way in which packets reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathKind {
    /// Packets go directly to the peer over UDP.
    Direct,
    /// Packets go through a WebSocket tunnel over TLS and TCP.
    Tcp,
    /// Packets are relayed through another member.
    Relayed,
    /// There is no path to the peer.
    None,
    /// A kind of path that this version does not know, reported by a newer version of Orbweave.
    #[serde(other)]
    Other,
}

/// The reason why a link uses its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathReason {
    /// The link has used UDP directly since it was opened.
    Dialled,
    /// The link was upgraded to a direct path, which probing found after the link was opened.
    Upgraded,
    /// The peer responds over TCP but not over UDP.
    UdpFailed,
    /// Direct probes get no response.
    NoDirectPath,
    /// The peer is alive, but the intermediate member does not relay.
    RelayRefused,
    /// The peer does not respond on any path of the link.
    Silent,
    /// There is no link to the peer.
    NoLink,
    /// The peer is on scheduled links, and is currently between contacts.
    OutOfContact,
    /// The peer is in another zone, and only gateways have links to other zones.
    OtherZone,
    /// A reason that this version does not know, reported by a newer version of Orbweave.
    #[serde(other)]
    Other,
}

impl Paths {
    /// Returns the path to `peer`.
    pub fn path_to(&self, peer: NodeId) -> Option<&PathView> {
        self.peers.iter().find(|view| view.peer == peer).map(|view| &view.path)
    }
}

impl NetworkView {
    /// Returns a short description of the NAT and the observed addresses.
    pub fn describe_nat(&self) -> String {
        let seen = self.observed.first();
        match (self.nat, seen) {
            (Nat::Unknown, _) => "unknown until a peer reports this node's address".to_owned(),
            (Nat::None, _) => "none".to_owned(),
            (Nat::Undetermined, Some(seen)) => {
                format!("possibly symmetric: one peer sees this node at {seen}")
            }
            (Nat::Consistent, Some(seen)) => format!("peers see this node at {seen}"),
            (Nat::Consistent | Nat::Undetermined, None) => {
                "peers see this node at a translated address".to_owned()
            }
            (Nat::Symmetric, Some(seen)) => {
                format!("symmetric: each peer sees a different port of {}", seen.ip())
            }
            (Nat::Symmetric, None) => "symmetric: each peer sees a different port".to_owned(),
        }
    }
}

impl PathView {
    /// Creates a path description with no peer address and no relay.
    pub fn new(kind: PathKind, reason: PathReason, why: &str) -> Self {
        Self {
            kind,
            address: None,
            via: None,
            via_name: None,
            hops: None,
            refused_by: None,
            reason,
            why: why.to_owned(),
        }
    }

    /// Formats the kind of path as `direct`, `tcp`, `via NAME` or `none`.
    pub fn format_summary(&self) -> String {
        self.via_name.as_ref().map_or_else(|| self.kind.to_string(), |relay| format!("via {relay}"))
    }

    /// Formats the kind of path, followed by the peer's address and the reason why the path is used.
    pub fn format_details(&self) -> String {
        let address = self.address.map(|address| format!(" to {address}")).unwrap_or_default();
        format!("{}{address} ({})", self.format_summary(), self.why)
    }
}

impl fmt::Display for PathKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "direct",
            Self::Tcp => "tcp",
            Self::Relayed => "relayed",
            Self::None => "none",
            Self::Other => "other",
        })
    }
}
