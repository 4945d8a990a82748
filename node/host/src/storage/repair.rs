//! Verifies the database file before redb opens it, and replaces a damaged file with a new one.

use super::checked_file::{CheckedFile, PageChecksums};
use super::compaction::compacted_copy_path;
use super::file_format::{FileCondition, FileReader, RowVisitor};
use super::{
    KEY_VALUE_ENTRIES_TABLE, OWN_STATE_TABLE, RECORDS_TABLE, RELEASES_TABLE, Storage, StorageError,
    database_builder, log, parent_dir,
};
use orbweave_core::io::Write;
use orbweave_core::messages::queue::QUEUE_ENTRIES;
use orbweave_core::{Node, StoredValue};
use orbweave_platform::{MetadataExt, OpenOptionsExt};
use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend, TableHandle, Value};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Size of the transactions in which intact rows are copied.
const SALVAGE_TRANSACTION_BYTES: usize = 4 << 20;

/// Returns the path at which a damaged file or directory is kept, until an operator deletes it.
pub fn corrupt_copy_path(path: &Path) -> PathBuf {
    path.with_added_extension("corrupt")
}

fn open_for_writing(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// Runs `work` while no other process can open the database. Fails if one has it open.
fn with_lock<T>(file: &File, work: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
    let backend = FileBackend::new(file.try_clone()?)?;
    if matches!(backend.try_lock_range(Unbounded, Unbounded), Ok(false)) {
        return Err(DatabaseError::DatabaseAlreadyOpen.into());
    }
    let result = work();
    backend.close()?;
    result
}

/// Verifies any redb file.
pub fn verify_file(path: &Path) -> Result<FileCondition, StorageError> {
    let file = open_for_writing(path)?;
    with_lock(&file, || Ok(FileReader::new(&file, &|_, _| {})?.verify()))
}

/// Returns whether another process has a redb file open.
pub fn is_file_in_use(path: &Path) -> bool {
    open_for_writing(path).is_ok_and(|file| with_lock(&file, || Ok(())).is_err())
}

impl Storage {
    /// Opens a file whose verified pages are in `checksums`, or an empty file.
    pub(super) fn on_file(file: File, checksums: Arc<PageChecksums>) -> Result<Self, DatabaseError> {
        let backend = CheckedFile { backend: FileBackend::new(file)?, checksums: Arc::clone(&checksums) };
        Ok(Self::new(database_builder().create_with_backend(backend)?, Some(checksums)))
    }

    /// Creates an empty database at the path of the compacted copy, with the permissions `mode`.
    pub(super) fn create_copy(path: &Path, mode: u32) -> Result<Self, StorageError> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path)?;
        let checksums = PageChecksums::new(&file)?;
        Self::on_file(file, checksums)?.with_missing_tables()
    }

    /// Opens a database file. Returns its condition instead, unless it is sound.
    pub(super) fn open_if_sound(file: File) -> Result<Result<Self, FileCondition>, StorageError> {
        let checksums = PageChecksums::new(&file)?;
        let record = |offset, page: &[u8]| checksums.record_verified(offset, page);
        let condition = with_lock(&file, || Ok(FileReader::new(&file, &record)?.verify()))?;
        if condition != FileCondition::Sound {
            return Ok(Err(condition));
        }
        match Self::on_file(file, checksums) {
            // No checksum covers the length of the file.
            Err(DatabaseError::Storage(redb::StorageError::Corrupted(_))) => Ok(Err(FileCondition::Damaged)),
            opened => Ok(Ok(opened?)),
        }
    }

    /// Opens a database file, after replacing it with its intact rows if it is damaged.
    pub(super) fn open_or_salvage(path: &Path) -> Result<Self, StorageError> {
        let path = path.canonicalize()?;
        let mut opened = Self::open_if_sound(open_for_writing(&path)?)?;
        if matches!(opened, Err(FileCondition::Damaged)) {
            let file = open_for_writing(&path)?;
            with_lock(&file, || salvage(&path, &file))?;
            opened = Self::open_if_sound(open_for_writing(&path)?)?;
        }
        opened.map_err(|_| redb::Error::Corrupted("the file has no valid header".to_owned()).into())
    }
}

