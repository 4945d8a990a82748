//! Selects the satellite that serves a station, and models the latency spike of a handover.
//!
//! Starlink reassigns satellites to terminals every 15 seconds, simultaneously worldwide: at 12, 27, 42 and
//! 57 seconds past each UTC minute (Mohan et al., "A Multifaceted Look at Starlink Performance", WWW 2024).
//! At those times, measured round trips jump by up to about 140 ms and then settle.

use crate::{GroundStation, Moment, Satellite};
use orbweave_model::Wall;
use std::cmp::Reverse;
use std::time::Duration;

/// Interval at which each ground station is assigned a new serving satellite.
pub const REALLOCATION: Duration = Duration::from_secs(15);
const STATION_REASSIGNMENT_PERIOD_MS: u64 = 15_000;
/// Offset of the schedule on which ground stations are assigned new satellites, in milliseconds. Each
/// reassignment occurs this long before a multiple of the 15 s period, for example at 12 s past the minute.
const REASSIGNMENT_LEAD_TIME_MS: u64 = 3_000;

/// A time interval during which a ground station keeps the same serving satellite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allocation {
    /// Start of the interval, inclusive.
    pub begins: Wall,
    /// End of the interval, exclusive. The next interval starts at this time.
    pub ends: Wall,
}

/// Returns the interval between two reassignments of satellites to ground stations that contains the time
/// `at`.
pub fn allocation(at: Wall) -> Allocation {
    let offset_ms = at.0.saturating_add(REASSIGNMENT_LEAD_TIME_MS) % STATION_REASSIGNMENT_PERIOD_MS;
    let begins = Wall(at.0.saturating_sub(offset_ms));
    Allocation { begins, ends: Wall(at.0.saturating_add(STATION_REASSIGNMENT_PERIOD_MS - offset_ms)) }
}

/// Returns the index of the satellite that serves `station` during the allocation interval that contains
/// `at`. This is the highest visible satellite at the start of the interval; ties go to the lowest index. If
/// it sets before the interval ends, the station is not served until the next interval.
pub fn serving(station: &GroundStation, satellites: &[Satellite], at: Wall) -> Option<usize> {
    let moment = Moment::at(allocation(at).begins);
    satellites
        .iter()
        .enumerate()
        .filter_map(|(i, s)| Some((station.elevation_rank(s.whereabouts(&moment)?)?, Reverse(i))))
        .max()
        .map(|(_, Reverse(i))| i)
}

/// The latency spike after a ground station switches to another satellite. The extra delay starts at its peak
/// and decays to zero as `peak × (1 − t / settles)²`. The peak is a measured value; the shape and length of
/// the decay are our own choice. Integer arithmetic keeps the result identical on every machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spike {
    /// Extra delay at the moment when a ground station switches satellites, in microseconds.
    pub peak_us: u32,
    /// Time after which the extra delay has decayed to zero, in microseconds.
    pub settles_us: u32,
}

impl Default for Spike {
    fn default() -> Self {
        Self { peak_us: 140_000, settles_us: 1_000_000 }
    }
}

impl Spike {
    /// Returns the extra delay in microseconds at time `since` after the last reallocation.
    /// `strength_permille` scales this spike's peak; 1,000 is the full peak.
    pub fn extra_us(&self, since: Duration, strength_permille: u16) -> u64 {
        let settles = u128::from(self.settles_us);
        let Some(remaining) = settles.checked_sub(since.as_micros()).filter(|&remaining| remaining > 0)
        else {
            return 0;
        };
        let peak = u128::from(self.peak_us) * u128::from(strength_permille.min(1_000)) / 1_000;
        u64::try_from(peak * remaining * remaining / (settles * settles)).unwrap_or(u64::MAX)
    }
}
