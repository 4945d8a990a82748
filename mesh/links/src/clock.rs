//! Converts between link time and the wall time used for orbit calculations.

use orbweave_model::{Mono, Wall};
use std::time::Duration;

/// Default wall time at link time zero.
pub const BEGIN: Wall = Wall(1_800_000_000_000);

/// Maps link time to the wall time used for orbit calculations. Orbit time can be accelerated, so that a
/// 90-minute orbit takes 90 seconds, for example, while packet delays stay the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkyClock {
    start: Mono,
    start_wall: Wall,
    speed: u32,
}

impl SkyClock {
    /// Creates a clock that reads the given wall time at link time zero, and runs at normal speed.
    pub const fn beginning(start_wall: Wall) -> Self {
        Self { start: Mono(0), start_wall, speed: 1 }
    }

    /// Creates a clock for links whose time is wall time since 1970. Orbit time equals wall time at `start`,
    /// and then runs `speed` times as fast.
    pub fn scaled(start: Wall, speed: u32) -> Self {
        Self { start: mono_of(start), start_wall: start, speed: speed.max(1) }
    }

    /// Returns the orbit time at link time `at`.
    pub fn wall(&self, at: Mono) -> Wall {
        self.start_wall + at.since(self.start).saturating_mul(self.speed)
    }

    /// Returns the link time at which the orbit time is `wall`. Times before the clock's start are clamped to
    /// the start.
    pub fn mono(&self, wall: Wall) -> Mono {
        let ms = wall.0.saturating_sub(self.start_wall.0);
        self.start + Duration::from_millis(ms) / self.speed
    }

    /// Returns the orbit time that passes during `real` link time.
    pub fn stretched(&self, real: Duration) -> Duration {
        real.saturating_mul(self.speed)
    }
}

/// Converts wall time to link time, for links that count time from 1970.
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