/// Creates a database with the contents that `fill` commits, and renames it over the damaged one at `path`. The
/// caller must sync the directory.
pub fn replace_damaged_file(
    path: &Path,
    fill: impl FnOnce(&Storage) -> Result<(), StorageError>,
) -> Result<Storage, StorageError> {
    let (new, corrupt) = (compacted_copy_path(path), corrupt_copy_path(path));
    let replace = || -> Result<Storage, StorageError> {
        let _ = fs::remove_file(&new);
        let storage = Storage::create_copy(&new, path.metadata()?.mode())?;
        fill(&storage)?;
        let _ = fs::remove_file(&corrupt);
        // Even an empty file makes `doctor` report the damage.
        fs::hard_link(path, &corrupt).or_else(|_| File::create(&corrupt).map(drop))?;
        fs::rename(&new, path)?;
        Ok(storage)
    };
    replace().inspect_err(|_| drop(fs::remove_file(&new)))
}

/// Copies the rows that `read_rows` visits and `is_wanted` selects. Returns whether all rows were intact.
fn copy_intact_rows(
    read_rows: impl FnOnce(RowVisitor<'_>) -> bool,
    storage: &Storage,
    mut is_wanted: impl FnMut(&Write) -> bool,
) -> Result<bool, StorageError> {
    let (mut writes, mut bytes, mut result) = (Vec::new(), 0, Ok(()));
    let is_whole = read_rows(&mut |table, key, value| {
        writes.extend(writes_for_row(table, key.to_vec(), value.to_vec()).into_iter().filter(&mut is_wanted));
        bytes += key.len() + value.len();
        if bytes >= SALVAGE_TRANSACTION_BYTES {
            let writes = std::mem::take(&mut writes);
            (result, bytes) =
                (std::mem::replace(&mut result, Ok(())).and_then(|()| storage.commit(&writes)), 0);
        }
    });
    result.and_then(|()| storage.commit(&writes)).map(|()| is_whole)
}

/// Copies values and queued messages from a damaged file. Returns the values that it has lost, and marks `storage` as damaged if there are any.
pub fn copy_values(
    file: &File,
    storage: &Storage,
    values: &[StoredValue],
) -> Result<Vec<StoredValue>, StorageError> {
    let mut missing: BTreeMap<Vec<u8>, &StoredValue> =
        values.iter().map(|value| (value.disk_key(), value)).collect();
    let reader = FileReader::new(file, &|_, _| {})?;
    let read_rows = |visit: RowVisitor<'_>| reader.read_rows(visit);
    copy_intact_rows(read_rows, storage, |write| {
        let Write::PutEntry { key, value: entry } = write else { return false };
        key.starts_with(QUEUE_ENTRIES.as_bytes())
            || (missing.get(key).is_some_and(|value| value.parse(entry).is_some())
                && missing.remove(key).is_some())
    })?;
    storage.commit((!missing.is_empty()).then(Node::damage_marker).as_ref())?;
    Ok(missing.into_values().cloned().collect())
}

fn salvage(path: &Path, file: &File) -> Result<(), StorageError> {
    drop(replace_damaged_file(path, |storage| {
        let reader = FileReader::new(file, &|_, _| {})?;
        let is_whole = copy_intact_rows(|visit| reader.read_rows_after_crash(visit), storage, |_| true)?;
        let outcome = if is_whole { "no data was lost" } else { "the other nodes restore what is missing" };
        tracing::warn!(
            "{} is damaged, and is being rebuilt from its intact parts; {outcome}",
            path.display()
        );
        storage.commit((!is_whole).then(Node::damage_marker).as_ref())
    })?);
    Ok(orbweave_platform::sync_dir(parent_dir(path))?)
}

/// Returns the writes that restore one row. The log is read after the entries, because its name sorts later.
fn writes_for_row(table: &[u8], key: Vec<u8>, value: Vec<u8>) -> Vec<Write> {
    let change = |(key, value): log::Change<'_>| match value {
        Some(value) => Write::PutEntry { key: key.to_vec(), value: value.to_vec() },
        None => Write::DropEntry { key: key.to_vec() },
    };
    match &*String::from_utf8_lossy(table) {
        name if name == RECORDS_TABLE.name() => vec![Write::PutRecord { key, value }],
        name if name == OWN_STATE_TABLE.name() => vec![Write::PutSelf { value }],
        name if name == RELEASES_TABLE.name() => vec![Write::PutRelease { key, value }],
        name if name == KEY_VALUE_ENTRIES_TABLE.name() => vec![Write::PutEntry { key, value }],
        name if name == log::LOG_TABLE.name() => {
            <Vec<log::Change<'_>>>::from_bytes(&value).into_iter().map(change).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
