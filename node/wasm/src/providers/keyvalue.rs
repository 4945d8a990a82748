//! The provider traits for key-value stores.

use super::Later;
use std::sync::Arc;
use std::time::Duration;

/// The key-value stores of one workload.
pub trait Stores: Send + Sync {
    /// Opens the store with this name. Returns `None` if the manifest does not declare it.
    fn open(&self, name: &str) -> Option<Arc<dyn Store>>;
}

/// A page of keys, and the cursor for the next page (`None` after the last page).
pub type KeyPage = (Vec<String>, Option<u64>);

/// A key-value store. Each operation completes, or fails with an error message, before `within` elapses.
pub trait Store: Send + Sync {
    /// Returns the values of `keys`, in the same order.
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>>;
    /// Sets the given keys, or deletes those whose value is `None`.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()>;
    /// Adds `delta` to a counter and returns the new value. A missing key counts as 0.
    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64>;
    /// Sets `key` to `value` if its current value is `was`. Returns whether the swap succeeded.
    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool>;
    /// Returns a page of keys, starting at the cursor `from` or at the beginning.
    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage>;
}
