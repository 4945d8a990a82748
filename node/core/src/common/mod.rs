//! Utilities shared by several subsystems.

mod quorum;
pub(crate) mod statement;

pub(crate) use orbweave_model::Backoff;
pub(crate) use orbweave_model::wire::concat_cbor_maps;
pub(crate) use quorum::Quorum;

use orbweave_model::WorkloadName;
use orbweave_model::plant::DataDefect;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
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

/// Returns the entries whose names start with `prefix`, without visiting the others.
pub(crate) fn entries_with_prefix<'a, T>(
    map: &'a BTreeMap<WorkloadName, T>,
    prefix: &str,
) -> impl Iterator<Item = (&'a WorkloadName, &'a T)> {
    let first = prefix.trim_end_matches('-').parse::<WorkloadName>().map_or(Unbounded, Included);
    let rest = map.range((first, Unbounded)).skip_while(move |(name, _)| name.as_str() < prefix);
    rest.take_while(move |(name, _)| name.as_str().starts_with(prefix))
}
