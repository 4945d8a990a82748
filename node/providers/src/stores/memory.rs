//! Stores in the memory of the node. The replicas of a workload here share them; they are lost with the
//! node.

use super::{Cursors, TooMuch, check_keys};
use crate::limit;
use futures::FutureExt;
use orbweave_wasm::{KeyPage, Later, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// What an entry takes beside its bytes.
const ENTRY_BYTES: usize = 64;

/// The bytes of all such stores of a workload, or of a node.
pub(crate) struct Total {
    bytes: AtomicUsize,
    most: usize,
    /// The node's, which counts them too.
    node: Option<Arc<Total>>,
}

impl Total {
    pub fn new(most: usize, node: Option<Arc<Self>>) -> Self {
        Self { bytes: AtomicUsize::new(0), most, node }
    }

    fn take(&self, more: usize) -> Result<(), TooMuch> {
        let sum = |bytes: usize| bytes.checked_add(more).filter(|sum| *sum <= self.most);
        let taken = self.bytes.fetch_update(Relaxed, Relaxed, sum);
        let Some(node) = &self.node else { return taken.map(drop).map_err(|_| TooMuch::Node) };
        taken.map_err(|_| TooMuch::Workload)?;
        node.take(more).inspect_err(|_| {
            self.bytes.fetch_sub(more, Relaxed);
        })
    }

    fn free(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Relaxed);
        self.node.iter().for_each(|node| node.free(bytes));
    }
}

/// One store.
pub(crate) struct Memory {
    entries: Mutex<Entries>,
    total: Arc<Total>,
}

#[derive(Default)]
struct Entries {
    values: BTreeMap<String, Vec<u8>>,
    bytes: usize,
    /// Where each page of keys ends.
    pages: Cursors<String>,
}

impl Memory {
    pub fn new(total: &Arc<Total>) -> Self {
        Self { entries: Mutex::default(), total: Arc::clone(total) }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes all changes, or none if there is no room.
    fn change(&self, entries: &mut Entries, changes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), TooMuch> {
        check_keys(changes.iter().map(|(key, _)| key))?;
        // Of a key that is named twice both values count: that is on the safe side.
        let taken: usize = changes.iter().flat_map(|(key, value)| Some(size(key, value.as_ref()?))).sum();
        let keys: BTreeSet<&String> = changes.iter().map(|(key, _)| key).collect();
        let old = keys.into_iter().flat_map(|key| Some(size(key, entries.values.get(key)?)));
        let freed: usize = old.sum();
        let grown = taken.saturating_sub(freed);
        self.total.take(grown)?;
        let before = entries.bytes;
        for (key, value) in changes {
            let new = value.as_ref().map_or(0, |value| size(&key, value));
            let old = match value {
                Some(value) => entries.values.insert(key.clone(), value),
                None => entries.values.remove(&key),
            };
            entries.bytes = entries.bytes + new - old.map_or(0, |value| size(&key, &value));
        }
        // What was taken for it, and not needed.
        self.total.free(before + grown - entries.bytes);
        Ok(())
    }
}

fn size(key: &str, value: &[u8]) -> usize {
    key.len() + value.len() + ENTRY_BYTES
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.total.free(self.entries().bytes);
    }
}

fn now<T: Send + 'static, E: Into<String>>(answer: Result<T, E>) -> Later<T> {
    std::future::ready(answer.map_err(Into::into)).boxed()
}

