//! The node's on-disk store (redb), which holds records by identity and the node's own state. Each batch of
//! writes is one transaction, and is durable before it is reported.

pub(crate) mod blob_index;
mod checked_file;
mod compaction;
mod file_format;
mod location;
mod log;
mod pending;
mod reader;
mod repair;
mod writer;

pub use file_format::FileCondition;
pub use location::DatabaseFile;
pub(crate) use reader::ValueReader;
pub use repair::{corrupt_copy_path, is_file_in_use, verify_file};
pub use writer::{Progress, Refusal, Writer};

use crate::disk;
use orbweave_core::io::Write;
use orbweave_core::{Node, NodeConfig, Restored, STORE_ENTRIES, StartError};
use orbweave_model::Now;
use redb::{Builder, Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

const RECORDS_TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");
const OWN_STATE_TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("own");
/// Table of the node's persistent key-value entries, such as the data of workloads. Signed records are in a
/// separate table.
const KEY_VALUE_ENTRIES_TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("entries");
/// Table of accepted releases, for rollback protection.
const RELEASES_TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("releases");
const OWN_STATE_KEY: &str = "node";
/// Maximum size of redb's in-memory cache.
const DATABASE_CACHE_BYTES: usize = 8 << 20;

/// An error that prevents use of the node's database. Previously written data is unaffected.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The file cannot be opened as a node database.
    #[error("the store {} (the node's database) cannot be opened: {why}", path.display())]
    Open {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error message.
        why: String,
    },
    /// The database could not be read or written.
    #[error("the store failed: {0}")]
    Redb(Box<redb::Error>),
}

impl<E: Into<redb::Error>> From<E> for StorageError {
    fn from(error: E) -> Self {
        Self::Redb(Box::new(error.into()))
    }
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn is_key_stored_via_write_log(key: &[u8]) -> bool {
    key.starts_with(STORE_ENTRIES.as_bytes())
}

/// Returns the limit on the cached values of stores for a node with this much memory. The minimum covers the write
/// log, in which a value is slow to find.
fn value_cache_bytes(node_memory_bytes: u64) -> u64 {
    (node_memory_bytes / 16).clamp(8 << 20, 1 << 30)
}

fn database_builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(DATABASE_CACHE_BYTES);
    builder
}

/// An open handle to the node's on-disk database.
pub struct Storage {
    /// Shared with the [`ValueReader`]. Only a compaction in place takes the write lock.
    database: Arc<RwLock<Database>>,
    /// `None` if the database is not in a file.
    checksums: Option<Arc<checked_file::PageChecksums>>,
}

impl Storage {
    fn new(database: Database, checksums: Option<Arc<checked_file::PageChecksums>>) -> Self {
        Self { database: Arc::new(RwLock::new(database)), checksums }
    }

    fn database(&self) -> RwLockReadGuard<'_, Database> {
        self.database.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens or creates the node's database, recovers from any previous crash, and reads all its contents. A
    /// damaged file is replaced with its intact parts.
    pub fn open(path: &Path) -> Result<(Self, Restored), StorageError> {
        Self::open_without_key_value_entries(path)?.0.read_all()
    }

    /// Like [`Storage::open`], but leaves out the entries, which hold the data of workloads and can be large.
    #[doc(hidden)]
    pub fn open_without_key_value_entries(path: &Path) -> Result<(Self, Restored), StorageError> {
        let failed = |why: String| StorageError::Open { path: path.to_owned(), why };
        disk::room_to_start(parent_dir(path)).map_err(failed)?;
        if !path.exists() {
            Self::create(path).map_err(|e| failed(e.to_string()))?;
        }
        let storage = Self::open_or_salvage(path).map_err(|error| match error {
            StorageError::Redb(error) => failed(error.to_string()),
            error => error,
        })?;
        let storage = storage.with_missing_tables()?;
        let restored = storage.read_without_key_value_entries()?;
        Ok((storage, restored))
    }

    /// Creates the node from the result of [`Storage::open_without_key_value_entries`]. The stored key-value entries
    /// are streamed from the database into the node.
    pub(crate) fn start_node(
        &self,
        config: NodeConfig,
        restored: Restored,
        now: Now,
    ) -> Result<Result<Node, StartError>, StorageError> {
        let snapshot = self.database().begin_read()?;
        let mut failure = None;
        let entries =
            log::iter_entries(&snapshot)?.map_while(|entry| entry.map_err(|e| failure = Some(e)).ok());
        let cache_bytes = value_cache_bytes(config.capacity.memory_bytes);
        let entries = &mut entries.map(|(_, value)| value);
        let node = Node::with_persisted_entries(config, restored, entries, Some(cache_bytes), now);
        failure.map_or(Ok(node), Err)
    }

