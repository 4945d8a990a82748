//! What backups and recoveries need beside export and import: temporary files, and the handling of lost keys.

use crate::database::Database;
use crate::driver::blocking;
use crate::engine::Fault;
use crate::files::{FileError, FileOrigin, IfNotEmpty};
use crate::protocol::{
    BlobId, Failure, HEAD_KEY, Head, Limits, STORE_BYTES_MAX, STORE_BYTES_MIN, StoreError,
};
use crate::store::BULK_TIMEOUT;
use crate::transaction::{deadline_after, within};
use orbweave_sql::sqlite::Error;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;
use tempfile::{NamedTempFile, TempPath};

const BLOBS_PER_REQUEST: usize = 32;
/// Number of attempts to replace a head that its writer keeps renewing.
const SWAPS_MAX: usize = 8;

impl Database {
    /// Creates an empty file beside the cache. If the process dies, the next [`Database::open`] deletes it.
    pub fn temporary_file(&self) -> io::Result<TempPath> {
        std::fs::create_dir_all(&self.0.directory)?;
        Ok(NamedTempFile::new_in(&self.0.directory)?.into_temp_path())
    }

    /// Exports to a temporary file. Even that of an empty database has a header, which tells it from a failed
    /// transfer.
    pub async fn snapshot(&self, timeout: Duration) -> Result<TempPath, FileError> {
        let path = self.temporary_file()?;
        if self.export(path.to_path_buf(), timeout).await? > 0 {
            return Ok(path);
        }
        let write_header = move || {
            rusqlite::Connection::open(&path).and_then(|empty| empty.execute_batch("VACUUM")).map(|()| path)
        };
        Ok(blocking(write_header).await?.map_err(io::Error::other)?)
    }

    /// Imports a temporary file, even if the store has lost so much that the database cannot be written. Such a
    /// database is emptied first, once the file has proved intact.
    pub async fn replace(&self, file: &Path, origin: FileOrigin, timeout: Duration) -> Result<(), FileError> {
        let (_removed, deadline) = (side_files(file), deadline_after(timeout));
        let copy = self.checked_copy(file.to_owned(), origin, deadline).await?;
        let result = self.import_copy(copy.clone(), IfNotEmpty::Replace, deadline).await;
        if !matches!(result, Err(FileError::Database(Error::NotApplied(_))))
            || self.empty_if_damaged(timeout).await.transpose()?.is_none()
        {
            return result;
        }
        self.import_copy(copy, IfNotEmpty::Replace, deadline_after(timeout)).await.map_err(|error| {
            Error::Indeterminate(format!(
                "the damaged database was emptied, and then the import failed: {error}"
            ))
            .into()
        })
    }

    /// Imports a temporary file, unless the database has contents by the time that the file has been checked.
    pub async fn import_if_empty(
        &self,
        file: &Path,
        origin: FileOrigin,
        timeout: Duration,
    ) -> Result<(), FileError> {
        let (_removed, deadline) = (side_files(file), deadline_after(timeout));
        let copy = self.checked_copy(file.to_owned(), origin, deadline).await?;
        self.import_copy(copy, IfNotEmpty::Refuse, deadline).await
    }

    /// Reads every key of the current version from the store. Returns one that is missing or damaged, if any.
    pub async fn find_lost_key(&self, timeout: Duration) -> Result<Option<String>, Error> {
        let search = async {
            let (mut intact, mut suspect) = (BTreeSet::new(), None::<BlobId>);
            loop {
                let image = match self.0.driver.read().await {
                    Err(Failure::Missing(key) | Failure::Unreadable(key)) => return Ok(Some(key)),
                    version => version?.image,
                };
                // Otherwise compaction has replaced it.
                if let Some(lost) = suspect.filter(|suspect| image.blobs().any(|id| id == *suspect)) {
                    return Ok(Some(lost.key()));
                }
                let unread: Vec<BlobId> = image.blobs().filter(|id| !intact.contains(id)).collect();
                suspect = self.read_blobs(&unread, &mut intact).await?;
                if suspect.is_none() {
                    return Ok(None);
                }
            }
        };
        within(deadline_after(timeout), search).await.map_err(Fault::into)
    }

    /// Adds blobs to `intact`, and returns the first that is not.
    async fn read_blobs(
        &self,
        ids: &[BlobId],
        intact: &mut BTreeSet<BlobId>,
    ) -> Result<Option<BlobId>, Failure> {
        for batch in ids.chunks(BLOBS_PER_REQUEST) {
            let values = self.0.driver.store.get(batch.iter().map(|id| id.key()).collect(), BULK_TIMEOUT);
            let mut values = values.await.map_err(Failure::before_commit)?.into_iter();
            for id in batch {
                if !values.next().flatten().is_some_and(|value| id.matches(&value)) {
                    return Ok(Some(*id));
                }
                intact.insert(*id);
            }
        }
        Ok(None)
    }

    /// Returns `None` if the head is unchanged, and an error if that is unknown.
    async fn empty_if_damaged(&self, timeout: Duration) -> Option<Result<(), Error>> {
        let driver = &self.0.driver;
        let read_head = async || {
            let value = driver.store.get(vec![HEAD_KEY.to_owned()], BULK_TIMEOUT).await.ok()?.pop().flatten();
            Some((Head::from_value(value.as_deref()).ok()?, value))
        };
        let (damaged, _) = read_head().await?;
        self.find_lost_key(timeout).await.ok()??;
        for _ in 0..SWAPS_MAX {
            // Another import may have repaired the database meanwhile.
            let (old, value) = read_head().await.filter(|(head, _)| head.has_same_base(&damaged))?;
            let is_swapped =
                driver.store.swap(HEAD_KEY.to_owned(), value, old.emptied().to_value(), BULK_TIMEOUT).await;
            driver.request_sweep();
            if let Err(StoreError::Indeterminate(reason)) = is_swapped {
                let reason = format!("the damaged database may have been emptied for the import: {reason}");
                return Some(Err(Error::Indeterminate(reason)));
            }
            if is_swapped.ok()? {
                // The machine would otherwise keep waiting for the compaction of the old log.
                drop(driver.read().await);
                return Some(Ok(()));
            }
        }
        None
    }
}

/// Returns the size of the smallest store whose database can have `file_bytes`, or that of the largest store.
pub fn store_bytes_for(file_bytes: u64) -> u64 {
    let (mut low, mut high) = (STORE_BYTES_MIN, STORE_BYTES_MAX);
    while low < high {
        let middle = low.midpoint(high);
        match Limits::for_store(middle).database_bytes >= file_bytes {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    high
}

/// Returns the files that SQLite leaves beside one that was written in WAL mode.
fn side_files(file: &Path) -> [RemoveOnDrop; 2] {
    ["-wal", "-shm"].map(|suffix| {
        let mut path = file.as_os_str().to_owned();
        path.push(suffix);
        RemoveOnDrop(path.into())
    })
}

struct RemoveOnDrop(std::path::PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
