//! The calls that Linux and macOS share.

use crate::types::{DirEntryType, Disk, ProcessLimits, ProcessSignal};
use rustix::fs::{FileType, OFlags, StatVfs, StatVfsMountFlags};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use rustix::time::{ClockId, clock_gettime};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};

pub use rustix::io::Errno;
pub use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, symlink as symlink_dir};
pub use std::os::unix::process::ExitStatusExt;
pub use tokio::signal::unix::{Signal, SignalKind, signal};

/// Whether a node can run on this system.
pub const CAN_RUN_NODES: bool = true;
/// The environment variable that holds the user's home directory.
pub const HOME_VARIABLE: &str = "HOME";

/// Listens on a socket in the file system.
pub type LocalListener = UnixListener;

/// Creates a socket at `path` that only its owner can connect to. Until the call returns, the permissions of
/// the directory must keep others out.
pub fn listen_local(path: &Path) -> io::Result<LocalListener> {
    let listener = UnixListener::bind(path)?;
    set_mode(path, 0o600)?;
    Ok(listener)
}

/// Connects to the socket at `path`.
pub async fn connect_local(path: &Path) -> io::Result<UnixStream> {
    UnixStream::connect(path).await
}

/// Returns the effective user ID of this process.
pub fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns whether this process runs as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Sets a file's permission bits.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Fails if this process cannot write to `path`.
pub fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

/// Opens a file for reading, without following a symbolic link or blocking on a FIFO.
pub fn open_without_following(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// Makes the entries of a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Opens the entry `name` of an open directory for reading. Fails with `InvalidInput` if it is a symbolic link.
#[doc(hidden)]
pub fn open_dir_entry(dir: &File, name: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match rustix::fs::openat(dir, name, flags, rustix::fs::Mode::empty()) {
        Err(Errno::LOOP) => Err(io::Error::new(io::ErrorKind::InvalidInput, "it is a symbolic link")),
        opened => Ok(opened?.into()),
    }
}

/// Lists an open directory, without `.` and `..`. Fails if a name is not UTF-8.
pub fn list_open_dir(dir: &File) -> io::Result<Vec<(String, DirEntryType)>> {
    let mut entries = Vec::new();
    for entry in rustix::fs::Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_str().map_err(|_| Errno::ILSEQ)?;
        let entry_type = match entry.file_type() {
            FileType::RegularFile => DirEntryType::File,
            FileType::Directory => DirEntryType::Directory,
            FileType::Symlink => DirEntryType::Symlink,
            _ => DirEntryType::Other,
        };
        if !matches!(name, "." | "..") {
            entries.push((name.to_owned(), entry_type));
        }
    }
    Ok(entries)
}

/// Returns the statistics of the file system that contains `path`.
pub fn disk_at(path: &Path) -> io::Result<Disk> {
    Ok(to_disk(&rustix::fs::statvfs(path)?))
}

/// Returns the total size of the file system that contains `path`, or 0 if it reports none.
pub fn disk_size_at(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_blocks.saturating_mul(disk.f_frsize))
}

/// Returns the statistics of the file system that contains an open file.
pub fn disk_of(file: &File) -> io::Result<Disk> {
    Ok(to_disk(&rustix::fs::fstatvfs(file)?))
}

fn to_disk(disk: &StatVfs) -> Disk {
    Disk {
        // An in-memory file system without a size limit reports 0 of 0 blocks.
        free: if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) },
        // Some file systems do not count inodes, and report 0 of 0.
        files: if disk.f_files == 0 { u64::MAX } else { disk.f_favail },
        read_only: disk.f_flag.contains(StatVfsMountFlags::RDONLY),
    }
}

/// Returns this process's limit on open files, or `None` if it has none.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit on open files towards `wanted`, as far as the system allows.
pub fn raise_open_file_limit(wanted: u64) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut wanted = maximum.unwrap_or(u64::MAX).min(wanted);
    // macOS reports no hard limit, but refuses values above a system-wide one.
    while current.is_some_and(|current| current < wanted)
        && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_err()
    {
        wanted /= 2;
    }
}

