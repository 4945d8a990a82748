//! Runs this node's part of a store migration: polls and updates the ledger, and copies keys concurrently.

use super::copy::{BATCH_KEYS_MAX, OPERATION_TIMEOUT, copy_keys, key_pages, throttled};
use super::{Peers, StoreProviderSwitch};
use crate::connect::AbortOnDropTask;
use futures::TryStreamExt;
use futures::future::try_join_all;
use orbweave_core::migration::{Gate, Ledger, Local, Participant, Phase, Report};
use orbweave_model::Mono;
use orbweave_model::uses::{Migration, MigrationStage};
use orbweave_wasm::Store;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Interval at which a store migration's ledger (its shared progress state) is polled during normal
/// operation. `PAUSED_LEDGER_POLL_INTERVAL` applies while guests' operations are paused.
const LEDGER_POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAUSED_LEDGER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a failing test write to a provider is retried, because a new store's voters or login may take a
/// moment to become available.
const PROVIDER_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of key batches copied concurrently. Copying must be faster than the rate at which all guests add
/// keys.
const CONCURRENT_COPY_BATCHES: usize = 4;

/// The two stores that a migration uses at one provider: one for the workload's data, and one for the
/// migration's ledger (its shared progress state).
pub(super) struct ProviderStores {
    pub data_store: Arc<dyn Store>,
    pub ledger_store: Arc<dyn Store>,
}

pub(super) struct MigrationRun {
    pub migration: Migration,
    old_provider: ProviderStores,
    pub new_provider: ProviderStores,
    provider_switch: Arc<StoreProviderSwitch>,
    /// Whether this node first opened the store during the migration. If so, the store may have moved without
    /// this node taking part.
    was_opened_during_migration: bool,
    workload_name: String,
    peers: Arc<dyn Peers>,
    state: Mutex<MigrationRunState>,
}

#[derive(Default)]
struct MigrationRunState {
    local_status: Local,
    progress_report: Report,
    /// Whether this node copies all existing keys to the new provider. `None` until the node has joined the
    /// migration.
    is_responsible_for_full_copy: Option<bool>,
}

impl MigrationRun {
    /// Starts this node's part of a store migration. From then on, all writes to the store are tracked,
    /// unless the migration only tests the new provider. Must be called within a tokio runtime.
    pub fn start(
        migration: &Migration,
        (old, new): (ProviderStores, ProviderStores),
        (switch, is_late_joiner): (&Arc<StoreProviderSwitch>, bool),
        (workload, peers): (&str, &Arc<dyn Peers>),
    ) -> (Arc<Self>, AbortOnDropTask) {
        let is_check = migration.stage == MigrationStage::Check;
        let mut state = MigrationRunState::default();
        state.local_status.wrote_before = !is_check && switch.start_migration(migration.id);
        let run = Arc::new(Self {
            migration: migration.clone(),
            old_provider: old,
            new_provider: new,
            provider_switch: Arc::clone(switch),
            was_opened_during_migration: is_late_joiner,
            workload_name: workload.to_owned(),
            peers: Arc::clone(peers),
            state: Mutex::new(state),
        });
        let task = Arc::clone(&run);
        let task = tokio::spawn(async move {
            match if is_check { task.check_providers().await } else { task.join_and_run_migration().await } {
                Ok(()) => task.lock_state().progress_report.is_checked = true,
                Err(reason) => task.lock_state().progress_report.why = Some(reason),
            }
        });
        (run, AbortOnDropTask(task.abort_handle()))
    }

    pub fn record_failure(&self, reason: String) {
        self.lock_state().local_status.failure.get_or_insert(reason);
    }

    pub fn progress_report(&self) -> Report {
        let paused_ms = self.provider_switch.longest_migration_pause().as_millis() as u64;
        Report { id: self.migration.id, paused_ms, ..self.lock_state().progress_report.clone() }
    }

