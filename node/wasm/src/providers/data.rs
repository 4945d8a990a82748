//! Exposes the slot store, the private data of a replica of exclusive work, as the workload's default
//! [key-value store](crate::host::keyvalue). The node supplies the storage ([`Data`]).

use super::Later;
use super::keyvalue::{KeyPage, Store};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

/// Storage for the private data of one replica of exclusive work.
pub trait Data: Send + Sync {
    /// Returns the values of `keys`.
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>>;
    /// Sets or deletes keys atomically.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()>;
    /// Adds `delta` to the number stored at `key`, and returns the new value.
    fn add(&self, key: String, delta: u64) -> Later<u64>;
    /// Returns all keys.
    fn keys(&self) -> Later<Vec<String>>;
}

/// Adapts [`Data`] to the `Store` trait. There are no other writers, so compare-and-swap needs only a local
/// lock.
pub(crate) struct SlotStoreAdapter {
    slot_store: Arc<dyn Data>,
    /// A lock that makes compare-and-swap atomic. Held exclusively for a compare-and-swap, and shared for all
    /// other writes.
    compare_and_swap_lock: Arc<RwLock<()>>,
}

impl SlotStoreAdapter {
    pub(crate) fn new(data: &Arc<dyn Data>, swap_lock: &Arc<RwLock<()>>) -> Self {
        Self { slot_store: Arc::clone(data), compare_and_swap_lock: Arc::clone(swap_lock) }
    }
}

/// The timeout arguments are ignored: requests to the voters have their own timeout, and the call ends at its
/// deadline.
impl Store for SlotStoreAdapter {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.slot_store.get(keys)
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        let (data, swap_lock) = (Arc::clone(&self.slot_store), Arc::clone(&self.compare_and_swap_lock));
        async move {
            let _shared_guard = swap_lock.read().await;
            data.set(changes).await
        }
        .boxed()
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        let (data, swap_lock) = (Arc::clone(&self.slot_store), Arc::clone(&self.compare_and_swap_lock));
        async move {
            let delta = u64::try_from(delta).map_err(
                |_| "negative increments are not supported for exclusive work; use compare-and-swap",
            )?;
            let _shared_guard = swap_lock.read().await;
            let sum = data.add(key, delta).await?;
            i64::try_from(sum)
                .map_err(|_| format!("the result {sum} does not fit in a signed 64-bit integer"))
        }
        .boxed()
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        let (data, swap_lock) = (Arc::clone(&self.slot_store), Arc::clone(&self.compare_and_swap_lock));
        async move {
            let _exclusive_guard = swap_lock.write().await;
            if data.get(vec![key.clone()]).await?.pop().flatten() != expected {
                return Ok(false);
            }
            data.set(vec![(key, Some(value))]).await?;
            Ok(true)
        }
        .boxed()
    }

    fn keys(&self, _: Option<u64>, _: Duration) -> Later<KeyPage> {
        // All keys fit in one page.
        let keys = self.slot_store.keys();
        async move { Ok((keys.await?, None)) }.boxed()
    }
}
