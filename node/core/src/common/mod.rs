//! Utilities shared by several subsystems.

mod quorum;

pub(crate) use orbweave_model::Backoff;
pub(crate) use orbweave_model::wire::concat_cbor_maps;
pub(crate) use quorum::Quorum;

use std::time::Duration;

/// Converts a round-trip time to microseconds, saturating, for comparing candidates.
pub(crate) fn rtt_to_saturating_micros(rtt: Duration) -> u32 {
    u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX)
}
