//! Reads what a process has used.

use std::time::Duration;

/// Returns a number from a file such as `/proc/PID/status`, by the name at the start of its line.
pub fn read_counter(file: impl AsRef<std::path::Path>, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    value.unwrap().parse().unwrap()
}

/// Returns the resident memory that no file backs.
pub fn anonymous_bytes(pid: u32) -> u64 {
    read_counter(format!("/proc/{pid}/status"), "RssAnon:") << 10
}

/// Returns the bytes that the process has caused to be written to disks.
pub fn written_bytes(pid: u32) -> u64 {
    read_counter(format!("/proc/{pid}/io"), "write_bytes:")
}

/// Returns the CPU time of the process, without that of its children.
pub fn cpu_time(pid: u32) -> Duration {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields = text.rsplit(')').next().unwrap().split_whitespace();
    Duration::from_millis(
        10 * fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>(),
    )
}