    /// Checks that the new provider accepts writes. If data is to be copied, also checks that the migration's
    /// ledger can be written to the old provider.
    async fn check_providers(&self) -> Result<(), String> {
        let key = format!("{}-check", Ledger::key(self.migration.id));
        let sides = [("new", &self.new_provider)]
            .into_iter()
            .chain(self.migration.copies.then_some(("old", &self.old_provider)));
        for (which, ProviderStores { ledger_store: ledgers, .. }) in sides {
            let started = Instant::now();
            let write = || async {
                ledgers.swap(key.clone(), None, vec![0], OPERATION_TIMEOUT).await?;
                ledgers.set(vec![(key.clone(), None)], OPERATION_TIMEOUT).await
            };
            while let Err(reason) = write().await {
                if started.elapsed() > PROVIDER_CHECK_TIMEOUT {
                    return Err(format!("cannot write to the {which} provider: {reason}"));
                }
                sleep(LEDGER_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn join_and_run_migration(&self) -> Result<(), String> {
        let me = self.peers.me().await?;
        let name = me.name.clone();
        // A node whose replicas have moved away may be unable to reach the providers, and does not need to
        // join.
        while !self.provider_switch.is_in_use()
            && !self.peers.writers(&self.workload_name).await?.nodes.contains_key(&me.node)
        {
            sleep(LEDGER_POLL_INTERVAL).await;
        }
        let mut follow = pin!(self.poll_ledger(Participant::new(me)));
        tokio::select! {
            () = &mut follow => return Ok(()),
            Err(why) = self.prepare_and_copy_keys() => self.record_failure(format!("{name}: {why}")),
        }
        follow.await;
        Ok(())
    }

    /// Polls and updates the migration's ledger (its shared progress state) until the migration ends.
    async fn poll_ledger(&self, mut participant: Participant) {
        let started = Instant::now();
        loop {
            match self.poll_ledger_once(&mut participant, started).await {
                Ok(None) => return,
                Ok(Some(pause)) => sleep(pause).await,
                Err(reason) => {
                    self.lock_state().progress_report.why = Some(reason);
                    sleep(LEDGER_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Reads the ledger once and acts on it. Returns the delay until the next read, or `None` if the
    /// migration has finished.
    async fn poll_ledger_once(
        &self,
        participant: &mut Participant,
        started: Instant,
    ) -> Result<Option<Duration>, String> {
        let (id, key) = (self.migration.id, Ledger::key(self.migration.id));
        let writers = self.peers.writers(&self.workload_name).await?;
        let bytes =
            self.old_provider.ledger_store.get(vec![key.clone()], OPERATION_TIMEOUT).await?.pop().flatten();
        let ledger =
            bytes.as_deref().map(Ledger::decode).transpose().map_err(|e| e.to_string())?.unwrap_or_default();
        let ledger = if bytes.is_none() { self.read_final_ledger().await?.unwrap_or(ledger) } else { ledger };
        let gate = participant.gate(&ledger);
        if ledger.phase.is_final() {
            self.provider_switch
                .finish_migration(id, (gate == Gate::New).then_some(&self.new_provider.data_store));
        }
        let is_drained = self.provider_switch.set_access_mode(id, gate);
        let proposal = {
            let MigrationRunState {
                local_status: local,
                progress_report: report,
                is_responsible_for_full_copy: is_copier,
            } = &mut *self.lock_state();
            (report.phase, report.progress, report.why) =
                (Some(ledger.phase), ledger.progress, ledger.why.clone());
            *is_copier = (gate != Gate::Joining).then(|| participant.is_copier(&ledger));
            (local.writers, local.is_drained) = (writers, is_drained);
            participant.propose(Mono(0) + started.elapsed(), &ledger, local)
        };
        Ok(match proposal {
            Some(next) => {
                self.old_provider.ledger_store.swap(key, bytes, next.encode(), OPERATION_TIMEOUT).await?;
                Some(Duration::ZERO)
            }
            None if gate == Gate::New => {
                self.new_provider
                    .ledger_store
                    .set(vec![(key, Some(ledger.encode()))], OPERATION_TIMEOUT)
                    .await?;
                None
            }
            None if ledger.phase.is_final() => None,
            None => Some(if gate == Gate::Old { LEDGER_POLL_INTERVAL } else { PAUSED_LEDGER_POLL_INTERVAL }),
        })
    }

    /// Reads the final ledger (progress state) of a completed migration from the new provider. The new
    /// provider holds a copy because the old provider may have been wiped.
    async fn read_final_ledger(&self) -> Result<Option<Ledger>, String> {
        let bytes = match self
            .new_provider
            .ledger_store
            .get(vec![Ledger::key(self.migration.id)], PROVIDER_CHECK_TIMEOUT)
            .await
        {
            Ok(mut values) => values.pop().flatten(),
            Err(reason)
                if self.was_opened_during_migration && self.lock_state().local_status.failure.is_none() =>
            {
                return Err(reason);
            }
            Err(_) => None,
        };
        Ok(bytes.and_then(|bytes| Ledger::decode(&bytes).ok()).filter(|ledger| ledger.phase == Phase::Moved))
    }

    /// Prepares the providers and copies keys until the future is dropped or an error occurs.
    async fn prepare_and_copy_keys(&self) -> Result<Infallible, String> {
        let is_copier = self.wait_for_state(|state| state.is_responsible_for_full_copy).await;
        self.check_providers().await?;
        if is_copier {
            self.prepare_new_provider().await?;
        }
        self.lock_state().local_status.is_prepared = true;
        self.wait_for_state(|state| state.progress_report.phase.filter(|phase| *phase != Phase::Gathering))
            .await;
        let all = async { if is_copier { self.copy_all_keys().await } else { Ok(()) } };
        tokio::try_join!(all, self.copy_dirty_keys()).map(|(_, never)| never)
    }

    /// Ensures that the new provider is empty, and writes a marker to it. The marker protects the copied
    /// data: if the old provider loses the migration's state, the migration cannot restart and empty the new
    /// provider.
    async fn prepare_new_provider(&self) -> Result<(), String> {
        let (key, ledgers) = (Ledger::key(self.migration.id), &self.new_provider.ledger_store);
        if ledgers.get(vec![key.clone()], OPERATION_TIMEOUT).await?.pop().flatten().is_some() {
            return Err(
                "the new provider was already used by this migration: either the old and the new provider \
                 are the same store, or the old provider lost its data"
                    .to_owned(),
            );
        }
        let mut pages = pin!(key_pages(&*self.new_provider.data_store));
        while let Some(keys) = pages.try_next().await? {
            for batch in keys.chunks(BATCH_KEYS_MAX) {
                if !self.migration.overwrites {
                    return Err(
                        "the new provider already contains keys; use --overwrite to delete them".to_owned()
                    );
                }
                let deletions = batch.iter().map(|key| (key.clone(), None)).collect();
                throttled(async { self.new_provider.data_store.set(deletions, OPERATION_TIMEOUT).await })
                    .await?;
                self.lock_state().local_status.progress.batches += 1;
            }
        }
        ledgers.set(vec![(key, Some(vec![0]))], OPERATION_TIMEOUT).await
    }

    async fn copy_all_keys(&self) -> Result<(), String> {
        let mut pages = pin!(key_pages(&*self.old_provider.data_store));
        while let Some(keys) = pages.try_next().await? {
            self.lock_state().local_status.progress.batches += 1;
            for step in keys.chunks(CONCURRENT_COPY_BATCHES * BATCH_KEYS_MAX) {
                let batches: Vec<_> = step.chunks(BATCH_KEYS_MAX).map(|keys| self.copy_batch(keys)).collect();
                throttled(try_join_all(batches)).await?;
            }
        }
        self.lock_state().local_status.has_copied_all = true;
        Ok(())
    }

    async fn copy_batch(&self, keys: &[String]) -> Result<(), String> {
        let copied = copy_keys(&*self.old_provider.data_store, &*self.new_provider.data_store, keys).await?;
        self.provider_switch.mark_dirty(self.migration.id, copied.keys_changed_during_copy);
        let progress = &mut self.lock_state().local_status.progress;
        progress.keys += copied.key_count;
        progress.bytes += copied.value_bytes;
        Ok(())
    }

    async fn copy_dirty_keys(&self) -> Result<Infallible, String> {
        loop {
            let keys = self.provider_switch.take_dirty_keys(self.migration.id)?;
            let copied =
                copy_keys(&*self.old_provider.data_store, &*self.new_provider.data_store, &keys).await?;
            self.provider_switch.mark_dirty(self.migration.id, copied.keys_changed_during_copy);
            sleep(PAUSED_LEDGER_POLL_INTERVAL).await;
        }
    }

    async fn wait_for_state<T>(&self, condition: impl Fn(&MigrationRunState) -> Option<T>) -> T {
        loop {
            if let Some(found) = condition(&self.lock_state()) {
                return found;
            }
            sleep(PAUSED_LEDGER_POLL_INTERVAL).await;
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, MigrationRunState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
