//! Reads the values of stores and the messages that are not in memory, concurrently with the writer.

use super::{KEY_VALUE_ENTRIES_TABLE, Storage, StorageError, log};
use orbweave_core::StoredValue;
use orbweave_core::register::Content;
use redb::{Database, ReadableDatabase, ReadableTable};
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

/// A handle to the database that the writer has open. It does not keep a database open that the writer has closed.
#[derive(Clone, Default)]
pub struct ValueReader(Arc<Mutex<Weak<RwLock<Database>>>>);

impl ValueReader {
    /// Directs later reads to `storage`. This must precede the report of any write that only it has.
    pub(super) fn use_storage(&self, storage: Option<&Storage>) {
        let database = storage.map(|storage| Arc::downgrade(&storage.database)).unwrap_or_default();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = database;
    }

    /// Returns the contents of each value that the database has, or `None` if it cannot be read now. Blocks.
    pub fn read(&self, values: &[StoredValue]) -> Option<Vec<Option<Content>>> {
        self.with_database(|database| read_values(database, values))
    }

    /// Returns the entries with the first keys, until they exceed `bytes_max`. They must not be those of stores. Blocks.
    pub fn read_entries(&self, keys: &[Vec<u8>], bytes_max: usize) -> Option<Vec<Option<Vec<u8>>>> {
        self.with_database(|database| {
            let table = database.begin_read()?.open_table(KEY_VALUE_ENTRIES_TABLE)?;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for key in keys {
                let entry = table.get(&key[..])?.map(|entry| entry.value().to_vec());
                bytes += entry.as_ref().map_or(0, Vec::len);
                entries.push(entry);
                if bytes > bytes_max {
                    break;
                }
            }
            Ok(entries)
        })
    }

    fn with_database<T>(&self, read: impl FnOnce(&Database) -> Result<T, StorageError>) -> Option<T> {
        // A panic in redb must not leave the node waiting for the result.
        let database = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        let database = database.read().unwrap_or_else(PoisonError::into_inner);
        let result = catch_unwind(AssertUnwindSafe(|| read(&database))).ok()?;
        result.inspect_err(|error| tracing::debug!(%error, "cannot read from the database")).ok()
    }
}

fn read_values(database: &Database, values: &[StoredValue]) -> Result<Vec<Option<Content>>, StorageError> {
    let snapshot = database.begin_read()?;
    let entries = snapshot.open_table(KEY_VALUE_ENTRIES_TABLE)?;
    let (mut contents, mut missing) = (Vec::new(), HashMap::<_, Vec<usize>>::new());
    for (index, value) in values.iter().enumerate() {
        let key = value.disk_key();
        let content = entries.get(&key[..])?.and_then(|entry| value.parse(entry.value()));
        if content.is_none() {
            missing.entry(key).or_default().push(index);
        }
        contents.push(content);
    }
    if missing.is_empty() {
        return Ok(contents);
    }
    // Only a recent write is still in the log.
    for row in snapshot.open_table(log::LOG_TABLE)?.iter()?.rev() {
        for (key, entry) in row?.1.value().into_iter().rev() {
            for index in missing.remove(key).into_iter().flatten() {
                contents[index] = entry.and_then(|entry| values[index].parse(entry));
            }
        }
        if missing.is_empty() {
            break;
        }
    }
    Ok(contents)
}
