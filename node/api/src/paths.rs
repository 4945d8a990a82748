//! `GET /v1/paths`: how a node is reached, and the path of each of its links.

use orbweave_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// A node's addresses and the paths to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Paths {
    /// The node itself.
    #[serde(flatten)]
    pub network: NetworkView,
    /// Its peers, by name.
    pub peers: Vec<PeerPathView>,
}

/// How a node is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkView {
    /// The addresses that it publishes, each `IP:PORT` or `NAME:PORT`.
    pub addresses: Vec<String>,
    /// The source addresses of its packets, as peers see them.
    pub observed: Vec<SocketAddr>,
    /// The kind of NAT in front of it.
    pub nat: Nat,
    /// The rate at which it relays for each peer at most; absent if it does not relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_bytes_per_second: Option<u64>,
    /// Its additional TCP port for peers that cannot use UDP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_port: Option<u16>,
    /// The addresses that the router forwards to it; absent without port mapping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mapped: Option<Vec<SocketAddr>>,
    /// The HTTP proxy that its TCP fallback uses, without credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Advertised names that have not resolved to any address, each `NAME:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unresolved: Vec<String>,
}

/// The kind of network address translation in front of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Nat {
    /// Peers see the node's own address.
    None,
    /// All peers see the same translated address.
    Consistent,
    /// The only peer sees a translated port; the kind of NAT shows with a second peer.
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
    /// The peer.
    pub peer: NodeId,
    /// Its name.
    pub name: String,
    /// The path.
    #[serde(flatten)]
    pub path: PathView,
}

/// The path of a link, and why it is used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PathView {
    /// The kind of path.
    pub kind: PathKind,
    /// Of a direct path: the peer's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Of a relayed path: the first relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<NodeId>,
    /// That relay's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via_name: Option<String>,
    /// Of a relayed path: its length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hops: Option<u8>,
    /// Of a missing path: the name of the member in between that does not relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_by: Option<String>,
    /// The reason, for programs.
    pub reason: PathReason,
    /// The reason, for people.
    pub why: String,
}

/// How packets reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathKind {
    /// Over UDP.
    Direct,
    /// Over TLS and WebSocket.
    Tcp,
    /// Through another member.
    Relayed,
    /// They do not.
    None,
    /// A kind that a later version added.
    #[serde(other)]
    Other,
}

/// Why a link uses its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathReason {
    /// UDP worked when the link was opened.
    Dialled,
    /// Probing found a direct path later.
    Upgraded,
    /// The peer responds over TCP but not over UDP.
    UdpFailed,
    /// Direct probes get no response.
    NoDirectPath,
    /// The peer is alive, but the member in between does not relay.
    RelayRefused,
    /// No path of the link responds.
    Silent,
    /// There is no link.
    NoLink,
    /// The link is scheduled, and there is no contact now.
    OutOfContact,
    /// The peer is in another zone, and only gateways link zones.
    OtherZone,
    /// A reason that a later version added.
    #[serde(other)]
    Other,
}

impl Paths {
    /// The path to a peer.
    pub fn to(&self, peer: NodeId) -> Option<&PathView> {
        self.peers.iter().find(|view| view.peer == peer).map(|view| &view.path)
    }
}

impl NetworkView {
    /// The NAT and the observed addresses in a few words.
    pub fn nat_text(&self) -> String {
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
                format!("symmetric: each peer sees another port of {}", seen.ip())
            }
            (Nat::Symmetric, None) => "symmetric: each peer sees another port".to_owned(),
        }
    }
}

impl PathView {
    /// A path without an address or a relay.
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

    /// `direct`, `tcp`, `via NAME` or `none`.
    pub fn summary(&self) -> String {
        self.via_name.as_ref().map_or_else(|| self.kind.to_string(), |relay| format!("via {relay}"))
    }

    /// The summary with the address and the reason.
    pub fn text(&self) -> String {
        let address = self.address.map(|address| format!(" to {address}")).unwrap_or_default();
        format!("{}{address} ({})", self.summary(), self.why)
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
