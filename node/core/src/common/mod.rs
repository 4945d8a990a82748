//! Utilities shared by several subsystems.

mod quorum;
pub(crate) mod statement;

pub(crate) use orbweave_model::Backoff;
pub(crate) use orbweave_model::wire::concat_cbor_maps;
pub(crate) use quorum::Quorum;

use orbweave_model::plant::DataDefect;
use std::time::Duration;

/// Converts a round-trip time to microseconds, saturating, for comparing candidates.
pub(crate) fn rtt_to_saturating_micros(rtt: Duration) -> u32 {
    u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX)
}

/// Returns the value of several copies that should be equal. If they are not, returns the value that two share.
pub(crate) fn agreed_value<'a, T: PartialEq>(copies: impl Iterator<Item = &'a T> + Clone) -> Option<&'a T> {
    let first = copies.clone().next()?;
    if DataDefect::ValuesUnverified.is_on() || copies.clone().skip(1).all(|copy| copy == first) {
        return Some(first);
    }
    copies.clone().find(|copy| copies.clone().filter(|other| other == copy).count() > 1)
}
