//! The location of a store: reopens the store after a failed write, and checks for free space.

use super::checked_file::{PageChecksums, Scrubber};
use super::compaction::{Compactor, Outcome, compacted_copy_path};
use super::pending::PendingWrites;
use super::repair::{copy_values, replace_damaged_file};
use super::{Storage, StorageError};
use crate::disk;
use orbweave_core::StoredValue;
use orbweave_platform::MetadataExt;
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The reason why a database could not be written to.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Disk(#[from] StorageError),
    #[error("the node's database file was deleted or replaced")]
    FileReplaced,
    #[error("the node's database file is damaged")]
    FileDamaged,
}

/// The location of the node's database, such as a file. The writer uses it to reopen and compact the
/// database, and to check free space.
pub trait DatabaseLocation: Send + 'static {
    /// Reopens the store. Returns `None` if it has been deleted or replaced.
    fn reopen(&mut self) -> Result<Option<Storage>, StorageError>;

    /// Returns whether the store is known to be damaged, and continues to look for damage.
    fn is_damaged(&mut self, _storage: Option<&Storage>) -> bool {
        false
    }

    /// Replaces a damaged store with one that contains only `state` and the `kept` values. Also returns those of them
    /// that are lost.
    fn rebuild(
        &mut self,
        _state: &PendingWrites,
        _kept: &[StoredValue],
    ) -> Result<(Storage, Vec<StoredValue>), CommitError> {
        Err(CommitError::FileDamaged)
    }

    /// Advances compaction after the writes in `committed` became durable. Returns the store to use for later
    /// writes, or `None` if the store must be reopened.
    fn compact(&mut self, storage: Storage, _committed: PendingWrites) -> Option<Storage> {
        Some(storage)
    }

    /// Returns whether `compact` should be called again soon.
    fn is_compacting(&self) -> bool {
        false
    }

    /// Returns a description of the disk space shortage, if there is one. A shortage makes the node refuse
    /// new work, although writes still succeed. `was_low` specifies whether the previous call reported a
    /// shortage.
    fn low_space_reason(&self, was_low: bool) -> Option<String>;
}

/// The file that holds the node's database, with the state of its compaction.
pub struct DatabaseFile {
    path: PathBuf,
    /// The store's file, kept open so that no other file can reuse its inode.
    file: File,
    compactor: Compactor,
    scrubber: Scrubber,
    /// The checksums of the file as it was last open.
    checksums: Option<Arc<PageChecksums>>,
    is_damaged: bool,
}

impl DatabaseFile {
    /// Opens the file that is currently at `path`.
    pub fn open_at(path: &Path) -> Result<Self, StorageError> {
        // Compaction replaces the file, not a symbolic link to it.
        let path = path.canonicalize()?;
        let (file, compactor) = (File::open(&path)?, Compactor::new(path.clone()));
        Ok(Self { path, file, compactor, scrubber: Scrubber::new(), checksums: None, is_damaged: false })
    }

    fn is_same_file(&self, other: &Metadata) -> io::Result<bool> {
        let known = self.file.metadata()?;
        Ok((other.dev(), other.ino()) == (known.dev(), known.ino()))
    }

    /// Renames the compacted copy over the database.
    fn replace_with_compacted_copy(&mut self) -> Result<(), StorageError> {
        if !self.is_same_file(&self.path.metadata()?)? {
            return Err(io::Error::other("the database file was replaced").into());
        }
        let copy = File::open(compacted_copy_path(&self.path))?;
        std::fs::rename(compacted_copy_path(&self.path), &self.path)?;
        self.file = copy;
        Ok(())
    }

    /// Syncs the directory that contains the database. After a rename, this must succeed before any write to
    /// the new file is acknowledged.
    fn sync_directory(&self) -> io::Result<()> {
        File::open(super::parent_dir(&self.path))?.sync_all()
    }
}

impl DatabaseLocation for DatabaseFile {
    fn reopen(&mut self) -> Result<Option<Storage>, StorageError> {
        self.compactor.cancel();
        let file: File = match OpenOptions::new().read(true).write(true).open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(redb::Error::Io)?,
        };
        let metadata = file.metadata()?;
        if !self.is_same_file(&metadata)? || metadata.len() == 0 {
            return Ok(None);
        }
        self.sync_directory()?;
        // Drop cached pages: after a failed sync, the kernel keeps pages that never reached the disk.
        orbweave_platform::drop_cached_pages(&file);
        let opened = Storage::open_if_sound(file)?;
        self.is_damaged = opened.is_err();
        Ok(Some(opened.map_err(|_| io::Error::other("the database file is damaged"))?))
    }

    fn is_damaged(&mut self, storage: Option<&Storage>) -> bool {
        if let Some(checksums) = storage.and_then(|storage| storage.checksums.as_ref()) {
            self.scrubber.start_if_due(checksums);
            self.checksums = Some(Arc::clone(checksums));
        }
        self.is_damaged || self.checksums.as_ref().is_some_and(|checksums| checksums.is_damaged())
    }

    fn rebuild(
        &mut self,
        state: &PendingWrites,
        kept: &[StoredValue],
    ) -> Result<(Storage, Vec<StoredValue>), CommitError> {
        self.compactor.cancel();
        if !self.path.metadata().is_ok_and(|found| self.is_same_file(&found).unwrap_or(false)) {
            return Err(CommitError::FileReplaced);
        }
        let mut lost = Vec::new();
        let storage = replace_damaged_file(&self.path, |storage| {
            lost = copy_values(&self.file, storage, kept)?;
            storage.commit(state.writes())
        })?;
        self.file = File::open(&self.path).map_err(StorageError::from)?;
        self.sync_directory().map_err(StorageError::from)?;
        (self.checksums, self.is_damaged) = (None, false);
        let outcome = match lost.len() {
            0 => "no value of a store was lost".to_owned(),
            count => format!("values of stores that are lost here, and restored from other nodes: {count}"),
        };
        tracing::warn!(
            "{} was damaged, and has been written again from memory and its intact values; {outcome}",
            self.path.display()
        );
        Ok((storage, lost))
    }

    fn compact(&mut self, mut storage: Storage, committed: PendingWrites) -> Option<Storage> {
        match self.compactor.on_commit(&storage, &self.file, committed) {
            None | Some(Outcome::AlreadyCompact | Outcome::Postponed) => Some(storage),
            Some(Outcome::CompactInPlace) => {
                storage.compact_in_place().inspect_err(|error| self.compactor.handle_failure(error)).ok()?;
                Some(storage)
            }
            Some(Outcome::Copied(copy)) => {
                if let Err(error) = self.replace_with_compacted_copy() {
                    self.compactor.handle_failure(&error);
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

    fn low_space_reason(&self, was_low: bool) -> Option<String> {
        disk::low_space_reason(super::parent_dir(&self.path), was_low)
    }
}
