//! The directories of a job's task, which the host can read after the task has exited.

use super::replica::MountedDirs;
use crate::limit;
use orbweave_platform::{DirEntryType, list_open_dir, open_dir_entry};
use std::fs::File;
use std::io;
use std::sync::Arc;

/// The directories of one task. They are deleted when the last clone is dropped.
#[derive(Clone)]
pub struct TaskFiles(pub(crate) Arc<MountedDirs>);

impl TaskFiles {
    /// Returns the sorted, relative paths of everything below the mount `dir` that is not a directory.
    /// Directories whose path is longer than `path_bytes_max` are listed instead of their contents. Blocks.
    pub fn list(&self, dir: &str, path_bytes_max: usize) -> io::Result<Vec<String>> {
        let (mut paths, mut pending, mut entry_count) = (Vec::new(), vec![".".to_owned()], 0);
        while let Some(parent) = pending.pop() {
            for (name, entry_type) in list_open_dir(&self.open(dir, &parent)?)? {
                entry_count += 1;
                if entry_count > limit::SCRATCH_FILES_MAX {
                    return Err(io::Error::other("the directory has too many entries"));
                }
                let path = if parent == "." { name } else { format!("{parent}/{name}") };
                let is_dir = match entry_type {
                    DirEntryType::Other => self.open(dir, &path)?.metadata()?.is_dir(),
                    known => matches!(known, DirEntryType::Directory),
                };
                if is_dir && path.len() <= path_bytes_max { pending.push(path) } else { paths.push(path) }
            }
        }
        paths.sort_unstable();
        Ok(paths)
    }

    /// Opens a path that [`Self::list`] returned. Fails with `InvalidInput` if any part of it is a symbolic
    /// link. Blocks.
    pub fn open(&self, dir: &str, path: &str) -> io::Result<File> {
        let mount = self.0.dirs_by_guest_path.iter().find(|(mounted, _)| mounted == dir);
        let (_, root) = mount.ok_or_else(|| io::Error::other(format!("{dir} is not mounted")))?;
        path.split('/').try_fold(root.dir.try_clone()?, |parent, name| open_dir_entry(&parent, name))
    }
}
