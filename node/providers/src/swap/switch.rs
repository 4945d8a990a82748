//! Stands between guests and the provider of a store. During a migration it notes the keys that they write, and holds
//! their operations back while it is open which provider holds.

use crate::entered::entered;
use futures::FutureExt;
use orbweave_core::migration::{Gate, LEDGER_PREFIX};
use orbweave_wasm::{KeyPage, Later, Store};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout_at;

/// Keys that wait to be copied.
const NOTED_MAX: usize = 100_000;
/// A node may hear of a migration so late, and have written after the copy began.
const RECENT: Duration = Duration::from_secs(60);
const UNAVAILABLE: &str = "unavailable: the store is changing its provider, and the old one does not answer";
const UNKNOWN: &str = "it may have been written: the store was changing its provider";

pub(crate) struct Switch {
    state: Mutex<State>,
    gate_changed: Notify,
    runtime: Handle,
}

struct State {
    store: Arc<dyn Store>,
    /// How often its data has moved.
    moves: u64,
    /// Writes under way.
    writes: usize,
    last_write: Option<Instant>,
    notes: Option<Notes>,
    paused_max: Duration,
}

/// What is kept while a migration runs.
struct Notes {
    migration: u64,
    gate: Gate,
    gate_since: Instant,
    written: BTreeSet<String>,
    /// Of writes that failed, and may still arrive: they are copied once more in each freeze.
    doubtful: BTreeSet<String>,
    /// Whether keys were taken out, and are not copied yet.
    is_copying: bool,
    has_overflowed: bool,
    is_in_use: bool,
}

impl Notes {
    fn add(&mut self, keys: Vec<String>, is_doubtful: bool) {
        self.has_overflowed |= self.written.len() + self.doubtful.len() + keys.len() > NOTED_MAX;
        if !self.has_overflowed {
            self.doubtful.extend(keys.iter().filter(|_| is_doubtful).cloned());
            self.written.extend(keys);
        }
    }
}

impl State {
    fn gate(&self) -> Gate {
        self.notes.as_ref().map_or(Gate::Old, |notes| notes.gate)
    }

    /// The task of a migration that has ended may still be running.
    fn notes(&mut self, migration: u64) -> Option<&mut Notes> {
        self.notes.as_mut().filter(|notes| notes.migration == migration)
    }

    fn measure_pause(&mut self) {
        if let Some(notes) = self.notes.as_ref().filter(|notes| notes.gate != Gate::Old) {
            self.paused_max = self.paused_max.max(notes.gate_since.elapsed());
        }
    }
}

impl Switch {
    /// Within a tokio runtime.
    pub(super) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        let state =
            State { store, moves: 0, writes: 0, last_write: None, notes: None, paused_max: Duration::ZERO };
        Arc::new(Self { state: Mutex::new(state), gate_changed: Notify::new(), runtime: Handle::current() })
    }

    /// The store, for one call of a guest.
    pub fn open(self: &Arc<Self>) -> Arc<dyn Store> {
        Arc::new(Opened { switch: Arc::clone(self), listed: Arc::default() })
    }

    /// The current provider, for a probe.
    pub fn current(&self) -> Arc<dyn Store> {
        Arc::clone(&self.state().store)
    }

    /// Begins to take notes. Whether anything was written before.
    pub(super) fn begin(&self, migration: u64) -> bool {
        let mut state = self.state();
        state.paused_max = Duration::ZERO;
        state.notes = Some(Notes {
            migration,
            gate: Gate::Joining,
            gate_since: Instant::now(),
            written: BTreeSet::new(),
            doubtful: BTreeSet::new(),
            is_copying: false,
            has_overflowed: false,
            is_in_use: state.writes > 0 || state.last_write.is_some_and(|at| at.elapsed() < RECENT),
        });
        state.last_write.is_some()
    }

    /// Sets the gate. Whether it is frozen, and all that was written is copied.
    pub(super) fn set_gate(&self, migration: u64, gate: Gate) -> bool {
        let mut state = self.state();
        state.measure_pause();
        let is_idle = state.writes == 0;
        let Some(notes) = state.notes(migration) else { return false };
        if std::mem::replace(&mut notes.gate, gate) != gate {
            notes.gate_since = Instant::now();
            notes.written.extend(notes.doubtful.iter().filter(|_| gate == Gate::Frozen).cloned());
            self.gate_changed.notify_waiters();
        }
        gate == Gate::Frozen
            && is_idle
            && notes.written.is_empty()
            && !notes.is_copying
            && !notes.has_overflowed
    }

    /// Operations go on, at the new provider if there is one.
    pub(super) fn end(&self, migration: u64, new: Option<&Arc<dyn Store>>) {
        let mut state = self.state();
        if state.notes(migration).is_some() {
            state.measure_pause();
            state.notes = None;
            if let Some(new) = new {
                (state.store, state.last_write) = (Arc::clone(new), None);
                state.moves += 1;
            }
            self.gate_changed.notify_waiters();
        }
    }

    /// These keys are to be copied again.
    pub(super) fn note(&self, migration: u64, keys: Vec<String>) {
        if let Some(notes) = self.state().notes(migration) {
            notes.add(keys, false);
        }
    }

    /// The keys to copy next. Those that were taken before are copied, or noted again.
    pub(super) fn take_noted(&self, migration: u64) -> Result<Vec<String>, String> {
        let mut state = self.state();
        let Some(notes) = state.notes(migration) else { return Ok(Vec::new()) };
        if notes.has_overflowed {
            return Err("keys are written faster than they are copied".to_owned());
        }
        notes.is_copying = !notes.written.is_empty();
        Ok(std::mem::take(&mut notes.written).into_iter().collect())
    }

    pub(super) fn reconnect(&self, store: Arc<dyn Store>) {
        self.state().store = store;
    }

    /// Whether guests have used the store since shortly before this node heard of its migration.
    pub(super) fn is_in_use(&self) -> bool {
        self.state().notes.as_ref().is_some_and(|notes| notes.is_in_use)
    }

    pub(super) fn is_at(&self, store: &Arc<dyn Store>) -> bool {
        Arc::ptr_eq(&self.state().store, store)
    }

    /// The longest time for which the last migration held operations back.
    pub(super) fn paused_max(&self) -> Duration {
        self.state().paused_max
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The provider and the moves so far, once `passes` says so; none after the deadline.
    async fn store_when(
        self: &Arc<Self>,
        deadline: Instant,
        passes: fn(&mut State) -> bool,
    ) -> Option<(Arc<dyn Store>, u64)> {
        let look = move |switch: &Self| {
            let mut state = switch.state();
            state.notes.iter_mut().for_each(|notes| notes.is_in_use = true);
            passes(&mut state).then(|| (Arc::clone(&state.store), state.moves))
        };
        if let Some(store) = look(self) {
            return Some(store);
        }
        let switch = Arc::clone(self);
        let wait = async move {
            loop {
                let changed = switch.gate_changed.notified();
                if let Some(store) = look(&switch) {
                    return Some(store);
                }
                timeout_at(deadline.into(), changed).await.ok()?;
            }
        };
        entered(&self.runtime, wait).await
    }
}

