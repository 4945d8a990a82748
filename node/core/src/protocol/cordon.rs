//! Cordoning and draining. A node that an operator has taken out of service accepts no new work. If it is
//! drained, its work also moves to other nodes.

use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::limit;
use orbweave_model::wire::{self, WireError};

/// The scheduling status of a node: open, cordoned or drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Service {
    /// The node accepts new work.
    #[n(0)]
    #[default]
    Open,
    /// The node accepts no new work, but keeps its current work.
    #[n(1)]
    Cordoned,
    /// The node accepts no new work, and its work moves to other nodes. No replica stops before its
    /// replacement is running.
    #[n(2)]
    Drained,
}

/// The body of a cordon record, with which an operator sets a node's scheduling status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Cordon {
    /// Version of the record, incremented with each change.
    #[n(0)]
    pub generation: u64,
    /// The node's new scheduling status.
    #[n(1)]
    pub service: Service,
}

/// Fields of a cordon record in addition to [`Cordon`]. Older nodes preserve and ignore them.
#[derive(Encode, Decode)]
#[cbor(map)]
struct CordonExtraFields {
    #[n(2)]
    keeps_data_in_place: Option<bool>,
}

impl Cordon {
    /// Encodes the cordon as a record body, with a flag that keeps the node's copies of data in place instead
    /// of moving them to other nodes.
    #[doc(hidden)]
    pub fn encode_keeping_data(&self) -> Vec<u8> {
        concat_cbor_maps(
            &self.encode(),
            &wire::encode(&CordonExtraFields { keeps_data_in_place: Some(true) }),
        )
    }

    /// Returns whether a cordon record's body has the flag that keeps the node's data in place, as set by
    /// [`Cordon::encode_keeping_data`].
    pub(crate) fn has_keep_data_flag(body: &[u8]) -> bool {
        let read = wire::decode_open::<CordonExtraFields>("a cordon record", body, limit::RECORD_BYTES_MAX);
        read.is_ok_and(|read| read.keeps_data_in_place == Some(true))
    }

    /// Encodes the cordon as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a cordon record", body, limit::RECORD_BYTES_MAX)
    }
}
