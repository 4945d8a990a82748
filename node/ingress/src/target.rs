//! The destination of one attempt to forward a request.

use super::failure::CallFailure;
use super::table::{Replica, RouteEntry};
use orbweave_model::NodeId;

/// The destination of one attempt to send a request: a replica or a relay node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A replica in this zone.
    Replica(Replica),
    /// A node that relays the request to another zone.
    Beyond {
        /// The relay node.
        node: NodeId,
        /// Number of nodes that may still relay the request, including the relay node itself.
        remaining_relay_hops: u8,
    },
}

impl Target {
    /// Returns the node that the request is sent to.
    pub fn node(self) -> NodeId {
        match self {
            Self::Replica(replica) => replica.node,
            Self::Beyond { node, .. } => node,
        }
    }

    /// Returns the number of relay hops to put in the request head, or `None` if the target is a replica.
    pub fn remaining_relay_hops(self) -> Option<u8> {
        match self {
            Self::Replica(_) => None,
            Self::Beyond { remaining_relay_hops: relays, .. } => Some(relays),
        }
    }

    /// Returns whether `entry` still lists this target's node.
    pub fn is_listed_in(self, entry: &RouteEntry) -> bool {
        match self {
            Self::Replica(replica) => entry.runs_on(replica.node),
            Self::Beyond { node, .. } => entry.beyond.contains(&node),
        }
    }

    /// Converts a failure of this target into the failure reported to the caller. For a relay, the result
    /// states that the remote zone could not be reached.
    pub fn add_relay_context_to_failure(self, failure: CallFailure) -> CallFailure {
        let why = match (self, &failure) {
            (Self::Beyond { .. }, CallFailure::NotHere) => "the relay has no route to a replica".to_owned(),
            (Self::Beyond { .. }, CallFailure::Unreachable { beyond: false, why, .. }) => {
                format!("the relay cannot be reached: {why}")
            }
            _ => return failure,
        };
        CallFailure::Unreachable { node: self.node(), beyond: true, why }
    }
}
