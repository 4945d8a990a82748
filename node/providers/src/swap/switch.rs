//! Proxy between guests and a store's provider. During a migration it tracks the keys that guests write, and
//! pauses their operations while it is undecided which provider is authoritative.

use crate::runtime_context::with_runtime_context;
use futures::FutureExt;
use orbweave_core::migration::{Gate, LEDGER_PREFIX};
use orbweave_wasm::{KeyPage, Later, Store};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout_at;

/// Maximum number of dirty keys waiting to be copied.
const DIRTY_KEYS_MAX: usize = 100_000;
/// How long a store counts as in use after a write. The window covers the delay with which a node learns of a
/// migration, during which the node may write after copying has begun.
const RECENT_WRITE_WINDOW: Duration = Duration::from_secs(60);
const MIGRATION_UNAVAILABLE_MESSAGE: &str =
    "unavailable: the store is migrating to another provider, and the old provider does not respond";
const INDETERMINATE_WRITE_MESSAGE: &str =
    "it may have been written: the store was migrating to another provider";

pub(crate) struct StoreProviderSwitch {
    state: Mutex<SwitchState>,
    access_mode_changed: Notify,
    runtime: Handle,
}

struct SwitchState {
    current_store: Arc<dyn Store>,
    /// Number of times the store has moved to another provider.
    provider_change_count: u64,
    /// Number of writes in progress.
    writes_in_flight: usize,
    last_write_at: Option<Instant>,
    migration_write_tracker: Option<MigrationWriteTracker>,
    longest_migration_pause: Duration,
}

/// The state of a running migration on this node: whether guests may access the store, and which written keys
/// must still be copied.
struct MigrationWriteTracker {
    migration_id: u64,
    access_mode: Gate,
    access_mode_since: Instant,
    dirty_keys: BTreeSet<String>,
    /// Keys of failed writes that may still be applied. They are copied again each time the migration pauses
    /// the store's operations.
    keys_with_unknown_write_outcome: BTreeSet<String>,
    /// Whether keys were taken from `dirty_keys` and have not been copied yet.
    is_copying_dirty_keys: bool,
    has_too_many_dirty_keys: bool,
    is_store_in_use: bool,
}

impl MigrationWriteTracker {
    fn add_dirty_keys(&mut self, keys: Vec<String>, is_indeterminate: bool) {
        self.has_too_many_dirty_keys |=
            self.dirty_keys.len() + self.keys_with_unknown_write_outcome.len() + keys.len() > DIRTY_KEYS_MAX;
        if !self.has_too_many_dirty_keys {
            self.keys_with_unknown_write_outcome.extend(keys.iter().filter(|_| is_indeterminate).cloned());
            self.dirty_keys.extend(keys);
        }
    }
}

impl SwitchState {
    fn access_mode(&self) -> Gate {
        self.migration_write_tracker.as_ref().map_or(Gate::Old, |tracker| tracker.access_mode)
    }

    /// Returns the write tracker if it belongs to the migration with the ID `migration`. The ID is checked
    /// because the task of a finished migration may still be running.
    fn write_tracker_for_migration(&mut self, migration: u64) -> Option<&mut MigrationWriteTracker> {
        self.migration_write_tracker.as_mut().filter(|tracker| tracker.migration_id == migration)
    }

    fn update_longest_pause(&mut self) {
        if let Some(tracker) =
            self.migration_write_tracker.as_ref().filter(|tracker| tracker.access_mode != Gate::Old)
        {
            self.longest_migration_pause =
                self.longest_migration_pause.max(tracker.access_mode_since.elapsed());
        }
    }
}

