//! A write log that buffers changes to the entries of shared stores. The keys of these entries are scattered,
//! so each direct write would copy a B-tree page and its parents. Instead, a transaction appends one log row,
//! and many rows are later merged into the tree together.

use super::{KEY_VALUE_ENTRIES_TABLE, StorageError};
use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// One change in the write log: a key and its new value, or `None` for a deletion.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// The write log table. Each row holds the changes of one transaction, and its key is the total size of the
/// log up to and including that row.
pub const LOG_TABLE: TableDefinition<u64, Vec<Change<'static>>> = TableDefinition::new("entries-log");
/// Log size above which the log is merged into the entries table. The limit is small in tests, so that power
/// failure tests reach it often.
const LOG_BYTES_MAX: u64 = if cfg!(test) { 4 << 10 } else { 4 << 20 };

/// Appends changes to the log. Keys must not be empty.
pub fn append(transaction: &WriteTransaction, changes: Vec<Change<'_>>) -> Result<(), StorageError> {
    if changes.is_empty() {
        return Ok(());
    }
    let mut log = transaction.open_table(LOG_TABLE)?;
    let added_bytes: usize =
        changes.iter().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len)).sum();
    let bytes = log.last()?.map_or(0, |(bytes, _)| bytes.value()) + added_bytes as u64;
    if bytes <= LOG_BYTES_MAX {
        log.insert(bytes, changes)?;
        return Ok(());
    }
    merge_into_entries(transaction, log, changes)
}

/// Applies the logged changes and then `changes` to the entries table, and empties the log.
pub fn merge_into_entries(
    transaction: &WriteTransaction,
    log: Table<u64, Vec<Change<'static>>>,
    changes: Vec<Change<'_>>,
) -> Result<(), StorageError> {
    let (logged, mut entries) = (latest_changes(&log)?, transaction.open_table(KEY_VALUE_ENTRIES_TABLE)?);
    for (key, value) in logged.iter().map(|(key, value)| (&key[..], value.as_deref())).chain(changes) {
        match value {
            Some(value) => entries.insert(key, value)?,
            None => entries.remove(key)?,
        };
    }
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
