//! The data that exclusive work has of its own, as one of its [stores](crate::host::keyvalue): the one without a
//! name. Who keeps it is the driver's business ([`Data`]).

use super::Later;
use super::keyvalue::{KeyPage, Store};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

/// Keeps the data of one service.
pub trait Data: Send + Sync {
    /// The values of some keys.
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>>;
    /// Sets some keys, or deletes them, all or none.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()>;
    /// Adds to a number; the new one.
    fn add(&self, key: String, delta: u64) -> Later<u64>;
    /// All keys.
    fn keys(&self) -> Later<Vec<String>>;
}

/// Data that nobody else changes, so that comparing and swapping needs a lock of this instance alone.
pub(crate) struct Exclusive {
    data: Arc<dyn Data>,
    /// Held alone for a swap, and together for all other changes.
    swaps: Arc<RwLock<()>>,
}

impl Exclusive {
    pub(crate) fn new(data: &Arc<dyn Data>, swaps: &Arc<RwLock<()>>) -> Self {
        Self { data: Arc::clone(data), swaps: Arc::clone(swaps) }
    }
}

/// The voters have a time of their own, and the call ends at its deadline.
impl Store for Exclusive {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.data.get(keys)
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        let (data, swaps) = (Arc::clone(&self.data), Arc::clone(&self.swaps));
        async move {
            let _together = swaps.read().await;
            data.set(changes).await
        }
        .boxed()
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        let (data, swaps) = (Arc::clone(&self.data), Arc::clone(&self.swaps));
        async move {
            let delta =
                u64::try_from(delta).map_err(|_| "numbers of exclusive work only grow: use a swap")?;
            let _together = swaps.read().await;
            let sum = data.add(key, delta).await?;
            i64::try_from(sum).map_err(|_| format!("the number is {sum}, which this interface cannot say"))
        }
        .boxed()
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        let (data, swaps) = (Arc::clone(&self.data), Arc::clone(&self.swaps));
        async move {
            let _alone = swaps.write().await;
            if data.get(vec![key.clone()]).await?.pop().flatten() != was {
                return Ok(false);
            }
            data.set(vec![(key, Some(value))]).await?;
            Ok(true)
        }
        .boxed()
    }

    fn keys(&self, _: Option<u64>, _: Duration) -> Later<KeyPage> {
        // All fit one answer.
        let keys = self.data.keys();
        async move { Ok((keys.await?, None)) }.boxed()
    }
}