impl StoreProviderSwitch {
    /// Creates a switch that forwards operations to `store` and can later redirect them to another provider.
    /// Must be called within a tokio runtime.
    pub(super) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        let state = SwitchState {
            current_store: store,
            provider_change_count: 0,
            writes_in_flight: 0,
            last_write_at: None,
            migration_write_tracker: None,
            longest_migration_pause: Duration::ZERO,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            access_mode_changed: Notify::new(),
            runtime: Handle::current(),
        })
    }

    /// Returns a handle to the store for one guest call.
    pub fn open_handle(self: &Arc<Self>) -> Arc<dyn Store> {
        Arc::new(SwitchableStoreHandle {
            switch: Arc::clone(self),
            store_of_last_key_listing: Arc::default(),
        })
    }

    /// Returns the current provider's store, for health probes.
    pub fn current_store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.lock_state().current_store)
    }

    /// Starts tracking writes for a migration. Returns whether this node has already written to the store.
    pub(super) fn start_migration(&self, migration: u64) -> bool {
        let mut state = self.lock_state();
        state.longest_migration_pause = Duration::ZERO;
        state.migration_write_tracker = Some(MigrationWriteTracker {
            migration_id: migration,
            access_mode: Gate::Joining,
            access_mode_since: Instant::now(),
            dirty_keys: BTreeSet::new(),
            keys_with_unknown_write_outcome: BTreeSet::new(),
            is_copying_dirty_keys: false,
            has_too_many_dirty_keys: false,
            is_store_in_use: state.writes_in_flight > 0
                || state.last_write_at.is_some_and(|at| at.elapsed() < RECENT_WRITE_WINDOW),
        });
        state.last_write_at.is_some()
    }

    /// Pauses or resumes guests' operations on the store. Returns `true` if operations are paused and all
    /// written keys have been copied.
    pub(super) fn set_access_mode(&self, migration: u64, gate: Gate) -> bool {
        let mut state = self.lock_state();
        state.update_longest_pause();
        let is_idle = state.writes_in_flight == 0;
        let Some(tracker) = state.write_tracker_for_migration(migration) else { return false };
        if std::mem::replace(&mut tracker.access_mode, gate) != gate {
            tracker.access_mode_since = Instant::now();
            tracker.dirty_keys.extend(
                tracker.keys_with_unknown_write_outcome.iter().filter(|_| gate == Gate::Frozen).cloned(),
            );
            self.access_mode_changed.notify_waiters();
        }
        gate == Gate::Frozen
            && is_idle
            && tracker.dirty_keys.is_empty()
            && !tracker.is_copying_dirty_keys
            && !tracker.has_too_many_dirty_keys
    }

    /// Finishes a migration and resumes operations, switching to the provider `new` if given.
    pub(super) fn finish_migration(&self, migration: u64, new: Option<&Arc<dyn Store>>) {
        let mut state = self.lock_state();
        if state.write_tracker_for_migration(migration).is_some() {
            state.update_longest_pause();
            state.migration_write_tracker = None;
            if let Some(new) = new {
                (state.current_store, state.last_write_at) = (Arc::clone(new), None);
                state.provider_change_count += 1;
            }
            self.access_mode_changed.notify_waiters();
        }
    }

    /// Marks keys as dirty, so that they are copied again.
    pub(super) fn mark_dirty(&self, migration: u64, keys: Vec<String>) {
        if let Some(tracker) = self.lock_state().write_tracker_for_migration(migration) {
            tracker.add_dirty_keys(keys, false);
        }
    }

    /// Takes the dirty keys to copy next. Keys from the previous call must have been copied or marked dirty
    /// again.
    pub(super) fn take_dirty_keys(&self, migration: u64) -> Result<Vec<String>, String> {
        let mut state = self.lock_state();
        let Some(tracker) = state.write_tracker_for_migration(migration) else { return Ok(Vec::new()) };
        if tracker.has_too_many_dirty_keys {
            return Err(
                "the workload writes keys faster than the migration can copy them: try again when it is \
                 less busy"
                    .to_owned(),
            );
        }
        tracker.is_copying_dirty_keys = !tracker.dirty_keys.is_empty();
        Ok(std::mem::take(&mut tracker.dirty_keys).into_iter().collect())
    }

    pub(super) fn replace_store(&self, store: Arc<dyn Store>) {
        self.lock_state().current_store = store;
    }

    /// Returns whether guests have used the store during the current migration, or shortly before this node
    /// learned of it.
    pub(super) fn is_in_use(&self) -> bool {
        self.lock_state().migration_write_tracker.as_ref().is_some_and(|tracker| tracker.is_store_in_use)
    }

    pub(super) fn uses_store(&self, store: &Arc<dyn Store>) -> bool {
        Arc::ptr_eq(&self.lock_state().current_store, store)
    }

    /// Returns the longest time for which the most recent migration paused operations.
    pub(super) fn longest_migration_pause(&self) -> Duration {
        self.lock_state().longest_migration_pause
    }

    fn lock_state(&self) -> MutexGuard<'_, SwitchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `is_ready` returns `true`. Returns the current store and the number of provider changes so
    /// far, or `None` if the deadline passes first.
    async fn wait_for_store(
        self: &Arc<Self>,
        deadline: Instant,
        is_ready: fn(&mut SwitchState) -> bool,
    ) -> Option<(Arc<dyn Store>, u64)> {
        let try_get_store = move |switch: &Self| {
            let mut state = switch.lock_state();
            state.migration_write_tracker.iter_mut().for_each(|tracker| tracker.is_store_in_use = true);
            is_ready(&mut state).then(|| (Arc::clone(&state.current_store), state.provider_change_count))
        };
        if let Some(store) = try_get_store(self) {
            return Some(store);
        }
        let switch = Arc::clone(self);
        let wait = async move {
            loop {
                let changed = switch.access_mode_changed.notified();
                if let Some(store) = try_get_store(&switch) {
                    return Some(store);
                }
                timeout_at(deadline.into(), changed).await.ok()?;
            }
        };
        with_runtime_context(&self.runtime, wait).await
    }
}

