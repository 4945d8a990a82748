//! The SQLite databases that a node has open. `orbweave-sqlite` implements them on `mesh` stores.
//!
//! The directory has a cache for each open database, which is deleted with it, the [copies](mirrors) of mirrored
//! databases, and a record of the [`migrations`] that have run.

mod connection;
mod health;
mod migrations;
mod mirrors;
mod operator;
mod store;

pub use health::{DatabaseProblem, DatabaseReport};
pub use migrations::MigrationError;
pub use mirrors::MirrorCopy;
pub use operator::Console;

use crate::driver::StoreDriver;
use connection::NodeConnection;
use health::Health;
use orbweave_core::register::STORE_BYTES;
use orbweave_core::{DataHistory, Node};
use orbweave_model::uses::{DatabaseKind, MIRROR_SUFFIX, RESTORE_SUFFIX, is_plain_name};
use orbweave_model::{Wall, WorkloadName};
use orbweave_sql::sqlite::{Connection, Error};
use orbweave_sqlite::{Capacity, Database, Options, Store};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use store::{HomeStore, MirrorStore};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which an unused database is closed, and its cache is deleted.
const IDLE_TIME_MAX: Duration = Duration::from_secs(900);
/// The free space, beyond the node's reserve, below which caches are emptied.
const CACHE_HEADROOM_BYTES: u64 = 64 << 20;

/// A database, and the way in which it is opened.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DatabaseId {
    /// The workload that owns it.
    pub workload: WorkloadName,
    /// Its store: `sqlite:NAME`, optionally followed by `@mirror`, `@restore` or the `@ID` of data that was set aside.
    pub store: String,
    /// Whether writes are refused. They always are on a mirror, and on data that was set aside.
    pub is_read_only: bool,
}

/// An open database. It stays usable while it is held, but fails once its store is replaced or recovered.
pub struct OpenDatabase {
    /// The database.
    pub database: Database,
    settings: Settings,
    health: Arc<Health>,
    /// Whether new work should open the database again.
    is_retired: AtomicBool,
    used_at: Mutex<Instant>,
    cache: TempDir,
}

/// The facts on which an open database depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Settings {
    /// `None` for a mirror, and for data that was set aside.
    history: Option<DataHistory>,
    /// The ID of the workload's current stores, so that a mirror's cache does not outlive them.
    data_id: Option<Wall>,
    store_bytes: u64,
}

/// The databases of one node. Clones share their state.
#[derive(Clone)]
pub struct Databases {
    pub(crate) stores: StoreDriver,
    root: Arc<Path>,
    runtime: Handle,
    capacity: Capacity,
    open: Arc<Mutex<BTreeMap<DatabaseId, Arc<OpenDatabase>>>>,
    mirrors: Arc<mirrors::Copies>,
}

impl DatabaseId {
    /// Returns the ID under which a workload opens its own database `name`.
    pub fn new(workload: WorkloadName, name: &str) -> Self {
        Self { workload, store: DatabaseKind::Sqlite.store_key(name), is_read_only: false }
    }

    /// Returns the name in the manifest, and the suffix.
    fn name_and_suffix(&self) -> Option<(&str, &str)> {
        let (DatabaseKind::Sqlite, rest) = DatabaseKind::of_store_key(&self.store)? else { return None };
        Some(rest.split_at(rest.find('@').unwrap_or(rest.len()))).filter(|(name, _)| is_plain_name(name))
    }

    fn settings(&self, node: &Node) -> Option<Settings> {
        let (name, suffix) = self.name_and_suffix()?;
        let uses = node.uses_of_data(&self.workload)?;
        let declared = uses.mesh_store(&DatabaseKind::Sqlite.store_key(name));
        let history = match suffix {
            "" | RESTORE_SUFFIX => Some(node.data_history(&self.workload)?),
            _ => None,
        };
        let data_id = node.data_history(&self.workload).map(|current| current.data_id);
        let store_bytes = declared.and_then(|of| of.bytes_max).unwrap_or(STORE_BYTES);
        Some(Settings { history, data_id, store_bytes })
    }
}

impl Databases {
    /// Deletes the caches of the previous process. Must be called within a Tokio runtime.
    pub fn new(stores: StoreDriver, root: PathBuf, node_memory_bytes: u64) -> Self {
        remove_directory(&root.join("cache"));
        let mirrors = Arc::new(mirrors::Copies::open(root.join("mirrors")));
        let (runtime, capacity) = (Handle::current(), Capacity::for_node(node_memory_bytes));
        Self { stores, root: root.into(), runtime, capacity, open: Arc::default(), mirrors }
    }

    /// Checks that the disk can take `bytes` more.
    fn check_space(&self, bytes: u64) -> Result<(), String> {
        (self.stores.files().check_space)(&self.root, bytes)
    }

    fn find(&self, id: &DatabaseId) -> Option<Arc<OpenDatabase>> {
        lock(&self.open).get(id).cloned()
    }

    fn all(&self) -> Vec<(DatabaseId, Arc<OpenDatabase>)> {
        lock(&self.open).iter().map(|(id, open)| (id.clone(), Arc::clone(open))).collect()
    }

    fn retire(&self, id: &DatabaseId, open: &Arc<OpenDatabase>) {
        open.is_retired.store(true, Relaxed);
        let mut all = lock(&self.open);
        if all.get(id).is_some_and(|current| Arc::ptr_eq(current, open)) {
            all.remove(id);
        }
    }
}

impl OpenDatabase {
    fn is_current(&self) -> bool {
        !self.is_retired.load(Relaxed) && !self.health.is_replaced()
    }
}