/// Applies the limits that every Unix enforces.
pub(crate) fn apply_posix_limits(limits: ProcessLimits) -> io::Result<()> {
    let hard_cpu_limit = limits.cpu_seconds.saturating_add(limits.cpu_grace_seconds);
    setrlimit(Resource::Cpu, Rlimit { current: Some(limits.cpu_seconds), maximum: Some(hard_cpu_limit) })?;
    set_fixed_limit(Resource::Core, 0)?;
    set_fixed_limit(Resource::Fsize, 0)?;
    set_fixed_limit(Resource::Nofile, limits.open_files)?;
    // Lowering the priority is optional.
    let _ = rustix::process::nice(limits.niceness);
    Ok(())
}

pub(crate) fn set_fixed_limit(resource: Resource, value: u64) -> io::Result<()> {
    Ok(setrlimit(resource, Rlimit { current: Some(value), maximum: Some(value) })?)
}

/// Returns the CPU time that the current thread has used.
#[inline]
pub fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Sends a signal to another process.
pub fn send_signal(pid: u32, signal: ProcessSignal) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    let signal = match signal {
        ProcessSignal::Terminate => rustix::process::Signal::TERM,
        ProcessSignal::Suspend => rustix::process::Signal::STOP,
        ProcessSignal::Resume => rustix::process::Signal::CONT,
    };
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// Makes the command's process ignore Ctrl-C in this process's terminal.
pub fn use_own_process_group(command: &mut tokio::process::Command) {
    command.process_group(0);
}

/// Kills a child process that was started with [`use_own_process_group`], and the processes that it started.
#[doc(hidden)]
pub fn kill_process_group(pid: u32) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    Ok(rustix::process::kill_process_group(pid, rustix::process::Signal::KILL)?)
}

/// Starts a new session, so that this process survives when its terminal closes.
pub fn detach_from_terminal() -> io::Result<()> {
    Ok(rustix::process::setsid().map(drop)?)
}

/// Returns whether this process has no controlling terminal, for example because it was closed.
pub fn has_lost_terminal() -> bool {
    // Other errors, such as a lack of file descriptors, say nothing about the terminal.
    File::open("/dev/tty").is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::NXIO))
}

/// Prints `prompt` to standard error, and reads one line from the terminal without echoing it.
pub fn read_hidden_line(prompt: &str) -> io::Result<String> {
    let (stdin, mut line) = (io::stdin(), String::new());
    let original = tcgetattr(&stdin)?;
    let mut quiet = original.clone();
    quiet.local_modes = (original.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&stdin, OptionalActions::Now, &quiet)?;
    eprint!("{prompt}");
    let read = stdin.read_line(&mut line);
    // Discard any further pasted lines, so that they do not reach the shell.
    tcsetattr(&stdin, OptionalActions::Flush, &original)?;
    read.map(|_| line)
}

/// Closes standard output. Later output is discarded.
pub fn discard_stdout() -> io::Result<()> {
    Ok(rustix::stdio::dup2_stdout(OpenOptions::new().write(true).open("/dev/null")?)?)
}

/// Makes `file` this process's standard error.
pub fn redirect_stderr(file: &File) -> io::Result<()> {
    Ok(rustix::stdio::dup2_stderr(file)?)
}

/// Returns the size of the file behind standard error. Needs no free file descriptor.
pub fn stderr_bytes() -> io::Result<u64> {
    Ok(u64::try_from(rustix::fs::fstat(io::stderr())?.st_size).unwrap_or_default())
}

/// Returns whether `path` names the file behind standard error.
pub fn is_stderr(path: &Path) -> bool {
    let identity = |file: rustix::fs::Stat| (file.st_dev, file.st_ino);
    let stderr = rustix::fs::fstat(io::stderr()).map(identity);
    rustix::fs::stat(path).is_ok_and(|file| stderr == Ok(identity(file)))
}

/// Empties the file behind standard error.
pub fn truncate_stderr() -> io::Result<()> {
    Ok(rustix::fs::ftruncate(io::stderr(), 0)?)
}

/// Writes all of `bytes` after the current end of a file. Concurrent writers may overwrite one another.
pub(crate) fn write_at_end(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, file.metadata()?.len())
}
