//! What the route table knows about a service that accepts WebSockets.

use orbweave_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The zone to which a leaf subscribes. It stands for all others, and is not a valid name of a zone.
pub const ALL_OTHER_ZONES: &str = "*";

/// A service's settings for WebSockets, and the places from which it pushes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebSocketRoute {
    /// Whether the service accepts no connections, although a replica may still take requests for events.
    pub is_closed: bool,
    /// Maximum size of a message from a client.
    pub message_bytes_max: usize,
    /// Maximum number of connections of one client.
    pub connections_per_client_max: usize,
    /// The web origins that may connect besides the service's own. `*` stands for any.
    pub origins: Vec<String>,
    /// This node's zone.
    pub own_zone: String,
    /// The other nodes of this zone that hold a replica, or carry one of `leaves`.
    pub nodes: BTreeSet<NodeId>,
    /// The other zones that run the service, each with the nodes through which it is reached, best first.
    pub zones: BTreeMap<String, Vec<NodeId>>,
    /// In a leaf that sends its pushes without a subscription, the next node on their way to a hub.
    pub carrier: Option<NodeId>,
    /// Whether hubs may subscribe at this leaf too, so that a subscriber need not be one of its own nodes.
    pub has_both_paths: bool,
    /// The gateways of the leaves that run the service, and so may send pushes.
    pub leaves: BTreeSet<NodeId>,
}

impl WebSocketRoute {
    pub(super) fn is_in_leaf(&self) -> bool {
        self.zones.contains_key(ALL_OTHER_ZONES)
    }

    /// Returns whether a page from `origin` may connect to `host`. Browsers send cookies with any page's handshake.
    pub(crate) fn allows_origin(&self, origin: &str, host: &str, is_https: bool) -> bool {
        // A proxy may have ended TLS, so an HTTPS page is also the own origin of a plain connection.
        let own = ["https", "http"].into_iter().take(if is_https { 1 } else { 2 });
        let mut allowed = own.map(|scheme| format!("{scheme}://{host}")).chain(self.origins.iter().cloned());
        let origin = normalize_origin(origin);
        allowed.any(|allowed| allowed == "*" || normalize_origin(&allowed) == origin)
    }
}

fn normalize_origin(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}