/// A write under way. Its keys are noted when it ends, also where its guest no longer waits for it.
struct Write {
    switch: Arc<Switch>,
    keys: Vec<String>,
    is_doubtful: bool,
}

impl Drop for Write {
    fn drop(&mut self) {
        let mut state = self.switch.state();
        state.writes -= 1;
        state.last_write = Some(Instant::now());
        if let Some(notes) = &mut state.notes {
            notes.add(std::mem::take(&mut self.keys), self.is_doubtful);
        }
    }
}

struct Opened {
    switch: Arc<Switch>,
    /// Where its last list of keys began: cursors mean nothing to another provider.
    listed: Arc<Mutex<Option<Arc<dyn Store>>>>,
}

impl Opened {
    fn read<T: 'static>(
        &self,
        within: Duration,
        read: impl FnOnce(Arc<dyn Store>, Duration) -> Later<T> + Send + 'static,
    ) -> Later<T> {
        let (switch, deadline) = (Arc::clone(&self.switch), Instant::now() + within);
        Box::pin(async move {
            let (store, _) =
                switch.store_when(deadline, |state| state.gate() == Gate::Old).await.ok_or(UNAVAILABLE)?;
            read(store, deadline - Instant::now()).await
        })
    }

    fn write<T: Send + 'static>(
        &self,
        keys: Vec<String>,
        within: Duration,
        write: impl FnOnce(&dyn Store, Duration) -> Later<T> + Send + 'static,
    ) -> Later<T> {
        let (switch, deadline) = (Arc::clone(&self.switch), Instant::now() + within);
        Box::pin(async move {
            if keys.iter().any(|key| key.starts_with(LEDGER_PREFIX)) {
                return Err(format!("keys that begin with {LEDGER_PREFIX} are reserved"));
            }
            let admit = |state: &mut State| {
                let is_open = state.gate() == Gate::Old;
                state.writes += usize::from(is_open);
                is_open
            };
            let (store, moves) = switch.store_when(deadline, admit).await.ok_or(UNAVAILABLE)?;
            let mut under_way = Write { switch, keys, is_doubtful: true };
            let outcome = write(&*store, deadline - Instant::now()).await?;
            under_way.is_doubtful = false;
            let now = under_way.switch.store_when(deadline, |state| state.gate() != Gate::Joining).await;
            now.filter(|(_, now)| *now == moves).map(|_| outcome).ok_or_else(|| UNKNOWN.to_owned())
        })
    }
}

impl Store for Opened {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.read(within, |store, within| store.get(keys, within))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        let keys = changes.iter().map(|(key, _)| key.clone()).collect();
        self.write(keys, within, |store, within| store.set(changes, within))
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.write(vec![key.clone()], within, move |store, within| store.add(key, delta, within))
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.write(vec![key.clone()], within, |store, within| store.swap(key, was, value, within))
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        let listed = Arc::clone(&self.listed);
        self.read(within, move |store, within| {
            let mut listed = listed.lock().unwrap_or_else(PoisonError::into_inner);
            listed.take_if(|_| from.is_none());
            listed.get_or_insert(store).keys(from, within).map(|page| page.map(without_ledgers)).boxed()
        })
    }
}

pub(super) fn without_ledgers((mut keys, next): KeyPage) -> KeyPage {
    keys.retain(|key| !key.starts_with(LEDGER_PREFIX));
    (keys, next)
}
