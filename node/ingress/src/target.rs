//! The destination of one attempt to forward a request.

use super::failure::CallFailure;
use super::table::{Replica, RouteEntry};
use orbweave_model::NodeId;

/// The destination of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A replica in this zone.
    Replica(Replica),
    /// A node that relays the request to another zone.
    Relay {
        /// The relay node.
        node: NodeId,
        /// Number of nodes that may relay the request, including this one.
        relays: u8,
    },
}

impl Target {
    /// Returns the node that the request is sent to.
    pub fn node(self) -> NodeId {
        match self {
            Self::Replica(replica) => replica.node,
            Self::Relay { node, .. } => node,
        }
    }

    /// Returns the value of the request head's `relays` field.
    pub fn relays(self) -> Option<u8> {
        match self {
            Self::Replica(_) => None,
            Self::Relay { relays, .. } => Some(relays),
        }
    }

    /// Returns whether `entry` still lists this target's node.
    pub fn is_listed_in(self, entry: &RouteEntry) -> bool {
        match self {
            Self::Replica(replica) => entry.runs_on(replica.node),
            Self::Relay { node, .. } => entry.beyond.contains(&node),
        }
    }

    /// Converts a failure of this target into the failure reported to the caller. For a relay, the result
    /// states that the remote zone could not be reached.
    pub fn contextualize_failure(self, failure: CallFailure) -> CallFailure {
        let why = match (self, &failure) {
            (Self::Relay { .. }, CallFailure::NotHere) => "it has no route to a replica".to_owned(),
            (Self::Relay { .. }, CallFailure::Unreachable { beyond: false, why, .. }) => {
                format!("it cannot be reached: {why}")
            }
            _ => return failure,
        };
        CallFailure::Unreachable { node: self.node(), beyond: true, why }
    }
}
