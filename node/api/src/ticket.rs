//! Admin API types that list and remove join tickets. None of them contains a ticket's token.

use orbweave_model::{Hash, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The mesh's join tickets: the response of `GET /v1/tickets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TicketList {
    /// The unexpired tickets, ordered by expiry.
    pub tickets: Vec<TicketView>,
    /// The admitting nodes and the zones that did not respond. They may know other tickets and uses.
    pub unreached: Vec<UnreachedAdmitter>,
}

/// A join ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TicketView {
    /// The ticket's ID. It is not secret.
    pub id: Hash,
    /// Whether a node can join with the ticket.
    pub state: TicketState,
    /// The node that created the ticket.
    pub issuer: NodeId,
    /// The issuer's name, or the start of its ID if this node does not know the name.
    pub issuer_name: String,
    /// The expiry time, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Maximum number of nodes that may join.
    pub uses: u32,
    /// The nodes that have used the ticket. At most `uses` are listed.
    pub joined: Vec<NodeId>,
}

/// The state of a join ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum TicketState {
    /// A node can join with the ticket.
    Valid,
    /// All of the ticket's uses are taken.
    UsedUp,
    /// The ticket was removed.
    Removed,
    /// The admission key that signed the ticket may no longer admit.
    Untrusted,
}

/// An admitting node, or a whole zone, with which tickets could not be exchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnreachedAdmitter {
    /// The node's ID. `None` for a zone.
    pub node: Option<NodeId>,
    /// The name of the node or the zone.
    pub name: String,
}

/// The request of `POST /v1/tickets/removals`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TicketRemovalRequest {
    /// The ticket's ID, or at least its first 10 digits.
    pub id: String,
}

/// The response of `POST /v1/tickets/removals`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TicketRemoval {
    /// The ID of the removed ticket.
    pub id: Hash,
    /// The admitting nodes and the zones that have not confirmed the removal. They may accept the ticket until
    /// they reach a node that has.
    pub unreached: Vec<UnreachedAdmitter>,
}
