//! The key-value store that holds a database.

use crate::protocol::{Request, Response, StoreError};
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
/// Timeout of an operation on one key.
const SINGLE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn perform(store: &dyn Store, request: Request) -> Result<Response, StoreError> {
    let timeout = |count| if count == 1 { SINGLE_TIMEOUT } else { BULK_TIMEOUT };
    match request {
        Request::Get(keys) => {
            let timeout = timeout(keys.len());
            store.get(keys, timeout).await.map(Response::Values)
        }
        Request::Set(changes) => {
            let timeout = timeout(changes.len());
            store.set(changes, timeout).await.map(|()| Response::Done)
        }
        Request::Swap(key, expected, value) => {
            store.swap(key, expected, value, SINGLE_TIMEOUT).await.map(Response::Swapped)
        }
    }
}
