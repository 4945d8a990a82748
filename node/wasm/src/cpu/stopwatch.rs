//! Measures the CPU time of the current thread, without system calls for short intervals.

use orbweave_platform::thread_cpu_time;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Up to this duration, elapsed time counts as CPU time. This is thus the largest error of a measurement.
const ESTIMATED_TIME_MAX: Duration = Duration::from_micros(250);

thread_local! {
    /// When the thread's CPU clock was last read, and its value.
    static LAST_READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// The start of a measurement. It is valid only on the thread that started it.
#[derive(Clone, Copy)]
pub(crate) struct CpuStopwatch {
    started_at: Instant,
    cpu_time_at_start: Duration,
}

impl CpuStopwatch {
    pub(crate) fn start() -> Self {
        let now = Instant::now();
        let cpu_time_at_start = match LAST_READING.get() {
            Some((read_at, cpu_time)) if now - read_at < ESTIMATED_TIME_MAX => cpu_time + (now - read_at),
            _ => read_cpu_clock(now),
        };
        Self { started_at: now, cpu_time_at_start }
    }

    /// Returns the CPU time that the thread has used since the start.
    pub(crate) fn elapsed(self) -> Duration {
        let now = Instant::now();
        match now - self.started_at {
            elapsed if elapsed < ESTIMATED_TIME_MAX => elapsed,
            _ => read_cpu_clock(now).saturating_sub(self.cpu_time_at_start),
        }
    }
}

fn read_cpu_clock(now: Instant) -> Duration {
    let cpu_time = thread_cpu_time();
    LAST_READING.set(Some((now, cpu_time)));
    cpu_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_work_but_not_sleep_within_its_error() {
        for (work_us, sleep_us) in [(0, 5_000), (20, 0), (20, 0), (2_000, 0), (0, 50), (1_000, 5_000)] {
            let work = Duration::from_micros(work_us);
            let (before, stopwatch, after) = (thread_cpu_time(), CpuStopwatch::start(), thread_cpu_time());
            while thread_cpu_time() < after + work {}
            std::thread::sleep(Duration::from_micros(sleep_us));
            let (measured, total) = (stopwatch.elapsed(), thread_cpu_time() - before);
            let expected = work.saturating_sub(ESTIMATED_TIME_MAX)..=total + ESTIMATED_TIME_MAX;
            assert!(expected.contains(&measured), "{measured:?} is not in {expected:?}");
        }
    }
}
