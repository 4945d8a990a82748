//! The calls that only Linux has.

mod cgroup;

use crate::types::{Memory, ProcessLimits, parse_meminfo};
use crate::unix::{apply_posix_limits, set_fixed_limit, write_at_end};
use cgroup::Cgroups;
use rustix::fd::{BorrowedFd, OwnedFd};
use rustix::fs::{Advice, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::process::{DumpableBehavior, Resource, Signal};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::OsStr;
use std::fs::{File, read_to_string};
use std::io::{self, IoSlice};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

/// The program and its first arguments that open a URL in the user's browser.
pub const BROWSER_COMMAND: &[&str] = &["xdg-open"];
/// The flag that opens a file only to look up its metadata or the names below it.
pub const OPEN_FOR_LOOKUP: OFlags = OFlags::PATH;
/// Fits the longest executable path and the first argument.
const COMMAND_LINE_BUFFER_BYTES: usize = 4_096 + 64;

/// Returns the CPU that this process may use, in thousandths of a core.
pub fn cpu_milli() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let cores_milli = u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(1_000);
    // The standard library rounds a quota down to whole cores, and up to one.
    let quota = own_cgroups().cpu_limit_milli();
    quota.filter(|quota| *quota < cores_milli.saturating_add(1_000)).unwrap_or(cores_milli)
}

/// Returns the total and available memory of the machine, reduced to the limit of this process's cgroup.
pub fn effective_memory() -> Option<Memory> {
    let machine = parse_meminfo(&read_to_string("/proc/meminfo").ok()?)?;
    Some(own_cgroups().memory_limits().fold(machine, |memory, limit| Memory {
        total: memory.total.min(limit.total),
        available: memory.available.min(limit.available),
    }))
}

fn own_cgroups() -> Cgroups {
    let read = |path| read_to_string(path).unwrap_or_default();
    Cgroups::locate(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
}

/// Returns the resident memory of this process in bytes.
pub fn resident_bytes() -> u64 {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// Returns the size of this process's address space, or its limit if that is lower.
pub fn address_space_bytes() -> u64 {
    // The kernel places stacks in the upper half of the address space, until other mappings have filled it.
    // The size is therefore measured only once.
    static ADDRESS_SPACE_BYTES: LazyLock<u64> = LazyLock::new(|| {
        let on_stack = 0u8;
        ((&raw const on_stack).addr() as u64).checked_next_power_of_two().unwrap_or(u64::MAX)
    });
    (*ADDRESS_SPACE_BYTES).min(rustix::process::getrlimit(Resource::As).current.unwrap_or(u64::MAX))
}

/// Returns the CPU time of all threads of a process, in a unit that depends on the system.
pub fn process_cpu_ticks(pid: u32) -> Option<u64> {
    /// Index of `utime` (field 14 in proc_pid_stat(5)) among the fields that follow the process name, which
    /// start at field 3. `stime` is the next field.
    const UTIME_INDEX: usize = 14 - 3;
    let stat = read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_ascii_whitespace().skip(UTIME_INDEX).map(|field| field.parse::<u64>().ok());
    Some(times.next()?? + times.next()??)
}

/// Returns the machine's name.
pub fn host_name() -> Option<String> {
    let name = read_to_string("/proc/sys/kernel/hostname").or_else(|_| read_to_string("/etc/hostname"));
    Some(name.ok()?.trim().to_owned())
}

/// Describes the operating system and its memory in a few lines.
pub fn describe_system() -> String {
    let lines = |path: &str, prefixes: &[&str]| -> String {
        let text = read_to_string(path).unwrap_or_default();
        let wanted = text.lines().filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)));
        wanted.map(|line| format!("{line}\n")).collect()
    };
    lines("/proc/version", &[""])
        + &lines("/etc/os-release", &["PRETTY_NAME="])
        + &lines("/proc/meminfo", &["MemTotal", "MemAvailable", "SwapFree"])
}

/// Returns whether the user is at a desktop.
pub fn has_desktop() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("WAYLAND_DISPLAY") || is_set("DISPLAY")
}

/// Returns a path that starts the running program, even after an upgrade has replaced its file.
pub fn own_program() -> PathBuf {
    "/proc/self/exe".into()
}

/// Returns whether this process has `argument` as its first argument, and so will get a limit on its writable
/// memory from [`restrict_this_process`]. Does not allocate.
pub fn will_limit_memory(argument: &str) -> bool {
    let mut line = [0; COMMAND_LINE_BUFFER_BYTES];
    let file = rustix::fs::open(c"/proc/self/cmdline", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let length = file.and_then(|file| rustix::io::read(file, &mut line)).unwrap_or(0);
    line[..length].split(|byte| *byte == 0).nth(1) == Some(argument.as_bytes())
}

/// Applies `limits` to this process, and has it killed when its parent exits.
pub fn restrict_this_process(limits: ProcessLimits) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // If the machine runs out of memory, have the kernel kill this process before the node and its guests.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    // Limit writable memory rather than address space, because each thread reserves far more address space
    // than it uses.
    set_fixed_limit(Resource::Data, limits.memory_bytes)?;
    apply_posix_limits(limits)
}

/// Lowers the priority of the calling thread, if that is permitted.
pub fn lower_thread_priority(niceness: i32) {
    let _ = rustix::process::nice(niceness);
}

/// Keeps this process's memory out of core dumps.
pub fn disable_core_dumps() -> io::Result<()> {
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Reads a monotonic clock that keeps running while the machine is suspended.
#[inline]
pub fn time_since_boot() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// Asks the kernel to forget the cached pages of a file.
pub fn drop_cached_pages(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}

/// Appends `bytes` to a file, even if other writers append concurrently.
pub fn append(file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND) {
            // Some file systems do not support `RWF_APPEND`.
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => return write_at_end(file, bytes),
            written => bytes = &bytes[written?..],
        }
    }
    Ok(())
}

/// Opens `path` below `dir`. Fails if the path leaves `dir` or contains a symbolic link.
pub fn open_beneath(dir: BorrowedFd<'_>, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
    let beneath = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    rustix::fs::openat2(dir, path, flags | OFlags::CLOEXEC, Mode::empty(), beneath)
}

/// Sends a message to the socket of systemd. A name that starts with `@` is in the abstract namespace.
pub fn send_to_service_manager(socket: &OsStr, message: &str, timeout: Duration) -> io::Result<()> {
    let address = match socket.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(timeout))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}
