//! Converts between link time (the emulator's monotonic clock) and the wall time used for orbit calculations.

use orbweave_model::{Mono, Wall};
use std::time::Duration;

/// Default wall-clock time at which a link emulation starts, that is, at which the emulator's monotonic clock
/// reads zero.
pub const BEGIN: Wall = Wall(1_800_000_000_000);

/// A clock that maps link time (the emulator's monotonic clock) to the wall time used for orbit calculations.
/// Orbit time can be accelerated, so that a 90-minute orbit takes 90 seconds, for example, while packet
/// delays stay the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkyClock {
    start_emulator_time: Mono,
    start_orbit_time: Wall,
    speed_factor: u32,
}

impl SkyClock {
    /// Creates a clock that reads `start_wall` when the emulator's monotonic clock reads zero, and runs at
    /// normal speed.
    pub const fn beginning(start_wall: Wall) -> Self {
        Self { start_emulator_time: Mono(0), start_orbit_time: start_wall, speed_factor: 1 }
    }

    /// Creates an accelerated clock for an emulator that measures time from the Unix epoch. The time used for
    /// orbit calculations equals real time at `start`, and then runs `speed` times as fast.
    pub fn scaled(start: Wall, speed: u32) -> Self {
        Self { start_emulator_time: mono_of(start), start_orbit_time: start, speed_factor: speed.max(1) }
    }

    /// Converts `at`, a time on the emulator's monotonic clock, to the wall time used for orbit calculations.
    pub fn wall(&self, at: Mono) -> Wall {
        self.start_orbit_time + at.since(self.start_emulator_time).saturating_mul(self.speed_factor)
    }

    /// Converts `wall`, a time used for orbit calculations, to a time on the emulator's monotonic clock.
    /// Times before this clock's start are clamped to the start.
    pub fn mono(&self, wall: Wall) -> Mono {
        let ms = wall.0.saturating_sub(self.start_orbit_time.0);
        self.start_emulator_time + Duration::from_millis(ms) / self.speed_factor
    }

    /// Multiplies `real` by this clock's speed factor, which gives the simulated orbit time that passes
    /// during that real duration.
    pub fn stretched(&self, real: Duration) -> Duration {
        real.saturating_mul(self.speed_factor)
    }
}

/// Converts wall time to the emulator's monotonic time, for emulators that measure time from the Unix epoch.
pub fn mono_of(wall: Wall) -> Mono {
    Mono(wall.0.saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scaled_clock_runs_faster_after_its_start() {
        let start = Wall(1_790_000_000_000);
        let clock = SkyClock::scaled(start, 60);
        let later = mono_of(start) + Duration::from_secs(90);
        assert_eq!(clock.wall(later), start + Duration::from_secs(5_400));
        assert_eq!(clock.mono(clock.wall(later)), later);
        assert_eq!(clock.wall(Mono(0)), start, "the clock does not advance before its start");
    }
}
