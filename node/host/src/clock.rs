//! The monotonic clock that the node goes by.

use orbweave_model::{Mono, Wall};
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The clock that goes on while the machine is suspended, by its name on each platform.
#[cfg(target_os = "linux")]
const COUNTS_SUSPEND: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const COUNTS_SUSPEND: ClockId = ClockId::Monotonic;

/// Counts from the start of the process, and on while the machine is suspended: a node that
/// slept must know for how long, or it takes its wall clock for set and others for alive.
/// `Instant` stands still meanwhile.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    started: Duration,
}

impl Clock {
    /// A clock that shows zero now.
    pub fn start() -> Self {
        Self { started: since_boot() }
    }

    /// What it shows.
    pub fn now(&self) -> Mono {
        let passed = since_boot().saturating_sub(self.started);
        Mono(u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX))
    }

    /// How long it is until then. A timer of that length stands still with the machine: it
    /// fires late, and the node is told the true time then.
    pub fn until(&self, at: Mono) -> Duration {
        at.since(self.now())
    }
}

fn since_boot() -> Duration {
    let now = clock_gettime(COUNTS_SUSPEND);
    // Neither is ever negative on this clock.
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// The wall clock of the operating system.
pub fn wall_now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The wall clock with the offsets that the core computes from its peers' clocks. Clones share the offsets.
#[derive(Clone, Default)]
pub struct MeshClock(Arc<Offsets>);

#[derive(Default)]
struct Offsets {
    clock_offset_ms: AtomicI64,
    told_offset_ms: AtomicI64,
}

impl MeshClock {
    /// The wall clock as the node corrected it.
    pub fn corrected_wall(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.clock_offset_ms.load(Ordering::Relaxed)))
    }

    /// The node corrected it, a moment ago.
    pub fn set_corrected_wall(&self, wall: Wall) {
        self.0.clock_offset_ms.store(ahead_of_now(wall), Ordering::Relaxed);
    }

    /// The time that peers are told.
    pub fn told_wall(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.told_offset_ms.load(Ordering::Relaxed)))
    }

    /// The node told it, a moment ago.
    pub fn set_told_wall(&self, wall: Wall) {
        self.0.told_offset_ms.store(ahead_of_now(wall), Ordering::Relaxed);
    }
}

/// How far a time is ahead of the operating system's clock.
fn ahead_of_now(wall: Wall) -> i64 {
    let ahead = i128::from(wall.0) - i128::from(wall_now().0);
    i64::try_from(ahead).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_begins_at_zero_and_goes_with_that_of_the_machine() {
        let before = since_boot();
        let clock = Clock::start();
        let (first, second) = (clock.now(), clock.now());
        assert!(first <= second && Duration::from_nanos(second.0) <= since_boot() - before);
        assert_eq!(clock.until(Mono(0)), Duration::ZERO);
        let hour = Duration::from_secs(3_600);
        assert!(clock.until(Mono(0) + hour) <= hour);
        assert!(clock.until(Mono(0) + hour) > hour / 2);
    }
}
