//! The destination of one attempt to forward a request.

use super::failure::CallFailure;
use super::table::{Replica, RouteEntry};
use orbweave_model::NodeId;

/// Whom one attempt asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A replica in this zone.
    Replica(Replica),
    /// A node that passes the request on to another zone.
    Beyond {
        /// The node.
        node: NodeId,
        /// How many nodes may pass the request on, this one among them.
        relays: u8,
    },
}

impl Target {
    /// The node that is asked.
    pub fn node(self) -> NodeId {
        match self {
            Self::Replica(replica) => replica.node,
            Self::Beyond { node, .. } => node,
        }
    }

    /// What the head of the request says of passing it on.
    pub fn relays(self) -> Option<u8> {
        match self {
            Self::Replica(_) => None,
            Self::Beyond { relays, .. } => Some(relays),
        }
    }

    /// Whether the routes still lead to this node.
    pub fn is_in(self, entry: &RouteEntry) -> bool {
        match self {
            Self::Replica(replica) => entry.runs_on(replica.node),
            Self::Beyond { node, .. } => entry.beyond.contains(&node),
        }
    }

    /// A failure of this attempt, as its caller is told: where another zone was to answer,
    /// it says so.
    pub fn explained(self, failure: CallFailure) -> CallFailure {
        let why = match (self, &failure) {
            (Self::Beyond { .. }, CallFailure::NotHere) => "it knows of none".to_owned(),
            (Self::Beyond { .. }, CallFailure::Unreachable { beyond: false, why, .. }) => {
                format!("it cannot be reached: {why}")
            }
            _ => return failure,
        };
        CallFailure::Unreachable { node: self.node(), beyond: true, why }
    }
}
