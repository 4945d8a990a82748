//! Where a store lies: how it is opened anew after a write failed, and whether there is room.

use super::compaction::{Compactor, Outcome, copy_path};
use super::waiting::Waiting;
use super::{Storage, StorageError};
use crate::disk;
use rustix::fs::Advice;
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Where a store lies.
pub trait Place: Send + 'static {
    /// Opens it anew. None where it is gone, or another one has its place.
    fn open(&mut self) -> Result<Option<Storage>, StorageError>;

    /// Advances compaction after `committed` became durable. Returns the store to use from now on, or None if it
    /// must be opened again.
    fn compact(&mut self, storage: Storage, _committed: Waiting) -> Option<Storage> {
        Some(storage)
    }

    /// Whether [`Place::compact`] should be called again soon.
    fn is_compacting(&self) -> bool {
        false
    }

    /// Why nothing new should be taken though writes pass, if so; `lacked` is what was said last.
    fn lacks(&self, lacked: bool) -> Option<String>;
}

/// A store in a file.
pub struct StoreFile {
    path: PathBuf,
    /// Kept open, so that no other file gets its inode.
    file: File,
    compactor: Compactor,
}

impl StoreFile {
    /// The file that has this name now.
    pub fn at(path: &Path) -> Result<Self, StorageError> {
        // Compaction replaces the file, not a symbolic link to it.
        let path = path.canonicalize()?;
        Ok(Self { file: File::open(&path)?, compactor: Compactor::new(path.clone()), path })
    }

    fn is_same(&self, other: &Metadata) -> io::Result<bool> {
        let known = self.file.metadata()?;
        Ok((other.dev(), other.ino()) == (known.dev(), known.ino()))
    }

    /// Renames the compacted copy over the database.
    fn rename_copy(&mut self) -> Result<(), StorageError> {
        if !self.is_same(&self.path.metadata()?)? {
            return Err(io::Error::other("its file was replaced").into());
        }
        let copy = File::open(copy_path(&self.path))?;
        std::fs::rename(copy_path(&self.path), &self.path)?;
        self.file = copy;
        Ok(())
    }

    /// No write to a renamed file may be acknowledged before its name is durable.
    fn sync_directory(&self) -> io::Result<()> {
        File::open(super::folder_of(&self.path))?.sync_all()
    }
}

impl Place for StoreFile {
    fn open(&mut self) -> Result<Option<Storage>, StorageError> {
        self.compactor.cancel();
        let file: File = match OpenOptions::new().read(true).write(true).open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(redb::Error::Io)?,
        };
        let there = file.metadata()?;
        if !self.is_same(&there)? || there.len() == 0 {
            return Ok(None);
        }
        self.sync_directory()?;
        // After a sync that failed the system remembers pages that never reached the disk.
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
        Ok(Some(Storage { database: super::builder().create_file(file)? }))
    }

    fn compact(&mut self, mut storage: Storage, committed: Waiting) -> Option<Storage> {
        match self.compactor.advance(&storage, &self.file, committed) {
            None | Some(Outcome::Compact | Outcome::Postponed) => Some(storage),
            Some(Outcome::CompactInPlace) => {
                storage.compact_in_place().inspect_err(|error| self.compactor.fail(error)).ok()?;
                Some(storage)
            }
            Some(Outcome::Copied(copy)) => {
                if let Err(error) = self.rename_copy() {
                    self.compactor.fail(&error);
                    return Some(storage);
                }
                let is_durable = self.sync_directory().is_ok();
                tracing::info!("compacted {}", self.path.display());
                // Freeing a large file takes time. If no thread starts, the closure frees it here.
                let _ = std::thread::Builder::new().spawn(move || drop(storage));
                is_durable.then_some(copy)
            }
        }
    }

    fn is_compacting(&self) -> bool {
        self.compactor.is_running()
    }

    fn lacks(&self, lacked: bool) -> Option<String> {
        disk::lacks_room(super::folder_of(&self.path), lacked)
    }
}
