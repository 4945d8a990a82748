//! Measures the real time and memory usage of this program.

use orbweave_simnet::{Report, Run};
use std::fs;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[expect(clippy::disallowed_methods, reason = "only measures the program; does not affect the simulation")]
pub fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "only measures the program; does not affect the simulation")]
pub fn seconds_since(start: Instant) -> f64 {
    start.elapsed().as_secs_f64()
}

#[expect(clippy::disallowed_methods, reason = "only times real processes; does not affect the simulation")]
pub fn unix_time_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[expect(clippy::disallowed_methods, reason = "only times real processes; does not affect the simulation")]
pub fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// Executes a run and returns its report, including real time and peak memory.
pub fn execute_with_resource_usage(run: Run) -> Report {
    let start = now();
    let mut report = run.timed_by(Rc::new(move || seconds_since(start))).execute();
    report.max_rss_mib = peak_memory_mib();
    report
}

/// Returns this process's peak resident memory in MiB, or 0 if the system does not report it (only Linux
/// does).
pub fn peak_memory_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|l| l.trim().trim_end_matches(" kB").trim().parse::<u64>().ok()).unwrap_or(0) / 1_024
}
