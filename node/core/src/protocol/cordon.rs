//! Nodes that people took out of service: they take nothing new, and where they are
//! drained, what they hold goes to others.

use crate::common::joined;
use minicbor::{Decode, Encode};
use orbweave_model::limit;
use orbweave_model::wire::{self, WireError};

/// Whether a node is a place for work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Service {
    /// It is.
    #[n(0)]
    #[default]
    Open,
    /// It takes nothing new, and keeps what it holds.
    #[n(1)]
    Cordoned,
    /// It takes nothing new, and what it holds goes to others: none is given up before
    /// another one runs.
    #[n(2)]
    Drained,
}

/// The body of a cordon record: what an operator says of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Cordon {
    /// Counts up with each change.
    #[n(0)]
    pub generation: u64,
    /// What holds from then on.
    #[n(1)]
    pub service: Service,
}

/// The keys of a cordon record beyond [`Cordon`]. Released nodes keep and ignore them.
#[derive(Encode, Decode)]
#[cbor(map)]
struct Maintenance {
    #[n(2)]
    keeps_data: Option<bool>,
}

impl Cordon {
    /// The body of a record that also keeps the node's copies of data in place.
    #[doc(hidden)]
    pub fn encode_keeping_data(&self) -> Vec<u8> {
        joined(&self.encode(), &wire::encode(&Maintenance { keeps_data: Some(true) }))
    }

    /// Whether a record's body is from [`Cordon::encode_keeping_data`].
    pub(crate) fn keeps_data(body: &[u8]) -> bool {
        let read = wire::decode_open::<Maintenance>("a cordon", body, limit::RECORD_BYTES_MAX);
        read.is_ok_and(|read| read.keeps_data == Some(true))
    }

    /// The bytes of a record's body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Reads a record's body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a cordon", body, limit::RECORD_BYTES_MAX)
    }
}
