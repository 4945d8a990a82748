//! Whether a compile child gets on, by its processor time: on a busy machine a good one may
//! have few turns for long, which no clock can tell from one that hangs.

use std::time::Duration;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);
/// So many looks without any processor time in between, and it hangs. Looks are counted and not
/// time: after a suspension of the machine, which stops both processes, only one has passed.
pub(crate) const IDLE_LOOKS_MAX: u32 = 120;

/// Ends when the process hangs.
pub(crate) async fn stalled(pid: u32) {
    let mut progress = Progress::default();
    loop {
        tokio::time::sleep(LOOK).await;
        if progress.stalled_at(cpu_ticks(pid)) {
            return;
        }
    }
}

#[derive(Default)]
struct Progress {
    cpu_ticks: Option<u64>,
    idle_looks: u32,
}

impl Progress {
    fn stalled_at(&mut self, cpu_ticks: Option<u64>) -> bool {
        self.idle_looks = if cpu_ticks == self.cpu_ticks { self.idle_looks + 1 } else { 0 };
        self.cpu_ticks = cpu_ticks;
        self.idle_looks >= IDLE_LOOKS_MAX
    }
}

/// Processor time of all threads of a process, in the kernel's ticks (proc_pid_stat(5)).
fn cpu_ticks(pid: u32) -> Option<u64> {
    /// `utime` is field 14 and `stime` 15; behind the name follows field 3.
    const USER_TIME: usize = 14 - 3;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may hold blanks and brackets itself.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_ascii_whitespace().skip(USER_TIME).map(|field| field.parse::<u64>().ok());
    Some(times.next()?? + times.next()??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_looks_without_any_processor_time_in_a_row_are_a_stall() {
        let mut progress = Progress::default();
        // One tick of ten milliseconds in two minutes is progress.
        for ticks in 1..=3 {
            assert!((0..IDLE_LOOKS_MAX).all(|_| !progress.stalled_at(Some(ticks))), "{ticks}");
        }
        assert!(progress.stalled_at(Some(3)));
    }

    #[test]
    fn processor_time_grows_while_a_process_computes() {
        let pid = std::process::id();
        let before = cpu_ticks(pid).unwrap();
        while cpu_ticks(pid).unwrap() < before + 5 {}
        assert_eq!(cpu_ticks(0), None);
    }
}
