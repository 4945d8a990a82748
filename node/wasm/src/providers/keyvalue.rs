//! The provider traits for key-value stores.

use super::Later;
use std::sync::Arc;
use std::time::Duration;

/// The stores of one workload.
pub trait Stores: Send + Sync {
    /// The store of this name; none if the manifest names none.
    fn open(&self, name: &str) -> Option<Arc<dyn Store>>;
}

/// Keys and what a page of them is followed by: none after the last.
pub type KeyPage = (Vec<String>, Option<u64>);

/// Values by their keys. Nothing takes longer than `within`: an error in words comes before.
pub trait Store: Send + Sync {
    /// The values of some keys, in their order.
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>>;
    /// Sets some keys, or deletes them.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()>;
    /// Adds to a number, which is 0 where there is none; the new one.
    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64>;
    /// Sets a key if it still has this value, and says whether it had.
    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool>;
    /// Some keys, from the beginning or from where the page before ended.
    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage>;
}
