//! Splits large operations into batches that suit the link to the store, so that a timeout means a lack of progress.

use crate::protocol::StoreError;
use crate::store::{Reply, Store};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

const BATCH_KEYS_MAX: usize = 256;

/// A store whose timeouts apply to each batch of a read or a write.
#[derive(Clone)]
pub(crate) struct PacedStore {
    store: Arc<dyn Store>,
    batch_keys: Arc<AtomicUsize>,
}

impl PacedStore {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, batch_keys: Arc::new(AtomicUsize::new(1)) }
    }

    /// Performs the batches of `count` keys in order, and returns their results. A batch of several keys that fails
    /// is repeated in smaller ones.
    async fn in_batches<T>(
        &self,
        count: usize,
        timeout: Duration,
        perform: impl Fn(Range<usize>) -> Reply<T>,
    ) -> Result<Vec<T>, StoreError> {
        let (mut results, mut start, mut keys) = (Vec::new(), 0, self.batch_keys.load(Relaxed));
        while start < count {
            let (batch, started) = (start..count.min(start + keys), Instant::now());
            keys = match perform(batch.clone()).await {
                Ok(result) => {
                    results.push(result);
                    start = batch.end;
                    next_batch_keys(keys, start < count, started.elapsed(), timeout)
                }
                Err(error) if batch.len() == 1 || matches!(error, StoreError::Full(_)) => return Err(error),
                Err(_) => 1,
            };
            if count > 1 {
                self.batch_keys.store(keys, Relaxed);
            }
        }
        Ok(results)
    }
}

/// Keeps the duration of a batch between an eighth and a half of its timeout.
fn next_batch_keys(keys: usize, has_more: bool, elapsed: Duration, timeout: Duration) -> usize {
    match elapsed {
        _ if elapsed > timeout / 2 => keys.div_ceil(2),
        _ if elapsed < timeout / 8 && has_more => (2 * keys).min(BATCH_KEYS_MAX),
        _ => keys,
    }
}

impl Store for PacedStore {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        let paced = self.clone();
        Box::pin(async move {
            let get = |batch: Range<usize>| paced.store.get(keys[batch].to_vec(), timeout);
            Ok(paced.in_batches(keys.len(), timeout, get).await?.into_iter().flatten().collect())
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Reply<()> {
        // Deletions are quick on any link, and say nothing about its speed.
        if changes.len() == 1 || changes.iter().all(|(_, value)| value.is_none()) {
            return self.store.set(changes, timeout);
        }
        let paced = self.clone();
        Box::pin(async move {
            let set = |batch: Range<usize>| paced.store.set(changes[batch].to_vec(), timeout);
            paced.in_batches(changes.len(), timeout, set).await.map(drop).map_err(|error| match error {
                // Earlier batches may have taken effect.
                StoreError::NotApplied(reason) => StoreError::Indeterminate(reason),
                other => other,
            })
        })
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Reply<bool> {
        self.store.swap(key, expected, value, timeout)
    }

    fn list(&self, after: Option<String>, timeout: Duration) -> Reply<(Vec<String>, Option<String>)> {
        self.store.list(after, timeout)
    }
}
