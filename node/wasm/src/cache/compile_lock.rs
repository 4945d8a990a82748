//! Cross-process lock that lets only one process on a machine compile a component while the others wait.
//!
//! The lock is a file lock on a file named after the component's cache key, so the operating system releases
//! it however the holder exits. The holder removes the file before unlocking it. Waiters that already opened
//! the file can read the outcome from it, and later processes create a new one.

use super::{CompilationCache, is_same_file};
use crate::limit;
use orbweave_model::Hash;
use orbweave_platform::OpenOptionsExt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// File name suffix of lock files.
pub(super) const LOCK_FILE_SUFFIX: &str = "lock";
/// Interval at which the holder of a compile lock updates the lock file's modification time. The updates show
/// waiting processes that the holder is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which waiters check whether the lock was released.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of consecutive polls without a heartbeat after which waiters consider the holder stalled and stop
/// waiting.
const POLLS_WITHOUT_HEARTBEAT_MAX: u32 = 600;

/// An exclusive lock for compiling one component. Released when dropped.
pub(crate) struct CompileLock {
    /// The locked file and its path. `None` if locking is unavailable, in which case other processes may
    /// compile the component too.
    locked_file: Option<(File, PathBuf)>,
}

/// The result of trying to acquire a compile lock.
pub(crate) enum LockAttempt {
    Acquired(CompileLock),
    /// Another process, or another task in this process, holds the lock.
    Contended(LockWaiter),
}

/// A handle for waiting on a compile lock that is held elsewhere.
pub(crate) struct LockWaiter {
    lock_file: File,
}

/// The result of waiting for a compile lock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LockWaitOutcome {
    /// The lock was released. Contains the failure note that the holder wrote to the lock file, which is
    /// empty unless compilation failed.
    Released(String),
    /// The holder still has the lock but has stopped sending heartbeats.
    Stalled,
}

impl CompilationCache {
    /// Tries to acquire the lock for compiling the component with this cache key.
    pub(crate) fn try_lock(&self, key: &Hash) -> io::Result<LockAttempt> {
        let path = self.dir.join(format!("{key}.{LOCK_FILE_SUFFIX}"));
        loop {
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            match file.try_lock() {
                Ok(()) if is_same_file(&file, &path) => {
                    // A holder that was killed may have left a failure note.
                    file.set_len(0)?;
                    return Ok(LockAttempt::Acquired(CompileLock { locked_file: Some((file, path)) }));
                }
                // The previous holder removed the file between our open and lock calls. Try again.
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {
                    return Ok(LockAttempt::Contended(LockWaiter { lock_file: file }));
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }
}

impl CompileLock {
    /// Creates a lock without a lock file, which does not exclude other processes.
    pub(crate) fn without_lock_file() -> Self {
        Self { locked_file: None }
    }

    /// Runs `work` while periodically updating the lock file, so that waiting processes see that the lock's
    /// holder is alive.
    pub(crate) async fn run_with_heartbeat<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {
                    if let Some((file, _)) = &self.locked_file {
                        let _ = file.set_modified(SystemTime::now());
                    }
                }
            }
        }
    }

    /// Releases the lock with a failure note, so that waiters need not try to compile the component
    /// themselves.
    pub(crate) fn release_with_failure(self, note: &str) {
        if let Some((file, _)) = &self.locked_file {
            // If the write fails, the waiters compile the component and get the error themselves.
            let _ = (&*file).write_all(note.as_bytes());
        }
    }
}

impl Drop for CompileLock {
    fn drop(&mut self) {
        // The directory may have been cleared, and another process may have created a new lock file at this
        // path.
        if let Some((_, path)) = self.locked_file.as_ref().filter(|(file, path)| is_same_file(file, path)) {
            let _ = fs::remove_file(path);
        }
    }
}

impl LockWaiter {
    /// Waits until the lock is released or its holder stalls.
    pub(crate) async fn wait(self) -> LockWaitOutcome {
        let (mut last_heartbeat, mut polls_without_heartbeat) = (None, 0);
        while polls_without_heartbeat < POLLS_WITHOUT_HEARTBEAT_MAX {
            // Poll rather than block, because a thread blocked on the lock could not be cancelled.
            if self.lock_file.try_lock_shared().is_ok() {
                let mut note = String::new();
                let read = (&self.lock_file).take(limit::COMPILE_ERROR_BYTES_MAX).read_to_string(&mut note);
                return LockWaitOutcome::Released(read.map(|_| note).unwrap_or_default());
            }
            let last = self.lock_file.metadata().and_then(|metadata| metadata.modified()).ok();
            polls_without_heartbeat = if last == last_heartbeat { polls_without_heartbeat + 1 } else { 0 };
            last_heartbeat = last;
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        LockWaitOutcome::Stalled
    }
}

/// Removes the lock file at `path` if no process holds its lock, which means that its holder was killed.
pub(super) fn remove_if_abandoned(path: &Path) {
    // A process that opens the file concurrently notices the removal once it has the lock, and retries.
    if let Ok(file) = File::open(path)
        && file.try_lock().is_ok()
        && is_same_file(&file, path)
    {
        let _ = fs::remove_file(path);
    }
}