    /// Creates an empty store under a temporary name and renames it, so that a power failure cannot leave a
    /// partial store.
    fn create(path: &Path) -> Result<(), StorageError> {
        let io = |e: std::io::Error| StorageError::from(redb::Error::Io(e));
        let new = path.with_extension("new");
        match std::fs::remove_file(&new) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io(e)),
            _ => {}
        }
        drop(Self::new(database_builder().create(&new)?, None).with_missing_tables()?);
        std::fs::rename(&new, path).map_err(io)?;
        std::fs::File::open(parent_dir(path)).and_then(|dir| dir.sync_all()).map_err(io)
    }

    /// Opens a store like [`Storage::open`], on any backend. Tests use this to simulate power failures.
    pub fn open_on(backend: impl StorageBackend) -> Result<(Self, Restored), StorageError> {
        Self::new(database_builder().create_with_backend(backend)?, None).with_missing_tables()?.read_all()
    }

    fn with_missing_tables(self) -> Result<Self, StorageError> {
        let create = self.database().begin_write()?;
        {
            create.open_table(RECORDS_TABLE)?;
            create.open_table(OWN_STATE_TABLE)?;
            create.open_table(RELEASES_TABLE)?;
            create.open_table(KEY_VALUE_ENTRIES_TABLE)?;
            create.open_table(log::LOG_TABLE)?;
        }
        create.commit()?;
        Ok(self)
    }

    fn read_without_key_value_entries(&self) -> Result<Restored, StorageError> {
        let read = self.database().begin_read()?;
        let mut restored = Restored::default();
        for entry in read.open_table(RECORDS_TABLE)?.iter()? {
            restored.records.push(entry?.1.value().to_vec());
        }
        for entry in read.open_table(RELEASES_TABLE)?.iter()? {
            restored.releases.push(entry?.1.value().to_vec());
        }
        restored.own =
            read.open_table(OWN_STATE_TABLE)?.get(OWN_STATE_KEY)?.map(|value| value.value().to_vec());
        Ok(restored)
    }

    fn read_all(self) -> Result<(Self, Restored), StorageError> {
        let mut restored = self.read_without_key_value_entries()?;
        let snapshot = self.database().begin_read()?;
        for entry in log::iter_entries(&snapshot)? {
            restored.entries.push(entry?.1);
        }
        Ok((self, restored))
    }

    /// Compacts the database in place, without a second file. Writes are blocked until the compaction
    /// finishes.
    fn compact_in_place(&mut self) -> Result<(), StorageError> {
        let transaction = self.database().begin_write()?;
        log::merge_into_entries(&transaction, transaction.open_table(log::LOG_TABLE)?, Vec::new())?;
        transaction.commit()?;
        self.database.write().unwrap_or_else(PoisonError::into_inner).compact()?;
        Ok(())
    }

    /// Commits the writes atomically and durably.
    pub fn commit<'a>(&self, writes: impl IntoIterator<Item = &'a Write>) -> Result<(), StorageError> {
        let transaction = self.database().begin_write()?;
        // Log only the entries of shared stores. The first release supports neither those nor the log, but
        // reads all other entries.
        let (mut logged, mut others) = (Vec::new(), Vec::new());
        for write in writes {
            match write {
                Write::PutEntry { key, value } if is_key_stored_via_write_log(key) => {
                    logged.push((&key[..], Some(&value[..])))
                }
                Write::DropEntry { key } if is_key_stored_via_write_log(key) => logged.push((&key[..], None)),
                _ => others.push(write),
            }
        }
        // Most transactions of a busy store need only the log, and opening a table has a cost.
        if !others.is_empty() {
            let mut records = transaction.open_table(RECORDS_TABLE)?;
            let mut own = transaction.open_table(OWN_STATE_TABLE)?;
            let mut releases = transaction.open_table(RELEASES_TABLE)?;
            let mut entries = transaction.open_table(KEY_VALUE_ENTRIES_TABLE)?;
            for write in others {
                match write {
                    Write::PutRecord { key, value } => {
                        records.insert(key.as_slice(), value.as_slice())?;
                    }
                    Write::DropRecord { key } => {
                        records.remove(key.as_slice())?;
                    }
                    Write::PutSelf { value } => {
                        own.insert(OWN_STATE_KEY, value.as_slice())?;
                    }
                    Write::PutRelease { key, value } => {
                        releases.insert(key.as_slice(), value.as_slice())?;
                    }
                    Write::PutEntry { key, value } => {
                        entries.insert(key.as_slice(), value.as_slice())?;
                    }
                    Write::DropEntry { key } => {
                        entries.remove(key.as_slice())?;
                    }
                }
            }
        }
        log::append(&transaction, logged)?;
        transaction.commit()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
