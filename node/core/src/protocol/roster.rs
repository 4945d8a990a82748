//! The records through which voters choose their successors.

use crate::exclusive::{Change, VOTERS_MAX};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, limit};

/// An operator's request for particular voters: the body of a `VOTER_ORDER` record, whose key is the workload.
/// The new voters copy the data first. The order lapses when the voter set changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct VoterOrder {
    /// The voter set to replace.
    #[n(0)]
    pub after: Change,
    /// The new voters.
    #[n(1)]
    pub voters: Vec<NodeId>,
}

impl VoterOrder {
    /// The bytes of a record's body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Reads a record's body and checks its limits.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let order: Self = wire::decode_open("a voter order", body, limit::RECORD_BYTES_MAX)?;
        if !is_voter_set(&order.voters) {
            let why = format!("it must name 1 to {VOTERS_MAX} different nodes");
            return Err(WireError::Malformed { what: "a voter order", why });
        }
        Ok(order)
    }
}

fn is_voter_set(nodes: &[NodeId]) -> bool {
    (1..=VOTERS_MAX).contains(&nodes.len()) && (1..nodes.len()).all(|i| !nodes[..i].contains(&nodes[i]))
}
