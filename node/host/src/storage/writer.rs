//! The background task that writes to the store. If the disk is temporarily full, read-only or failing, the
//! task retries until the pending writes are durable, and acknowledges them only then.

use super::location::{CommitError, DatabaseLocation};
use super::pending::PendingWrites;
use super::{Storage, ValueReader};
use orbweave_core::StoredValue;
use orbweave_core::io::{BatchId, Write};
use orbweave_model::Backoff;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Initial and maximum delay between write attempts. The delay doubles after each failure.
const WRITE_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(5) };
/// Time after which a commit counts as stalled. The writer then reports that the disk is not accepting
/// writes.
const SLOW_COMMIT_THRESHOLD: Duration = Duration::from_secs(5);
/// Interval at which an idle writer checks the free disk space.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often an idle writer checks whether a compaction is ready.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum size of the writes that may queue while a transaction or a compaction runs. Above this size, the node
/// stops accepting new data, or abandons the compaction.
pub(super) static QUEUED_BYTES_MAX: LazyLock<u64> =
    LazyLock::new(|| (orbweave_platform::memory_bytes() / 16).clamp(16 << 20, 64 << 20));

/// The reason why the disk is not accepting new writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Human-readable description of the problem.
    pub why: String,
    /// Number of consecutive failed write attempts.
    pub attempts: u32,
}

/// The writer's progress and the state of the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The last durable batch. All earlier batches are durable too.
    pub durable: BatchId,
    /// The reason why the disk is not accepting new writes, or `None` while it accepts them.
    pub refusal: Option<Refusal>,
}

/// A handle that queues batches for the writer task.
pub struct Writer {
    queue: Arc<WriteQueue>,
    task: JoinHandle<()>,
    reader: ValueReader,
}

#[derive(Default)]
struct WriteQueue {
    /// The writes queued since the last attempt started, and whether the queue is closed.
    pending: Mutex<(PendingWrites, bool)>,
    change_signal: Notify,
    /// Notified when the queued writes exceed [`QUEUED_BYTES_MAX`].
    overflow_signal: Notify,
    full_state: Mutex<FullState>,
    /// The values that the replacement of a damaged file has lost.
    lost_values: Mutex<Vec<StoredValue>>,
}

/// The exchange in which the writer obtains the node's whole state, to replace a damaged file.
#[derive(Default, PartialEq, Eq)]
enum FullState {
    #[default]
    NotNeeded,
    Wanted,
    Requested,
    /// The batch with the state, and the values that must be taken from the damaged file.
    InBatch(BatchId, Arc<[StoredValue]>),
}

impl WriteQueue {
    fn lock(&self) -> MutexGuard<'_, (PendingWrites, bool)> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn full_state(&self) -> MutexGuard<'_, FullState> {
        self.full_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_for_overflow(&self) {
        while self.lock().0.size_bytes() <= *QUEUED_BYTES_MAX {
            self.overflow_signal.notified().await;
        }
    }

    fn close(&self) {
        self.lock().1 = true;
        self.change_signal.notify_one();
    }
}

impl Writer {
    /// Spawns the writer task. The progress channel closes if the store's file is deleted or replaced.
    pub fn spawn(storage: Storage, location: impl DatabaseLocation) -> (Self, watch::Receiver<Progress>) {
        let queue = Arc::new(WriteQueue::default());
        let (progress_tx, progress_rx) = watch::channel(Progress { durable: BatchId(0), refusal: None });
        let reader = ValueReader::default();
        reader.use_storage(Some(&storage));
        let store = ReopenableDatabase {
            reader: reader.clone(),
            lost_values: Vec::new(),
            storage: Some(storage),
            location,
            low_space_reason: None,
            last_write_at: None,
        };
        let task = tokio::spawn(run_writer(store, Arc::clone(&queue), progress_tx));
        (Self { queue, task, reader }, progress_rx)
    }

    /// Queues the next batch without blocking.
    pub fn write(&self, batch: BatchId, writes: Vec<Write>) {
        let mut queue = self.queue.lock();
        queue.0.add_batch(batch, writes);
        if queue.0.size_bytes() > *QUEUED_BYTES_MAX {
            self.queue.overflow_signal.notify_one();
        }
        drop(queue);
        self.queue.change_signal.notify_one();
    }

    /// Returns whether the file is damaged, once. No batch then becomes durable until the node's whole state has
    /// been written, in the batch that [`Writer::expect_full_state_in`] names.
    pub fn take_full_state_request(&self) -> bool {
        let mut state = self.queue.full_state();
        (*state == FullState::Wanted).then(|| *state = FullState::Requested).is_some()
    }

    pub fn expect_full_state_in(&self, batch: BatchId, kept_values: Vec<StoredValue>) {
        *self.queue.full_state() = FullState::InBatch(batch, kept_values.into());
    }

