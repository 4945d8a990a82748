//! Files that guests have open: each takes one of the process's.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use wasmtime_wasi::filesystem::Dir;
use wasmtime_wasi::{FsPerms, OpenMode};

/// Open files of all guests, or of some. One is gone once nobody has it.
pub(crate) struct OpenFiles {
    files: Mutex<Vec<Weak<File>>>,
    max: usize,
    /// Who counts them too.
    all: Option<Arc<OpenFiles>>,
}

impl OpenFiles {
    pub(super) fn new(max: usize) -> Self {
        Self { files: Mutex::default(), max, all: None }
    }

    /// Some of these: a quarter at most, so that others have their share.
    pub(super) fn some_of(all: &Arc<Self>) -> Self {
        Self { files: Mutex::default(), max: all.max.div_ceil(4), all: Some(Arc::clone(all)) }
    }

    /// Takes note of one more, unless there are enough.
    pub(crate) fn admit(&self, file: &Arc<File>) -> bool {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if files.len() >= self.max {
            files.retain(|file| file.strong_count() > 0);
        }
        let has_room = files.len() < self.max && self.all.as_ref().is_none_or(|all| all.admit(file));
        if has_room {
            files.push(Arc::downgrade(file));
        }
        has_room
    }

    /// Those that are still open.
    pub(super) fn each(&self) -> Vec<Arc<File>> {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.iter().filter_map(Weak::upgrade).collect()
    }
}

/// A folder of the host as a guest gets it.
pub(super) fn opened(at: &Path, perms: FsPerms) -> io::Result<Dir> {
    let mode = if perms == FsPerms::ReadWrite { OpenMode::READ | OpenMode::WRITE } else { OpenMode::READ };
    // Its own threads wait for the disk.
    Ok(Dir::new(File::open(at)?, perms, mode, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_counted_while_somebody_has_them_and_one_of_several_gets_a_quarter() {
        let file = || Arc::new(tempfile::tempfile().unwrap());
        let all = Arc::new(OpenFiles::new(8));
        let some = OpenFiles::some_of(&all);
        let held = [file(), file(), file()];
        assert_eq!(held.each_ref().map(|file| some.admit(file)), [true, true, false]);
        assert_eq!(some.each().len(), 2);
        drop(held);
        assert!(some.admit(&file()), "those before are closed");
        let held: Vec<_> = (0..8).map(|_| file()).collect();
        assert!(held.iter().all(|file| all.admit(file)) && !some.admit(&file()));
    }
}
