//! The types that all systems share.

/// The total and available memory of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Total memory in bytes.
    pub total: u64,
    /// Memory that is still available to programs, in bytes.
    pub available: u64,
}

/// Parses the total and available memory from the contents of `/proc/meminfo`.
pub fn parse_meminfo(meminfo: &str) -> Option<Memory> {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1_024)
    };
    Some(Memory { total: bytes("MemTotal")?, available: bytes("MemAvailable")? })
}

/// The free space and mount state of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// Available space in bytes.
    pub free: u64,
    /// Number of files that can still be created (free inodes).
    pub files: u64,
    /// Whether the file system is mounted read-only.
    pub read_only: bool,
}

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirEntryType {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Anything else, or an entry whose type the file system does not report.
    Other,
}

/// A request that one process sends to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessSignal {
    /// Shut down.
    Terminate,
    /// Stop running until resumed.
    Suspend,
    /// Continue after `Suspend`.
    Resume,
}

/// The limits of a process that handles untrusted input. It also cannot write to files or dump core.
#[derive(Debug, Clone, Copy)]
pub struct ProcessLimits {
    /// Writable memory. Only Linux enforces it.
    pub memory_bytes: u64,
    /// The CPU time after which the process receives `SIGXCPU`.
    pub cpu_seconds: u64,
    /// The further CPU time after which it is killed.
    pub cpu_grace_seconds: u64,
    /// Open files.
    pub open_files: u64,
    /// How far its priority is lowered.
    pub niceness: i32,
}
