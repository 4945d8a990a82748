//! In-memory key-value stores. They are shared by a workload's replicas on this node, and lost when the node
//! stops.

use super::{Cursors, SizeLimitError, check_key_lengths};
use crate::limit;
use futures::FutureExt;
use orbweave_wasm::{KeyPage, Later, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Memory overhead per entry, in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The memory usage and memory limit of all in-memory stores of one workload, or of a whole node.
pub(crate) struct MemoryBudget {
    used_bytes: AtomicUsize,
    bytes_max: usize,
    /// The node-wide budget that every allocation is also charged to. `None` if this is the node-wide budget.
    node_budget: Option<Arc<MemoryBudget>>,
}

impl MemoryBudget {
    pub fn new(bytes_max: usize, node: Option<Arc<Self>>) -> Self {
        Self { used_bytes: AtomicUsize::new(0), bytes_max, node_budget: node }
    }

    fn reserve(&self, additional: usize) -> Result<(), SizeLimitError> {
        let sum = |bytes: usize| bytes.checked_add(additional).filter(|sum| *sum <= self.bytes_max);
        let reserved = self.used_bytes.fetch_update(Relaxed, Relaxed, sum);
        let Some(node) = &self.node_budget else {
            return reserved.map(drop).map_err(|_| SizeLimitError::NodeMemoryFull);
        };
        reserved.map_err(|_| SizeLimitError::WorkloadMemoryFull)?;
        node.reserve(additional).inspect_err(|_| {
            self.used_bytes.fetch_sub(additional, Relaxed);
        })
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
        self.node_budget.iter().for_each(|node| node.release(bytes));
    }
}

/// An in-memory key-value store.
pub(crate) struct MemoryStore {
    contents: Mutex<StoreContents>,
    budget: Arc<MemoryBudget>,
}

#[derive(Default)]
struct StoreContents {
    values: BTreeMap<String, Vec<u8>>,
    used_bytes: usize,
    /// Maps each pagination cursor to the last key of the page that was returned with it.
    cursors: Cursors<String>,
}

impl MemoryStore {
    pub fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { contents: Mutex::default(), budget: Arc::clone(budget) }
    }

    fn lock_contents(&self) -> MutexGuard<'_, StoreContents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies all changes, or none if they would exceed a size limit.
    fn apply_changes(
        &self,
        entries: &mut StoreContents,
        changes: Vec<(String, Option<Vec<u8>>)>,
    ) -> Result<(), SizeLimitError> {
        check_key_lengths(changes.iter().map(|(key, _)| key))?;
        // If a key appears twice, both values are counted, which safely overestimates.
        let added: usize =
            changes.iter().flat_map(|(key, value)| Some(entry_size_bytes(key, value.as_ref()?))).sum();
        let keys: BTreeSet<&String> = changes.iter().map(|(key, _)| key).collect();
        let old = keys.into_iter().flat_map(|key| Some(entry_size_bytes(key, entries.values.get(key)?)));
        let freed: usize = old.sum();
        let reserved = added.saturating_sub(freed);
        self.budget.reserve(reserved)?;
        let before = entries.used_bytes;
        for (key, value) in changes {
            let new = value.as_ref().map_or(0, |value| entry_size_bytes(&key, value));
            let old = match value {
                Some(value) => entries.values.insert(key.clone(), value),
                None => entries.values.remove(&key),
            };
            entries.used_bytes =
                entries.used_bytes + new - old.map_or(0, |value| entry_size_bytes(&key, &value));
        }
        // Release the bytes that were freed, or reserved but not needed.
        self.budget.release(before + reserved - entries.used_bytes);
        Ok(())
    }
}

fn entry_size_bytes(key: &str, value: &[u8]) -> usize {
    key.len() + value.len() + ENTRY_OVERHEAD_BYTES
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        self.budget.release(self.lock_contents().used_bytes);
    }
}

fn to_ready_future<T: Send + 'static, E: Into<String>>(result: Result<T, E>) -> Later<T> {
    std::future::ready(result.map_err(Into::into)).boxed()
}

