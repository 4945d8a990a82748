//! The processor time and memory that this process has, within the limits of its container or service.

mod cgroup;

use crate::doctor::disk::{self, Memory};
use cgroup::Cgroups;
use std::fs::read_to_string;

/// The memory that is assumed if the operating system does not report it.
const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;

/// Returns the CPU that this process may use, in thousandths of a core.
pub fn cpu_milli() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let cores_milli = u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(1_000);
    // The standard library rounds a quota down to whole cores, and up to one.
    let quota = own_cgroups().cpu_limit_milli();
    quota.filter(|quota| *quota < cores_milli.saturating_add(1_000)).unwrap_or(cores_milli)
}

/// Returns the memory that this process may use, in bytes.
pub fn memory_bytes() -> u64 {
    effective_memory().map_or(MEMORY_BYTES_DEFAULT, |memory| memory.total)
}

/// Returns the total and available memory of the machine, reduced to the limit of this process's cgroup.
pub(crate) fn effective_memory() -> Option<Memory> {
    let machine = disk::memory(&read_to_string("/proc/meminfo").ok()?)?;
    Some(own_cgroups().memory_limits().fold(machine, |memory, limit| Memory {
        total: memory.total.min(limit.total),
        available: memory.available.min(limit.available),
    }))
}

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident_bytes() -> u64 {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) * 1024
}

fn own_cgroups() -> Cgroups {
    let read = |path| read_to_string(path).unwrap_or_default();
    Cgroups::locate(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
}
