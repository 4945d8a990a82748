//! Models a host's monotonic and wall clocks, with skew and drift.

use crate::world::BEGIN;
use orbweave_model::{Mono, Now, Wall};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const MILLION: i128 = 1_000_000;

/// The offset and drift of a host's clocks relative to true time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClockModel {
    /// Offset of the wall clock, in milliseconds. A machine without a clock battery boots in 1970: see
    /// [`ClockModel::epoch`].
    pub skew_ms: i64,
    /// Drift of the monotonic and wall clocks, in parts per million. Positive values run fast. A quartz clock
    /// drifts by at most 100 ppm.
    pub drift_ppm: i32,
}

impl ClockModel {
    /// Returns a model whose wall clock starts at the Unix epoch.
    pub fn epoch() -> Self {
        Self { skew_ms: i64::try_from(BEGIN.0).map_or(i64::MIN, |ms| -ms), drift_ppm: 0 }
    }

    /// Steps the wall clock forward or back by `ms`. `shown` is its current reading. The clock is never set
    /// to before 1970, because the simulated clock would stand still there; operating systems have the same
    /// limit.
    pub(crate) fn step_wall_clock(&mut self, ms: i64, shown: Wall) {
        let back_max = i64::try_from(shown.0).unwrap_or(i64::MAX);
        self.skew_ms = self.skew_ms.saturating_add(ms.max(-back_max));
    }

    /// Returns both clock readings at the true time `time`, for a process that started at `booted`.
    pub(crate) fn now(&self, booted: Mono, time: Mono) -> Now {
        let wall = BEGIN.0 + self.apply_drift(time.0) / 1_000_000;
        Now {
            mono: Mono(self.apply_drift(time.0.saturating_sub(booted.0))),
            wall: Wall(wall.saturating_add_signed(self.skew_ms)),
        }
    }

    /// Returns the earliest true time at which the monotonic clock reads `mono`.
    pub(crate) fn true_time_at(&self, booted: Mono, mono: Mono) -> Mono {
        let true_nanos = if self.drift_ppm == 0 {
            mono.0
        } else {
            let rate = MILLION + i128::from(self.drift_ppm);
            let nanos = (i128::from(mono.0) * MILLION + rate - 1) / rate;
            u64::try_from(nanos).unwrap_or(u64::MAX)
        };
        booted + Duration::from_nanos(true_nanos)
    }

    fn apply_drift(&self, nanos: u64) -> u64 {
        if self.drift_ppm == 0 {
            return nanos;
        }
        let nanos = i128::from(nanos) * (MILLION + i128::from(self.drift_ppm)) / MILLION;
        u64::try_from(nanos).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drifting_clock_reaches_a_deadline_on_time_or_marginally_late() {
        for drift_ppm in [-100, -1, 0, 1, 37, 100] {
            let clock = ClockModel { skew_ms: 0, drift_ppm };
            for mono in [0, 1, 999_999, 1_000_000_000, 86_400_000_000_001] {
                let at = clock.true_time_at(Mono(5), Mono(mono));
                let shows = clock.now(Mono(5), at).mono.0;
                assert!(shows >= mono && shows <= mono + 2, "{drift_ppm} {mono} {shows}");
            }
        }
        let fast = ClockModel { skew_ms: -500, drift_ppm: 100 };
        let now = fast.now(Mono(0), Mono(10_000_000_000));
        assert_eq!((now.mono.0, now.wall.0), (10_001_000_000, BEGIN.0 + 10_001 - 500));
        assert_eq!(ClockModel::epoch().now(Mono(0), Mono(0)).wall.0, 0);
        let mut set = ClockModel::epoch();
        set.step_wall_clock(-5, Wall(3));
        assert_eq!(set.now(Mono(0), Mono(7_000_000)).wall.0, 4);
        set.step_wall_clock(9, Wall(4));
        assert_eq!(set.now(Mono(0), Mono(7_000_000)).wall.0, 13);
    }
}
