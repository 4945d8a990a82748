//! The node's monotonic clock.

use orbweave_model::{Mono, Wall};
use orbweave_platform::time_since_boot;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A monotonic clock that counts from the start of the process and, unlike `Instant`, keeps running while the
/// machine is suspended. Otherwise a resumed node would assume that its wall clock had been changed and that
/// its peers were still alive.
#[derive(Debug, Clone, Copy)]
pub struct MonotonicClock {
    start_time_since_boot: Duration,
}

impl MonotonicClock {
    /// Creates a clock that starts at zero.
    pub fn start() -> Self {
        Self { start_time_since_boot: time_since_boot() }
    }

    /// Returns the current time.
    pub fn now(&self) -> Mono {
        let elapsed = time_since_boot().saturating_sub(self.start_time_since_boot);
        Mono(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Returns the time remaining until `at`. A timer of that length pauses while the machine is suspended,
    /// so it may fire late, but the node then receives the true time from this clock.
    pub fn duration_until(&self, at: Mono) -> Duration {
        at.since(self.now())
    }
}

/// Returns the operating system's wall clock time.
pub fn wall_now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The system's wall clock, plus two offsets that the core computes from its peers' clocks: one corrects the
/// local time, and the other gives the time reported to peers. Clones share the offsets.
#[derive(Clone, Default)]
pub struct MeshClock(Arc<ClockOffsets>);

#[derive(Default)]
struct ClockOffsets {
    corrected_offset_ms: AtomicI64,
    reported_offset_ms: AtomicI64,
}

impl MeshClock {
    /// Returns the wall-clock time, corrected by the offset that the core computed from its peers' clocks.
    pub fn corrected_wall_time(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.corrected_offset_ms.load(Ordering::Relaxed)))
    }

    /// Updates the clock offset so that the corrected wall-clock time currently equals `wall`.
    pub fn set_corrected_wall_time(&self, wall: Wall) {
        self.0.corrected_offset_ms.store(offset_from_system_clock_ms(wall), Ordering::Relaxed);
    }

    /// Returns the wall-clock time that this node reports to its peers.
    pub fn wall_time_reported_to_peers(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.reported_offset_ms.load(Ordering::Relaxed)))
    }

    /// Updates the clock offset so that the time reported to peers currently equals `wall`.
    pub fn set_wall_time_reported_to_peers(&self, wall: Wall) {
        self.0.reported_offset_ms.store(offset_from_system_clock_ms(wall), Ordering::Relaxed);
    }
}

/// Returns the number of milliseconds by which `wall` is ahead of the operating system's clock.
fn offset_from_system_clock_ms(wall: Wall) -> i64 {
    let ahead = i128::from(wall.0) - i128::from(wall_now().0);
    i64::try_from(ahead).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_starts_at_zero_and_follows_the_system_clock() {
        let before = time_since_boot();
        let clock = MonotonicClock::start();
        let (first, second) = (clock.now(), clock.now());
        assert!(first <= second && Duration::from_nanos(second.0) <= time_since_boot() - before);
        assert_eq!(clock.duration_until(Mono(0)), Duration::ZERO);
        let hour = Duration::from_secs(3_600);
        assert!(clock.duration_until(Mono(0) + hour) <= hour);
        assert!(clock.duration_until(Mono(0) + hour) > hour / 2);
    }
}
