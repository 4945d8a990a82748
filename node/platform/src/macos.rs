//! Replacements for Linux's calls on macOS. They use only POSIX, so the tests can run them on Linux.

use crate::types::ProcessLimits;
use crate::unix::{apply_posix_limits, set_fixed_limit, write_at_end};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::Resource;
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

/// The program and its first arguments that open a URL in the user's browser.
pub const BROWSER_COMMAND: &[&str] = &["open"];
/// The flag that opens a file only to look up its metadata or the names below it. A FIFO does not block.
pub const OPEN_FOR_LOOKUP: OFlags = OFlags::NONBLOCK;

/// Applies `limits` to this process, except for the limit on memory.
pub fn restrict_this_process(limits: ProcessLimits) -> io::Result<()> {
    apply_posix_limits(limits)
}

/// Keeps this process's memory out of core dumps.
pub fn disable_core_dumps() -> io::Result<()> {
    set_fixed_limit(Resource::Core, 0)
}

/// Reads a monotonic clock that keeps running while the machine is suspended, as this one does on macOS.
pub fn time_since_boot() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Appends `bytes` to a file, even if other threads of this process append concurrently.
pub fn append(file: &File, bytes: &[u8]) -> io::Result<()> {
    static APPENDING: Mutex<()> = Mutex::new(());
    let _appending = APPENDING.lock();
    write_at_end(file, bytes)
}

/// Opens `path` below `dir`. Fails if the path contains `..` or a symbolic link, or is absolute.
pub fn open_beneath(dir: BorrowedFd<'_>, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
    if path.starts_with('/') || path.split('/').any(|name| name == "..") {
        return Err(Errno::XDEV);
    }
    let open = |parent: &Option<OwnedFd>, name: &str, flags: OFlags| {
        let parent = parent.as_ref().map_or(dir, AsFd::as_fd);
        rustix::fs::openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    };
    let (parents, name) = path.rsplit_once('/').unwrap_or(("", path));
    let mut parent = None;
    for name in parents.split('/').filter(|name| !name.is_empty()) {
        parent = Some(open(&parent, name, OFlags::DIRECTORY)?);
    }
    open(&parent, name, flags)
}
