//! The task that writes. It outlives a disk that is full, read-only or broken for a while: it tries
//! until what waits is durable, and acknowledges nothing before.

use super::place::Place;
use super::waiting::Waiting;
use super::{Storage, StorageError};
use orbweave_core::io::{BatchId, Write};
use orbweave_model::Backoff;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Between two attempts, doubling.
const PAUSE: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(5) };
/// A disk that takes longer for one transaction counts as one that takes none.
const SLOW: Duration = Duration::from_secs(5);
/// How often the disk's room is looked at while nothing is written.
const LOOK: Duration = Duration::from_secs(5);
/// How often an idle writer checks whether a compaction is ready.
const COMPACTION_POLL: Duration = Duration::from_millis(50);
/// With more than this queued behind a running transaction, the node stops accepting new data.
const QUEUED_BYTES_MAX: u64 = 64 << 20;

/// Why nothing new can be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// In words.
    pub why: String,
    /// Attempts in a row that failed.
    pub attempts: u32,
}

/// How far the disk is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The last durable batch; all before it are durable too.
    pub durable: BatchId,
    /// Whether it takes nothing now.
    pub refusal: Option<Refusal>,
}

/// Hands batches over to the task that writes.
pub struct Writer {
    queue: Arc<Queue>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Queue {
    /// What came since the last attempt began, and whether no more will come.
    waiting: Mutex<(Waiting, bool)>,
    news: Notify,
    /// Notified when more than [`QUEUED_BYTES_MAX`] are waiting.
    overflow: Notify,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, (Waiting, bool)> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn overflowed(&self) {
        while self.lock().0.bytes() <= QUEUED_BYTES_MAX {
            self.overflow.notified().await;
        }
    }

    fn end(&self) {
        self.lock().1 = true;
        self.news.notify_one();
    }
}

impl Writer {
    /// Begins to write. The reports end when another store has the place of this one.
    pub fn spawn(storage: Storage, place: impl Place) -> (Self, watch::Receiver<Progress>) {
        let queue = Arc::new(Queue::default());
        let (told, reports) = watch::channel(Progress { durable: BatchId(0), refusal: None });
        let store = Store { storage: Some(storage), place, lacks: None };
        let task = tokio::spawn(write(store, Arc::clone(&queue), told));
        (Self { queue, task }, reports)
    }

    /// Hands the next batch over; never waits.
    pub fn write(&self, batch: BatchId, writes: Vec<Write>) {
        let mut queue = self.queue.lock();
        queue.0.add(batch, writes);
        if queue.0.bytes() > QUEUED_BYTES_MAX {
            self.queue.overflow.notify_one();
        }
        drop(queue);
        self.queue.news.notify_one();
    }

    /// Waits until all that was handed over is durable, or the disk refuses it once more.
    pub async fn finish(mut self) {
        self.queue.end();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.queue.end();
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Disk(#[from] StorageError),
    #[error("its file was deleted or replaced meanwhile")]
    Replaced,
}

/// The store, and its place.
struct Store<P> {
    /// None after a write failed: redb takes no more then, and the next attempt opens it anew.
    storage: Option<Storage>,
    place: P,
    /// Why nothing new should be taken though writes pass.
    lacks: Option<String>,
}

impl<P: Place> Store<P> {
    /// Empties `waiting` once it is durable, and returns its last batch.
    fn commit(&mut self, waiting: &mut Waiting) -> Result<Option<BatchId>, Failure> {
        let durable = waiting.last();
        if durable.is_some() {
            let storage = match self.storage.take() {
                Some(storage) => storage,
                None => self.place.open()?.ok_or(Failure::Replaced)?,
            };
            storage.commit(waiting.writes())?;
            self.storage = Some(storage);
        }
        let committed = std::mem::take(waiting);
        self.storage = self.storage.take().and_then(|storage| self.place.compact(storage, committed));
        self.lacks = self.place.lacks(self.lacks.is_some());
        Ok(durable)
    }
}

async fn write<P: Place>(mut store: Store<P>, queue: Arc<Queue>, told: watch::Sender<Progress>) {
    let mut waiting = Waiting::default();
    let (mut attempts, mut pause) = (0, PAUSE.first);
    loop {
        if waiting.last().is_none() {
            let idle = if store.place.is_compacting() { COMPACTION_POLL } else { LOOK };
            let _ = timeout(idle, queue.news.notified()).await;
        }
        let ends = {
            let mut queue = queue.lock();
            waiting.append(std::mem::take(&mut queue.0));
            queue.1
        };
        let mut work = tokio::task::spawn_blocking(move || {
            let result = store.commit(&mut waiting);
            (store, waiting, result)
        });
        let refuse = |why: String, attempts| {
            told.send_modify(|progress| progress.refusal = Some(Refusal { why, attempts }));
        };
        let worked = tokio::select! {
            biased;
            worked = &mut work => worked,
            () = sleep(SLOW) => {
                refuse(format!("it has not answered for {} s", SLOW.as_secs()), attempts);
                work.await
            }
            () = queue.overflowed() => {
                refuse(format!("more than {} MiB of writes are queued for it", QUEUED_BYTES_MAX >> 20), attempts);
                work.await
            }
        };
        let Ok(worked) = worked else { return };
        let result;
        (store, waiting, result) = worked;
        match result {
            Ok(durable) => {
                let refusal = store.lacks.clone().map(|why| Refusal { why, attempts: 0 });
                told.send_if_modified(|progress| {
                    let next = Progress { durable: durable.unwrap_or(progress.durable), refusal };
                    let is_news = *progress != next;
                    *progress = next;
                    is_news
                });
                (attempts, pause) = (0, PAUSE.first);
                if ends {
                    return;
                }
            }
            Err(error @ Failure::Replaced) => {
                return tracing::error!(%error, "the store cannot be written any more: the node stops");
            }
            Err(error) => {
                attempts += 1;
                refuse(error.to_string(), attempts);
                if ends {
                    return tracing::error!(%error, "what was not acknowledged is not written");
                }
                sleep(pause).await;
                pause = PAUSE.next(pause);
            }
        }
    }
}

#[cfg(test)]
mod tests;
