//! How a node announces that its release has rosters.

use crate::common::joined;
use minicbor::{Decode, Encode};
use orbweave_model::{limit, wire};

/// A key in node records and summaries. Its author takes part in elections and incremental copies.
#[derive(Encode, Decode)]
#[cbor(map)]
struct Support {
    #[n(13)]
    has_rosters: Option<bool>,
}

/// Adds that key to the body of a node record or summary.
pub(crate) fn with_support(body: &[u8]) -> Vec<u8> {
    joined(body, &wire::encode(&Support { has_rosters: Some(true) }))
}

/// Whether such a body has it.
pub(crate) fn has_support(body: &[u8]) -> bool {
    let support = wire::decode_open::<Support>("a record", body, limit::RECORD_BYTES_MAX);
    support.is_ok_and(|support| support.has_rosters == Some(true))
}