impl Store for Memory {
    fn get(&self, keys: Vec<String>, _: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        let entries = self.entries();
        let values = || keys.iter().map(|key| entries.values.get(key));
        // Before anything is copied: a key may be named as often as one likes.
        let bytes: usize = values().map(|value| ENTRY_BYTES + value.map_or(0, Vec::len)).sum();
        if bytes > limit::ANSWER_BYTES_MAX {
            return now(Err(TooMuch::Answer));
        }
        now(Ok::<_, TooMuch>(values().map(|value| value.cloned()).collect()))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Later<()> {
        now(self.change(&mut self.entries(), changes))
    }

    fn add(&self, key: String, delta: i64, _: Duration) -> Later<i64> {
        let mut entries = self.entries();
        let number = match entries.values.get(&key) {
            None => Some(0),
            Some(digits) => std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i64>().ok()),
        };
        let Some(sum) = number.and_then(|number| number.checked_add(delta)) else {
            return now(Err(format!("{key} is no number that this can be added to")));
        };
        now(self.change(&mut entries, vec![(key, Some(sum.to_string().into_bytes()))]).map(|()| sum))
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Later<bool> {
        let mut entries = self.entries();
        if entries.values.get(&key) != was.as_ref() {
            return now(Ok::<_, TooMuch>(false));
        }
        now(self.change(&mut entries, vec![(key, Some(value))]).map(|()| true))
    }

    fn keys(&self, from: Option<u64>, _: Duration) -> Later<KeyPage> {
        let mut entries = self.entries();
        let last = match from.map(|page| entries.pages.get(page)).transpose() {
            Ok(last) => last,
            Err(why) => return now(Err(why)),
        };
        let rest = (last.as_ref().map_or(Unbounded, Excluded), Unbounded);
        let mut rest = entries.values.range::<String, _>(rest).map(|(key, _)| key.clone());
        let keys: Vec<String> = rest.by_ref().take(limit::KEYS_LISTED_MAX).collect();
        let is_more = rest.next().is_some();
        drop(rest);
        let next = keys.last().filter(|_| is_more).map(|last| entries.pages.keep(last.clone()));
        now(Ok::<_, TooMuch>((keys, next)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_secs(1);

    fn node() -> Arc<Total> {
        Arc::new(Total::new(limit::MEMORY_BYTES_ALL_MAX, None))
    }

    fn workload(node: &Arc<Total>) -> Arc<Total> {
        Arc::new(Total::new(limit::MEMORY_BYTES_MAX, Some(Arc::clone(node))))
    }

    fn store() -> Memory {
        Memory::new(&workload(&node()))
    }

    fn big(bytes: usize) -> Vec<(String, Option<Vec<u8>>)> {
        vec![("big".to_owned(), Some(vec![0; bytes]))]
    }

    #[tokio::test]
    async fn what_was_set_is_read_counted_swapped_and_deleted() {
        let store = store();
        let get = |key: &str| store.get(vec![key.to_owned()], SOON);
        store.set(vec![("a".into(), Some(b"1".to_vec())), ("b".into(), Some(vec![]))], SOON).await.unwrap();
        assert_eq!(get("a").await.unwrap(), [Some(b"1".to_vec())]);
        assert_eq!(store.add("a".into(), -3, SOON).await, Ok(-2));
        assert_eq!(store.add("new".into(), 5, SOON).await, Ok(5));
        assert!(store.add("b".into(), 1, SOON).await.unwrap_err().contains("no number"));
        assert_eq!(store.swap("a".into(), Some(b"1".to_vec()), vec![9], SOON).await, Ok(false));
        assert_eq!(store.swap("a".into(), Some(b"-2".to_vec()), vec![9], SOON).await, Ok(true));
        assert_eq!(store.swap("none".into(), None, vec![1], SOON).await, Ok(true));
        store.set(vec![("a".into(), None)], SOON).await.unwrap();
        assert_eq!(get("a").await.unwrap(), [None]);
        let twice = [None, Some(vec![7; 500])].map(|value| ("new".to_owned(), value));
        store.set(twice.into(), SOON).await.unwrap();
        assert_eq!(get("new").await.unwrap(), [Some(vec![7; 500])]);
        assert_eq!(store.total.bytes.load(Relaxed), store.entries().bytes);
    }

    #[tokio::test]
    async fn keys_come_in_pages_and_each_once() {
        let store = store();
        let count = limit::KEYS_LISTED_MAX * 2 + 7;
        let all: Vec<String> = (0..count).map(|n| format!("{n:05}")).collect();
        store.set(all.iter().map(|key| (key.clone(), Some(vec![1]))).collect(), SOON).await.unwrap();
        let (mut listed, mut from) = (Vec::new(), None);
        loop {
            let (keys, next) = store.keys(from, SOON).await.unwrap();
            listed.extend(keys);
            from = next;
            if from.is_none() {
                break;
            }
        }
        assert_eq!(listed, all);
        assert!(store.keys(Some(999), SOON).await.unwrap_err().contains("from the start"));
        let second = store.keys(None, SOON).await.unwrap().1;
        let page = async || store.keys(second, SOON).await.unwrap().0;
        assert_eq!(page().await, page().await, "a cursor can be used again");
    }

    #[tokio::test]
    async fn a_store_that_is_full_refuses_and_has_room_again_once_something_goes() {
        let (node, most) = (node(), limit::MEMORY_BYTES_MAX);
        let store = Memory::new(&workload(&node));
        assert!(store.set(big(most), SOON).await.unwrap_err().contains("16 MiB"));
        store.set(big(most - 1_000), SOON).await.unwrap();
        store.set(big(most - 1_000), SOON).await.unwrap();
        let more = vec![("more".to_owned(), Some(vec![0; 1_000]))];
        assert!(store.set(more.clone(), SOON).await.is_err());
        store.set(vec![("big".into(), None)], SOON).await.unwrap();
        store.set(more, SOON).await.unwrap();
        assert!(node.bytes.load(Relaxed) > 1_000);
        drop(store);
        assert_eq!(node.bytes.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn all_stores_of_a_workload_have_one_bound_and_leave_room_for_others() {
        let node = node();
        let greedy = workload(&node);
        let stores: Vec<_> = (0..16).map(|_| Memory::new(&greedy)).collect();
        stores[0].set(big(limit::MEMORY_BYTES_MAX - 1_000), SOON).await.unwrap();
        for store in &stores[1..] {
            let full = store.set(big(1_000), SOON).await.unwrap_err();
            assert!(full.contains("of this workload"), "{full}");
        }
        let other = Memory::new(&workload(&node));
        other.set(big(limit::MEMORY_BYTES_MAX - 1_000), SOON).await.unwrap();
        drop(stores);
        assert!(node.bytes.load(Relaxed) < limit::MEMORY_BYTES_MAX);
    }

    #[tokio::test]
    async fn an_answer_is_bounded_however_often_a_key_is_named_and_so_is_a_key() {
        let store = store();
        store.set(big(1 << 20), SOON).await.unwrap();
        assert_eq!(store.get(vec!["big".into(); 15], SOON).await.unwrap().len(), 15);
        let much = store.get(vec!["big".into(); 16], SOON).await.unwrap_err();
        assert!(much.contains("ask for fewer keys"), "{much}");
        let [fits, long] = [0, 1].map(|more| "k".repeat(limit::KEY_BYTES_MAX + more));
        store.set(vec![(fits, Some(vec![]))], SOON).await.unwrap();
        let refused = store.set(vec![(long.clone(), Some(vec![]))], SOON).await.unwrap_err();
        assert!(refused.contains("a key has 1025 bytes"), "{refused}");
        assert!(store.add(long.clone(), 1, SOON).await.is_err());
        assert!(store.swap(long, None, vec![], SOON).await.is_err());
    }
}
