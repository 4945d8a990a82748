//! The key-value store that holds a database.

use crate::protocol::{BlobId, Request, Response, StoreError};
use futures::future::BoxFuture;
use std::time::Duration;

/// The response of a store. It must arrive within the operation's timeout.
pub type Reply<T> = BoxFuture<'static, Result<T, StoreError>>;

/// A store that is linearizable for each key, and holds nothing but one database.
///
/// Values have less than 512 KiB. An operation has at most 256 keys, and less than 16 MiB of values.
pub trait Store: Send + Sync + 'static {
    /// Returns the values of `keys`, in the same order.
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Reply<Vec<Option<Vec<u8>>>>;

    /// Sets or deletes keys, each independently.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Reply<()>;

    /// Sets a key if it has the expected value. `false` must mean that this call had no effect.
    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Reply<bool>;

    /// Returns a page of the keys after `after`, and the cursor of the next page if there is one.
    fn list(&self, after: Option<String>, timeout: Duration) -> Reply<(Vec<String>, Option<String>)>;
}

/// Timeout of an operation on many or large values.
pub(crate) const BULK_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of an operation on the head or the queue, whose values are small.
const SMALL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn perform(store: &dyn Store, request: Request) -> Result<Response, StoreError> {
    match request {
        Request::Get(keys) => {
            let has_blobs = keys.iter().any(|key| BlobId::from_key(key).is_some());
            let timeout = if has_blobs { BULK_TIMEOUT } else { SMALL_TIMEOUT };
            store.get(keys, timeout).await.map(Response::Values)
        }
        Request::Set(changes) => store.set(changes, BULK_TIMEOUT).await.map(|()| Response::Done),
        Request::Swap(key, expected, value) => {
            store.swap(key, expected, value, SMALL_TIMEOUT).await.map(Response::Swapped)
        }
    }
}
