//! Detects a hung compiler process by its CPU time. On a busy machine a healthy process may rarely be
//! scheduled, which a wall-clock timeout cannot distinguish from a hang.

use std::time::Duration;

/// Interval between checks of the process's CPU time.
const CPU_TIME_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive polls without CPU progress after which the process is considered hung. Counting
/// polls instead of time means that a machine suspension, which stops both processes, counts only once.
pub(crate) const IDLE_POLLS_MAX: u32 = 120;

/// Returns once the process `pid` has used no CPU time for `IDLE_POLLS_MAX` consecutive polls, and is
/// therefore considered hung.
pub(crate) async fn wait_for_stall(pid: u32) {
    let mut progress = CpuStallDetector::default();
    loop {
        tokio::time::sleep(CPU_TIME_POLL_INTERVAL).await;
        if progress.check_stalled(orbweave_platform::process_cpu_ticks(pid)) {
            return;
        }
    }
}

#[derive(Default)]
struct CpuStallDetector {
    last_cpu_ticks: Option<u64>,
    consecutive_idle_polls: u32,
}

impl CpuStallDetector {
    fn check_stalled(&mut self, cpu_ticks: Option<u64>) -> bool {
        self.consecutive_idle_polls =
            if cpu_ticks == self.last_cpu_ticks { self.consecutive_idle_polls + 1 } else { 0 };
        self.last_cpu_ticks = cpu_ticks;
        self.consecutive_idle_polls >= IDLE_POLLS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_idle_polls_count_as_a_stall() {
        let mut progress = CpuStallDetector::default();
        // One tick of ten milliseconds in two minutes is progress.
        for ticks in 1..=3 {
            assert!((0..IDLE_POLLS_MAX).all(|_| !progress.check_stalled(Some(ticks))), "{ticks}");
        }
        assert!(progress.check_stalled(Some(3)));
    }
}
