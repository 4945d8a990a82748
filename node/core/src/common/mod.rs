//! Small things that several parts need.

mod joined;
mod quorum;

pub(crate) use joined::joined;
pub(crate) use orbweave_model::Backoff;
pub(crate) use quorum::Quorum;

use std::time::Duration;

/// A round trip as candidates are compared by it.
pub(crate) fn microseconds(rtt: Duration) -> u32 {
    u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX)
}