    pub(crate) fn take_lost_values(&self) -> Vec<StoredValue> {
        std::mem::take(&mut self.queue.lost_values.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn value_reader(&self) -> ValueReader {
        self.reader.clone()
    }

    /// Closes the queue, and waits until all queued batches are durable or one more write attempt has failed.
    pub async fn finish(mut self) {
        self.queue.close();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The node's database, together with the location from which it can be reopened.
struct ReopenableDatabase<P> {
    /// The open store, or `None` if it could not be opened again after a failed write. That is necessary, because
    /// redb rejects all writes after a failure.
    storage: Option<Storage>,
    location: P,
    reader: ValueReader,
    lost_values: Vec<StoredValue>,
    /// The reason to reject new data although writes still succeed, such as low disk space.
    low_space_reason: Option<String>,
    /// The time of the last commit, unless an empty one has followed it.
    last_write_at: Option<Instant>,
}

impl<P: DatabaseLocation> ReopenableDatabase<P> {
    /// Commits the pending writes, clears them on success, and returns the ID of their last batch. With
    /// `kept_values`, they are the node's whole state.
    fn commit(
        &mut self,
        pending: &mut PendingWrites,
        kept_values: Option<&[StoredValue]>,
    ) -> Result<Option<BatchId>, CommitError> {
        let durable = pending.last_batch();
        if self.location.is_damaged(self.storage.as_ref()) {
            self.storage = None;
            let (storage, lost) =
                self.location.rebuild(pending, kept_values.ok_or(CommitError::FileDamaged)?)?;
            (self.storage, self.lost_values) = (Some(storage), lost);
        } else if durable.is_some() || self.storage.is_none() {
            let storage = match self.storage.take() {
                Some(storage) => storage,
                None => self.location.reopen()?.ok_or(CommitError::FileReplaced)?,
            };
            // A reopened file has new checksums, which the location must know before they can reveal damage.
            self.location.is_damaged(Some(&storage));
            self.reader.use_storage(Some(&storage));
            if let Err(error) = storage.commit(pending.writes()) {
                // Values are read from the database, also while it takes no writes.
                drop(storage);
                self.storage = self.location.reopen().ok().flatten();
                self.reader.use_storage(self.storage.as_ref());
                return Err(error.into());
            }
            self.storage = Some(storage);
        } else if self.last_write_at.take_if(|at| at.elapsed() >= FREE_SPACE_CHECK_INTERVAL).is_some() {
            // After a crash, damage to the last commit looks like an interrupted write, and redb drops that commit.
            self.storage.take_if(|storage| storage.commit([]).is_err());
        }
        self.last_write_at = durable.map(|_| Instant::now()).or(self.last_write_at);
        let committed = std::mem::take(pending);
        self.storage = self.storage.take().and_then(|storage| self.location.compact(storage, committed));
        self.reader.use_storage(self.storage.as_ref());
        self.low_space_reason = self.location.low_space_reason(self.low_space_reason.is_some());
        Ok(durable)
    }
}

async fn run_writer<P: DatabaseLocation>(
    mut store: ReopenableDatabase<P>,
    queue: Arc<WriteQueue>,
    progress_tx: watch::Sender<Progress>,
) {
    let mut pending = PendingWrites::default();
    let (mut attempts, mut retry_delay) = (0, WRITE_RETRY_BACKOFF.initial_delay);
    loop {
        if pending.last_batch().is_none() {
            let idle = if store.location.is_compacting() {
                COMPACTION_POLL_INTERVAL
            } else {
                FREE_SPACE_CHECK_INTERVAL
            };
            let _ = timeout(idle, queue.change_signal.notified()).await;
        }
        let is_closed = {
            let mut queue = queue.lock();
            pending.append(std::mem::take(&mut queue.0));
            queue.1
        };
        let kept_values = match &*queue.full_state() {
            FullState::InBatch(batch, kept) if pending.last_batch() >= Some(*batch) => Some(Arc::clone(kept)),
            _ => None,
        };
        let has_full_state = kept_values.is_some();
        let mut commit_task = tokio::task::spawn_blocking(move || {
            let result = store.commit(&mut pending, kept_values.as_deref());
            (store, pending, result)
        });
        let report_refusal = |reason: String, attempts| {
            progress_tx.send_modify(|progress| progress.refusal = Some(Refusal { why: reason, attempts }));
        };
        let joined = tokio::select! {
            biased;
            joined = &mut commit_task => joined,
            () = sleep(SLOW_COMMIT_THRESHOLD) => {
                report_refusal(format!("the disk has not responded for {} s", SLOW_COMMIT_THRESHOLD.as_secs()), attempts);
                commit_task.await
            }
            () = queue.wait_for_overflow() => {
                report_refusal(format!("more than {} MiB of writes are queued for the disk", *QUEUED_BYTES_MAX >> 20), attempts);
                commit_task.await
            }
        };
        let Ok(joined) = joined else { return };
        let result;
        (store, pending, result) = joined;
        match result {
            Ok(durable) => {
                if has_full_state {
                    *queue.full_state() = FullState::NotNeeded;
                    queue
                        .lost_values
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .append(&mut store.lost_values);
                }
                let refusal =
                    store.low_space_reason.clone().map(|reason| Refusal { why: reason, attempts: 0 });
                progress_tx.send_if_modified(|progress| {
                    let next = Progress { durable: durable.unwrap_or(progress.durable), refusal };
                    let changed = *progress != next;
                    *progress = next;
                    changed
                });
                (attempts, retry_delay) = (0, WRITE_RETRY_BACKOFF.initial_delay);
                if is_closed {
                    return;
                }
            }
            Err(error @ CommitError::FileReplaced) => {
                return tracing::error!(%error, "cannot write to the store any more: stopping the node");
            }
            Err(CommitError::FileDamaged) if !is_closed && !has_full_state => {
                if *queue.full_state() == FullState::NotNeeded {
                    *queue.full_state() = FullState::Wanted;
                    progress_tx.send_modify(|_| {});
                }
                if pending.last_batch().is_some() {
                    queue.change_signal.notified().await;
                }
            }
            Err(error) => {
                attempts += 1;
                report_refusal(error.to_string(), attempts);
                if is_closed {
                    return tracing::error!(%error, "discarding unacknowledged writes at shutdown");
                }
                sleep(retry_delay).await;
                retry_delay = WRITE_RETRY_BACKOFF.next_delay(retry_delay);
            }
        }
    }
}

#[cfg(test)]
mod tests;
