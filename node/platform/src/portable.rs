//! Replacements for Linux's calls that macOS and Windows share.
#![cfg_attr(test, allow(dead_code))]

use crate::types::Memory;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

/// Returns the CPU that this process may use, in thousandths of a core.
pub fn cpu_milli() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(1_000)
}

/// Returns the total and available memory of the machine.
pub fn effective_memory() -> Option<Memory> {
    let mut system = System::new();
    system.refresh_memory();
    (system.total_memory() > 0)
        .then(|| Memory { total: system.total_memory(), available: system.available_memory() })
}

/// Returns the resident memory of this process in bytes.
pub fn resident_bytes() -> u64 {
    read_process(std::process::id(), Process::memory).unwrap_or(0)
}

/// Returns the CPU time of all threads of a process, in a unit that depends on the system.
pub fn process_cpu_ticks(pid: u32) -> Option<u64> {
    read_process(pid, Process::accumulated_cpu_time)
}

fn read_process(pid: u32, read: fn(&Process) -> u64) -> Option<u64> {
    let (mut system, pid) = (System::new(), Pid::from_u32(pid));
    let wanted = ProcessRefreshKind::nothing().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, wanted);
    system.process(pid).map(read)
}

/// Returns the address space that this process can count on: half of the 47 bits that both systems have.
pub fn address_space_bytes() -> u64 {
    1 << 46
}

/// Returns the machine's name.
pub fn host_name() -> Option<String> {
    System::host_name()
}

/// Describes the operating system and its memory in a few lines.
pub fn describe_system() -> String {
    let Memory { total, available } = effective_memory().unwrap_or(Memory { total: 0, available: 0 });
    let name = System::long_os_version().unwrap_or_else(|| std::env::consts::OS.to_owned());
    format!("{name}\nMemTotal: {} kB\nMemAvailable: {} kB\n", total >> 10, available >> 10)
}

/// Returns whether the user is at a desktop.
pub fn has_desktop() -> bool {
    std::env::var_os("SSH_CONNECTION").is_none()
}

/// Returns the path of the running program.
pub fn own_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "orbweave".into())
}

/// Returns `false`, because only Linux limits the writable memory of a process.
pub fn will_limit_memory(_argument: &str) -> bool {
    false
}

/// Does nothing, because only Linux has a niceness for each thread.
pub fn lower_thread_priority(_niceness: i32) {}

/// Does nothing, because only Linux can be asked to forget the cached pages of a file.
pub fn drop_cached_pages(_file: &File) {}

/// Fails, because only Linux has systemd.
pub fn send_to_service_manager(_socket: &OsStr, _message: &str, _timeout: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
