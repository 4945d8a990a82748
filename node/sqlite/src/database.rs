//! A node's handle to one database.

use crate::cache::Cache;
use crate::capacity::Capacity;
use crate::driver::Driver;
use crate::engine;
use crate::protocol::{Limits, Machine, PAGE_BYTES};
use crate::session::Session;
use crate::shared::Shared;
use crate::store::Store;
use crate::transaction::{deadline_after, within};
use orbweave_sql::sqlite::{Connection, Error};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A database. A node opens each one once; clones share their state.
#[derive(Clone)]
pub struct Database(pub(crate) Arc<Shared>);

/// The settings of a [`Database`].
#[derive(Debug, Clone)]
pub struct Options {
    /// A private directory for the cache. It may be deleted or damaged at any time.
    pub directory: PathBuf,
    /// The limits.
    pub limits: Limits,
    /// Refuses all writes, as on a mirror.
    pub is_read_only: bool,
    /// The memory and the threads, which all databases of a node should share.
    pub capacity: Capacity,
}

/// The sizes of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The size of the SQLite file, including its free pages.
    pub database_bytes: u64,
    /// The size of the changes that are not compacted yet.
    pub log_bytes: u64,
}

impl Options {
    /// Returns the settings for a database in a store with the given limit.
    pub fn new(directory: impl Into<PathBuf>, store_bytes: u64) -> Self {
        Self {
            directory: directory.into(),
            limits: Limits::for_store(store_bytes),
            is_read_only: false,
            capacity: Capacity::default(),
        }
    }
}

impl Database {
    /// Opens a database, within a Tokio runtime. It does not contact the store yet. An empty store is an empty
    /// database.
    pub fn open(store: Arc<dyn Store>, options: Options) -> std::io::Result<Self> {
        let Options { directory, limits, is_read_only, capacity } = options;
        engine::initialise()?;
        std::fs::create_dir_all(&directory)?;
        for entry in std::fs::read_dir(&directory)?.flatten() {
            // The copy of an import that was interrupted.
            if entry.file_name().to_string_lossy().starts_with(".tmp") {
                std::fs::remove_file(entry.path())?;
            }
        }
        let cache = Cache::open(&directory.join("pages"))?;
        let driver = Driver::start(Machine::new(limits, random_seed()), store, cache);
        Ok(Self(Arc::new(Shared::new(driver, directory, limits, is_read_only, &capacity))))
    }

    /// Opens a connection, which costs nothing until it runs a statement.
    pub fn connect(&self) -> Arc<dyn Connection> {
        Arc::new(self.session())
    }

    /// Like [`Self::connect`].
    pub fn session(&self) -> Session {
        Session::new(self.0.clone())
    }

    /// Returns the current sizes.
    pub async fn usage(&self, timeout: Duration) -> Result<Usage, Error> {
        let version = within(deadline_after(timeout), self.0.driver.read()).await?;
        let database_bytes = u64::from(version.page_count) * PAGE_BYTES as u64;
        Ok(Usage { database_bytes, log_bytes: version.image.head.log_bytes })
    }
}

/// Returns a seed from the system's randomness. `fastrand` seeds itself from a clock, which two nodes can share.
pub(crate) fn random_seed() -> u64 {
    RandomState::new().hash_one(0_u8)
}
