//! The flag with which a node announces that its version supports rosters, the records that coordinate a
//! change of voters.

use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::{limit, wire};

/// An extra field in node records and zone summaries that declares support for rosters, the records that
/// coordinate a change of voters. A node with this support takes part in electing new voters and in copying
/// stores incrementally.
#[derive(Encode, Decode)]
#[cbor(map)]
struct RosterSupportField {
    #[n(13)]
    supports_rosters: Option<bool>,
}

/// Adds the roster support flag to the body of a node record or summary.
pub(crate) fn with_roster_support(body: &[u8]) -> Vec<u8> {
    concat_cbor_maps(body, &wire::encode(&RosterSupportField { supports_rosters: Some(true) }))
}

/// Returns whether the body of a node record or summary has the roster support flag.
pub(crate) fn has_roster_support(body: &[u8]) -> bool {
    let support = wire::decode_open::<RosterSupportField>("a record", body, limit::RECORD_BYTES_MAX);
    support.is_ok_and(|support| support.supports_rosters == Some(true))
}