impl Store for MemoryStore {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        let entries = self.lock_contents();
        let values = || keys.iter().map(|key| entries.values.get(key));
        // Check the size before copying anything, because a request can repeat a key any number of times.
        let bytes: usize = values().map(|value| ENTRY_OVERHEAD_BYTES + value.map_or(0, Vec::len)).sum();
        if bytes > limit::ANSWER_BYTES_MAX {
            return to_ready_future(Err(SizeLimitError::ResponseTooLarge));
        }
        to_ready_future(Ok::<_, SizeLimitError>(values().map(|value| value.cloned()).collect()))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        to_ready_future(self.apply_changes(&mut self.lock_contents(), changes))
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        let mut entries = self.lock_contents();
        let number = match entries.values.get(&key) {
            None => Some(0),
            Some(digits) => std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i64>().ok()),
        };
        let Some(sum) = number.and_then(|number| number.checked_add(delta)) else {
            return to_ready_future(Err(format!(
                "cannot increment {key}: its value is not a number, or the result would overflow"
            )));
        };
        to_ready_future(
            self.apply_changes(&mut entries, vec![(key, Some(sum.to_string().into_bytes()))]).map(|()| sum),
        )
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        let mut entries = self.lock_contents();
        if entries.values.get(&key) != expected.as_ref() {
            return to_ready_future(Ok::<_, SizeLimitError>(false));
        }
        to_ready_future(self.apply_changes(&mut entries, vec![(key, Some(value))]).map(|()| true))
    }

    fn keys(&self, cursor: Option<u64>, _: Duration) -> Later<KeyPage> {
        let mut entries = self.lock_contents();
        let last = match cursor.map(|page| entries.cursors.get(page)).transpose() {
            Ok(last) => last,
            Err(error) => return to_ready_future(Err(error)),
        };
        let rest = (last.as_ref().map_or(Unbounded, Excluded), Unbounded);
        let mut rest = entries.values.range::<String, _>(rest).map(|(key, _)| key.clone());
        let keys: Vec<String> = rest.by_ref().take(limit::KEYS_LISTED_MAX).collect();
        let has_more = rest.next().is_some();
        drop(rest);
        let next = keys.last().filter(|_| has_more).map(|last| entries.cursors.keep(last.clone()));
        to_ready_future(Ok::<_, SizeLimitError>((keys, next)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn node_budget() -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget::new(limit::MEMORY_BYTES_ALL_MAX, None))
    }

    fn workload_budget(node: &Arc<MemoryBudget>) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget::new(limit::MEMORY_BYTES_MAX, Some(Arc::clone(node))))
    }

    fn new_store() -> MemoryStore {
        MemoryStore::new(&workload_budget(&node_budget()))
    }

    fn big_entry(bytes: usize) -> Vec<(String, Option<Vec<u8>>)> {
        vec![("big".to_owned(), Some(vec![0; bytes]))]
    }

    #[tokio::test]
    async fn values_can_be_read_incremented_swapped_and_deleted() {
        let store = new_store();
        let get = |key: &str| store.get(vec![key.to_owned()], TIMEOUT);
        store
            .set(vec![("a".into(), Some(b"1".to_vec())), ("b".into(), Some(vec![]))], TIMEOUT)
            .await
            .unwrap();
        assert_eq!(get("a").await.unwrap(), [Some(b"1".to_vec())]);
        assert_eq!(store.add("a".into(), -3, TIMEOUT).await, Ok(-2));
        assert_eq!(store.add("new".into(), 5, TIMEOUT).await, Ok(5));
        assert!(store.add("b".into(), 1, TIMEOUT).await.unwrap_err().contains("not a number"));
        assert_eq!(store.swap("a".into(), Some(b"1".to_vec()), vec![9], TIMEOUT).await, Ok(false));
        assert_eq!(store.swap("a".into(), Some(b"-2".to_vec()), vec![9], TIMEOUT).await, Ok(true));
        assert_eq!(store.swap("none".into(), None, vec![1], TIMEOUT).await, Ok(true));
        store.set(vec![("a".into(), None)], TIMEOUT).await.unwrap();
        assert_eq!(get("a").await.unwrap(), [None]);
        let twice = [None, Some(vec![7; 500])].map(|value| ("new".to_owned(), value));
        store.set(twice.into(), TIMEOUT).await.unwrap();
        assert_eq!(get("new").await.unwrap(), [Some(vec![7; 500])]);
        assert_eq!(store.budget.used_bytes.load(Relaxed), store.lock_contents().used_bytes);
    }

    #[tokio::test]
    async fn paginated_listing_returns_each_key_once() {
        let store = new_store();
        let count = limit::KEYS_LISTED_MAX * 2 + 7;
        let all: Vec<String> = (0..count).map(|n| format!("{n:05}")).collect();
        store.set(all.iter().map(|key| (key.clone(), Some(vec![1]))).collect(), TIMEOUT).await.unwrap();
        let (mut listed, mut cursor) = (Vec::new(), None);
        loop {
            let (keys, next) = store.keys(cursor, TIMEOUT).await.unwrap();
            listed.extend(keys);
            cursor = next;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(listed, all);
        assert!(store.keys(Some(999), TIMEOUT).await.unwrap_err().contains("from the start"));
        let second = store.keys(None, TIMEOUT).await.unwrap().1;
        let page = async || store.keys(second, TIMEOUT).await.unwrap().0;
        assert_eq!(page().await, page().await, "a cursor can be used again");
    }

    #[tokio::test]
    async fn full_store_rejects_writes_until_space_is_freed() {
        let (node, bytes_max) = (node_budget(), limit::MEMORY_BYTES_MAX);
        let store = MemoryStore::new(&workload_budget(&node));
        assert!(store.set(big_entry(bytes_max), TIMEOUT).await.unwrap_err().contains("16 MiB"));
        store.set(big_entry(bytes_max - 1_000), TIMEOUT).await.unwrap();
        store.set(big_entry(bytes_max - 1_000), TIMEOUT).await.unwrap();
        let more = vec![("more".to_owned(), Some(vec![0; 1_000]))];
        assert!(store.set(more.clone(), TIMEOUT).await.is_err());
        store.set(vec![("big".into(), None)], TIMEOUT).await.unwrap();
        store.set(more, TIMEOUT).await.unwrap();
        assert!(node.used_bytes.load(Relaxed) > 1_000);
        drop(store);
        assert_eq!(node.used_bytes.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn stores_of_a_workload_share_one_limit_and_leave_space_for_others() {
        let node = node_budget();
        let greedy = workload_budget(&node);
        let stores: Vec<_> = (0..16).map(|_| MemoryStore::new(&greedy)).collect();
        stores[0].set(big_entry(limit::MEMORY_BYTES_MAX - 1_000), TIMEOUT).await.unwrap();
        for store in &stores[1..] {
            let full = store.set(big_entry(1_000), TIMEOUT).await.unwrap_err();
            assert!(full.contains("of this workload"), "{full}");
        }
        let other = MemoryStore::new(&workload_budget(&node));
        other.set(big_entry(limit::MEMORY_BYTES_MAX - 1_000), TIMEOUT).await.unwrap();
        drop(stores);
        assert!(node.used_bytes.load(Relaxed) < limit::MEMORY_BYTES_MAX);
    }

    #[tokio::test]
    async fn response_size_and_key_length_are_limited() {
        let store = new_store();
        store.set(big_entry(1 << 20), TIMEOUT).await.unwrap();
        assert_eq!(store.get(vec!["big".into(); 15], TIMEOUT).await.unwrap().len(), 15);
        let too_large = store.get(vec!["big".into(); 16], TIMEOUT).await.unwrap_err();
        assert!(too_large.contains("request fewer keys"), "{too_large}");
        let [fits, long] = [0, 1].map(|more| "k".repeat(limit::KEY_BYTES_MAX + more));
        store.set(vec![(fits, Some(vec![]))], TIMEOUT).await.unwrap();
        let refused = store.set(vec![(long.clone(), Some(vec![]))], TIMEOUT).await.unwrap_err();
        assert!(refused.contains("a key has 1025 bytes"), "{refused}");
        assert!(store.add(long.clone(), 1, TIMEOUT).await.is_err());
        assert!(store.swap(long, None, vec![], TIMEOUT).await.is_err());
    }
}
