//! A write log that buffers changes to the entries of shared stores. The keys of these entries are scattered,
//! so each direct write would copy a B-tree page and its parents. Instead, a transaction appends one log row,
//! and many rows are later merged into the tree together.

use super::{KEY_VALUE_ENTRIES_TABLE, StorageError};
use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// One change in the write log: a key and its new value, or `None` for a deletion.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// The write log table. Each row holds changes of one transaction, and its key is the total size of the
/// log up to and including that row.
pub const LOG_TABLE: TableDefinition<u64, Vec<Change<'static>>> = TableDefinition::new("entries-log");
/// Log size above which the log is merged into the entries table. The limit is small in tests, so that power
/// failure tests reach it often.
const LOG_BYTES_MAX: u64 = if cfg!(test) { 4 << 10 } else { 4 << 20 };
/// A deletion reads the old value's pages, so many of them would block all other writes for a long time. Above this
/// number, the log is merged in steps, each of which takes about [`MERGE_STEP_TIME`].
const DELETIONS_PER_MERGE_MAX: usize = if cfg!(test) { 8 } else { 256 };
const MERGE_STEP_TIME: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 100 });
/// A step continues while the log is larger than this, because some operations hold the whole log in memory.
const BACKLOG_BYTES_MAX: u64 = 4 * LOG_BYTES_MAX;

type LogTable<'a> = Table<'a, u64, Vec<Change<'static>>>;

/// Appends changes to the log, and merges the log if it is full. Keys must not be empty.
pub fn append(transaction: &WriteTransaction, changes: Vec<Change<'_>>) -> Result<(), StorageError> {
    if changes.is_empty() {
        return Ok(());
    }
    let mut log = transaction.open_table(LOG_TABLE)?;
    let mut end = log.last()?.map_or(0, |(bytes, _)| bytes.value());
    let is_full = end + size_bytes(&changes) > LOG_BYTES_MAX;
    if is_full && end <= LOG_BYTES_MAX {
        let mut deletions = deletion_count(&changes);
        for row in log.iter()? {
            deletions += deletion_count(&row?.1.value());
        }
        if deletions <= DELETIONS_PER_MERGE_MAX {
            return merge_into_entries(transaction, log, changes);
        }
    }
    for row in changes.chunks(DELETIONS_PER_MERGE_MAX) {
        end += size_bytes(row);
        log.insert(end, row.to_vec())?;
    }
    if is_full { merge_oldest_rows(transaction, log, end) } else { Ok(()) }
}

fn size_bytes(changes: &[Change<'_>]) -> u64 {
    changes.iter().map(|(key, value)| (key.len() + value.map_or(0, <[u8]>::len)) as u64).sum()
}

fn deletion_count(changes: &[Change<'_>]) -> usize {
    changes.iter().filter(|(_, value)| value.is_none()).count()
}

/// Merges one step. The last row keeps the key `end`, so that the log counts as full until it is empty.
fn merge_oldest_rows(
    transaction: &WriteTransaction,
    mut log: LogTable<'_>,
    end: u64,
) -> Result<(), StorageError> {
    let (started, mut entries) = (Instant::now(), transaction.open_table(KEY_VALUE_ENTRIES_TABLE)?);
    while let Some((row_end, row)) = log.pop_first()? {
        let changes = row.value();
        let has_deletions = deletion_count(&changes) > 0;
        apply(&mut entries, changes)?;
        if has_deletions && started.elapsed() >= MERGE_STEP_TIME && end - row_end.value() <= BACKLOG_BYTES_MAX
        {
            break;
        }
    }
    Ok(())
}

fn apply<'a>(
    entries: &mut Table<&'static [u8], &'static [u8]>,
    changes: impl IntoIterator<Item = Change<'a>>,
) -> Result<(), StorageError> {
    for (key, value) in changes {
        match value {
            Some(value) => entries.insert(key, value)?,
            None => entries.remove(key)?,
        };
    }
    Ok(())
}

/// Applies the logged changes and then `changes` to the entries table, and empties the log.
pub fn merge_into_entries(
    transaction: &WriteTransaction,
    log: LogTable<'_>,
    changes: Vec<Change<'_>>,
) -> Result<(), StorageError> {
    let (logged, mut entries) = (latest_changes(&log)?, transaction.open_table(KEY_VALUE_ENTRIES_TABLE)?);
    apply(&mut entries, logged.iter().map(|(key, value)| (&key[..], value.as_deref())).chain(changes))?;
    transaction.delete_table(log)?;
    transaction.open_table(LOG_TABLE)?;
    Ok(())
}

/// A key and its value in the entries table.
pub type Entry = (Vec<u8>, Vec<u8>);

/// Iterates over the stored entries in key order, with the logged changes applied.
pub fn iter_entries(
    snapshot: &ReadTransaction,
) -> Result<impl Iterator<Item = Result<Entry, StorageError>> + use<>, StorageError> {
    let mut logged = latest_changes(&snapshot.open_table(LOG_TABLE)?)?.into_iter().peekable();
    let mut stored = snapshot.open_table(KEY_VALUE_ENTRIES_TABLE)?.range_owned::<&[u8]>(..)?.peekable();
    Ok(std::iter::from_fn(move || {
        loop {
            let order = match (stored.peek(), logged.peek()) {
                (Some(Ok((key, _))), Some((changed, _))) => key.value().cmp(changed),
                (Some(_), _) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            if order == Ordering::Less {
                let row = stored.next()?.map_err(StorageError::from);
                return Some(row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())));
            }
            if order == Ordering::Equal {
                stored.next();
            }
            if let (key, Some(value)) = logged.next()? {
                return Some(Ok((key, value)));
            }
        }
    }))
}

/// Returns the last change of each key in the log.
pub fn latest_changes(
    log: &impl ReadableTable<u64, Vec<Change<'static>>>,
) -> Result<BTreeMap<Vec<u8>, Option<Vec<u8>>>, StorageError> {
    let mut latest = BTreeMap::new();
    for row in log.iter()? {
        latest
            .extend(row?.1.value().into_iter().map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec))));
    }
    Ok(latest)
}