/// Guard for a write in progress. Marks the keys as dirty when dropped, even if the guest has stopped
/// waiting.
struct InFlightWriteGuard {
    switch: Arc<StoreProviderSwitch>,
    written_keys: Vec<String>,
    is_outcome_unknown: bool,
}

impl Drop for InFlightWriteGuard {
    fn drop(&mut self) {
        let mut state = self.switch.lock_state();
        state.writes_in_flight -= 1;
        state.last_write_at = Some(Instant::now());
        if let Some(tracker) = &mut state.migration_write_tracker {
            tracker.add_dirty_keys(std::mem::take(&mut self.written_keys), self.is_outcome_unknown);
        }
    }
}

struct SwitchableStoreHandle {
    switch: Arc<StoreProviderSwitch>,
    /// The store on which the most recent key listing started. Cursors are not valid at another provider.
    store_of_last_key_listing: Arc<Mutex<Option<Arc<dyn Store>>>>,
}

impl SwitchableStoreHandle {
    fn read<T: 'static>(
        &self,
        timeout: Duration,
        read: impl FnOnce(Arc<dyn Store>, Duration) -> Later<T> + Send + 'static,
    ) -> Later<T> {
        let (switch, deadline) = (Arc::clone(&self.switch), Instant::now() + timeout);
        Box::pin(async move {
            let (store, _) = switch
                .wait_for_store(deadline, |state| state.access_mode() == Gate::Old)
                .await
                .ok_or(MIGRATION_UNAVAILABLE_MESSAGE)?;
            read(store, deadline - Instant::now()).await
        })
    }

    fn write<T: Send + 'static>(
        &self,
        keys: Vec<String>,
        timeout: Duration,
        write: impl FnOnce(&dyn Store, Duration) -> Later<T> + Send + 'static,
    ) -> Later<T> {
        let (switch, deadline) = (Arc::clone(&self.switch), Instant::now() + timeout);
        Box::pin(async move {
            if keys.iter().any(|key| key.starts_with(LEDGER_PREFIX)) {
                return Err(format!(
                    "keys that start with {LEDGER_PREFIX} are reserved for store migrations: use another \
                     key"
                ));
            }
            let admit = |state: &mut SwitchState| {
                let is_open = state.access_mode() == Gate::Old;
                state.writes_in_flight += usize::from(is_open);
                is_open
            };
            let (store, moves) =
                switch.wait_for_store(deadline, admit).await.ok_or(MIGRATION_UNAVAILABLE_MESSAGE)?;
            let mut guard = InFlightWriteGuard { switch, written_keys: keys, is_outcome_unknown: true };
            let outcome = write(&*store, deadline - Instant::now()).await?;
            guard.is_outcome_unknown = false;
            let now =
                guard.switch.wait_for_store(deadline, |state| state.access_mode() != Gate::Joining).await;
            now.filter(|(_, now)| *now == moves)
                .map(|_| outcome)
                .ok_or_else(|| INDETERMINATE_WRITE_MESSAGE.to_owned())
        })
    }
}

impl Store for SwitchableStoreHandle {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.read(timeout, |store, timeout| store.get(keys, timeout))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Later<()> {
        let keys = changes.iter().map(|(key, _)| key.clone()).collect();
        self.write(keys, timeout, |store, timeout| store.set(changes, timeout))
    }

    fn add(&self, key: String, delta: i64, timeout: Duration) -> Later<i64> {
        self.write(vec![key.clone()], timeout, move |store, timeout| store.add(key, delta, timeout))
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Later<bool> {
        self.write(vec![key.clone()], timeout, |store, timeout| store.swap(key, expected, value, timeout))
    }

    fn keys(&self, from: Option<u64>, timeout: Duration) -> Later<KeyPage> {
        let listing_store = Arc::clone(&self.store_of_last_key_listing);
        self.read(timeout, move |store, timeout| {
            let mut listing_store = listing_store.lock().unwrap_or_else(PoisonError::into_inner);
            listing_store.take_if(|_| from.is_none());
            listing_store
                .get_or_insert(store)
                .keys(from, timeout)
                .map(|page| page.map(remove_ledger_keys))
                .boxed()
        })
    }
}

pub(super) fn remove_ledger_keys((mut keys, next): KeyPage) -> KeyPage {
    keys.retain(|key| !key.starts_with(LEDGER_PREFIX));
    (keys, next)
}
