//! Limits the number of files that guests have open. Each uses one of the process's file descriptors.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use wasmtime_wasi::filesystem::Dir;
use wasmtime_wasi::{FsPerms, OpenMode};

/// A tracker that limits the number of open files, either of all guests on the node or of one group of
/// guests. A file stops counting when its last reference is dropped.
pub(crate) struct OpenFileTracker {
    tracked_files: Mutex<Vec<Weak<File>>>,
    files_max: usize,
    /// The parent tracker, whose limit also applies.
    parent: Option<Arc<OpenFileTracker>>,
}

impl OpenFileTracker {
    pub(super) fn new(max: usize) -> Self {
        Self { tracked_files: Mutex::default(), files_max: max, parent: None }
    }

    /// Creates a child tracker that may use at most a quarter of the parent's limit, so that other guests get
    /// their share.
    pub(super) fn with_parent(parent: &Arc<Self>) -> Self {
        Self {
            tracked_files: Mutex::default(),
            files_max: parent.files_max.div_ceil(4),
            parent: Some(Arc::clone(parent)),
        }
    }

    /// Starts tracking `file`. Returns `false` if this tracker or its parent is at its limit.
    pub(crate) fn try_track(&self, file: &Arc<File>) -> bool {
        let mut files = self.tracked_files.lock().unwrap_or_else(PoisonError::into_inner);
        if files.len() >= self.files_max {
            files.retain(|file| file.strong_count() > 0);
        }
        let has_capacity =
            files.len() < self.files_max && self.parent.as_ref().is_none_or(|parent| parent.try_track(file));
        if has_capacity {
            files.push(Arc::downgrade(file));
        }
        has_capacity
    }

    /// Returns the tracked files that are still open.
    pub(super) fn open_files(&self) -> Vec<Arc<File>> {
        let files = self.tracked_files.lock().unwrap_or_else(PoisonError::into_inner);
        files.iter().filter_map(Weak::upgrade).collect()
    }
}

/// Opens a host directory as a WASI directory with the given permissions.
pub(super) fn open_guest_dir(at: &Path, perms: FsPerms) -> io::Result<Dir> {
    let mode = if perms == FsPerms::ReadWrite { OpenMode::READ | OpenMode::WRITE } else { OpenMode::READ };
    // Pass `false` so that disk I/O runs on blocking threads rather than the current one.
    Ok(Dir::new(File::open(at)?, perms, mode, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_while_open_and_a_child_gets_a_quarter_of_the_limit() {
        let file = || Arc::new(tempfile::tempfile().unwrap());
        let parent = Arc::new(OpenFileTracker::new(8));
        let child = OpenFileTracker::with_parent(&parent);
        let held = [file(), file(), file()];
        assert_eq!(held.each_ref().map(|file| child.try_track(file)), [true, true, false]);
        assert_eq!(child.open_files().len(), 2);
        drop(held);
        assert!(child.try_track(&file()), "closed files must not count");
        let held: Vec<_> = (0..8).map(|_| file()).collect();
        assert!(held.iter().all(|file| parent.try_track(file)) && !child.try_track(&file()));
    }
}