impl Databases {
    /// Returns a connection that opens the database with its first statement, and again after its settings have
    /// changed. It needs no Tokio runtime.
    pub fn connect(&self, id: DatabaseId) -> Arc<dyn Connection> {
        Arc::new(NodeConnection::new(self.clone(), id))
    }

    /// Opens a database, unless it is open with its current settings. It does not contact the store.
    pub async fn open_database(&self, id: &DatabaseId) -> Result<Arc<OpenDatabase>, Error> {
        let queried = id.clone();
        let settings = self.stores.query_node(move |node| queried.settings(node)).await;
        let settings = settings.ok_or_else(stopping_error)?.ok_or_else(|| {
            Error::NotApplied(format!("this node does not know the store of the database {}", id.store))
        })?;
        match self.find(id) {
            Some(open) if open.settings == settings && open.is_current() => return Ok(open),
            Some(outdated) => self.retire(id, &outdated),
            None => {}
        }
        let open = self.create_in_background(id, settings, None).await?;
        // Of concurrent calls, the first wins.
        Ok(Arc::clone(lock(&self.open).entry(id.clone()).or_insert_with(|| Arc::new(open))))
    }

    /// Opens another node's copy of a database for reading. It is closed when it is dropped.
    pub async fn open_copy(&self, id: &DatabaseId, copy: Arc<dyn Store>) -> Result<Arc<OpenDatabase>, Error> {
        let settings = Settings { history: None, data_id: None, store_bytes: STORE_BYTES };
        self.create_in_background(id, settings, Some(copy)).await.map(Arc::new)
    }

    async fn create_in_background(
        &self,
        id: &DatabaseId,
        settings: Settings,
        copy: Option<Arc<dyn Store>>,
    ) -> Result<OpenDatabase, Error> {
        let (databases, opened) = (self.clone(), id.clone());
        // A blocking thread that a guest's thread started would inherit its low priority.
        let create =
            async move { spawn_blocking(move || databases.create_database(&opened, settings, copy)).await };
        let open = self.runtime.spawn(create).await.flatten();
        open.map_err(|_| stopping_error())?.map_err(|error| {
            let root = self.root.display();
            Error::NotApplied(format!("cannot create the database's cache in {root}: {error}"))
        })
    }

    fn create_database(
        &self,
        id: &DatabaseId,
        settings: Settings,
        copy: Option<Arc<dyn Store>>,
    ) -> std::io::Result<OpenDatabase> {
        let (caches, health) = (self.root.join("cache"), Arc::new(Health::default()));
        fs::create_dir_all(&caches)?;
        let cache = TempDir::with_prefix_in(format!("{}.", id.workload), caches)?;
        let home = HomeStore::new(&self.stores, id, settings.history, Arc::clone(&health));
        let store: Arc<dyn Store> = match (copy, id.name_and_suffix()) {
            (Some(copy), _) => copy,
            (None, Some((name, MIRROR_SUFFIX))) => {
                let copies = Arc::clone(&self.mirrors);
                Arc::new(MirrorStore {
                    copies,
                    workload: id.workload.clone(),
                    name: name.to_owned(),
                    mirror: home,
                })
            }
            _ => Arc::new(home),
        };
        let mut options = Options::new(cache.path(), settings.store_bytes);
        options.capacity = self.capacity.clone();
        options.is_read_only = id.is_read_only || settings.history.is_none();
        let (database, used_at) = (Database::open(store, options)?, Mutex::new(Instant::now()));
        Ok(OpenDatabase { database, settings, health, is_retired: AtomicBool::new(false), used_at, cache })
    }

    /// Closes outdated and idle databases, measures the others, and keeps the copies of mirrors current, until the
    /// node stops.
    pub async fn maintain(self) {
        let mut cleanup_at = Instant::now();
        while self.review_open_databases().await.and(self.follow_mirrors().await).is_some() {
            if Instant::now() >= cleanup_at {
                self.forget_deleted_migrations().await;
                cleanup_at = Instant::now() + 20 * MAINTENANCE_INTERVAL;
            }
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        }
        lock(&self.open).clear();
    }

    async fn review_open_databases(&self) -> Option<()> {
        let all = self.all();
        if all.is_empty() {
            return Some(());
        }
        let ids: Vec<DatabaseId> = all.iter().map(|(id, _)| id.clone()).collect();
        let current =
            self.stores.query_node(move |node| ids.iter().map(|id| id.settings(node)).collect::<Vec<_>>());
        let is_disk_full = self.check_space(CACHE_HEADROOM_BYTES).is_err();
        for ((id, open), settings) in all.into_iter().zip(current.await?) {
            let is_idle = lock(&open.used_at).elapsed() > IDLE_TIME_MAX && !open.health.has_problem();
            if settings != Some(open.settings) || is_idle {
                self.retire(&id, &open);
                spawn_blocking(move || drop(open));
            } else if is_disk_full {
                spawn_blocking(move || empty_cache(open.cache.path()));
            } else if open.settings.history.is_some() {
                health::measure_if_due(open);
            }
        }
        Some(())
    }
}

/// Frees the space of a cache, so that it cannot keep the node's own database from growing.
fn empty_cache(directory: &Path) {
    if let Err(error) = fs::File::options().write(true).truncate(true).open(directory.join("pages")) {
        tracing::debug!(%error, "cannot empty the cache of a database");
    }
}

fn remove_directory(path: &Path) {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!("cannot delete {}: {error}", path.display());
        }
        _ => {}
    }
}

/// Returns the entries of a directory whose names can be parsed.
fn entries<T: std::str::FromStr>(directory: &Path) -> Vec<(T, PathBuf)> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect()
}

fn stopping_error() -> Error {
    Error::NotApplied("the node is stopping".to_owned())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
