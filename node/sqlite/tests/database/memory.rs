//! A store in memory, with the limits and the failures of a real one.

use orbweave_sqlite::protocol::HEAD_KEY;
use orbweave_sqlite::{Reply, Store, StoreError};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

pub struct Memory {
    pub bytes_max: u64,
    pub values: Mutex<Values>,
    /// The share of operations that fail in some way.
    pub fault_percent: AtomicU64,
    pub latency_ms: AtomicU64,
    /// While set, swaps wait before they take effect.
    pub holds_swaps: AtomicBool,
    pub swap_count: AtomicU64,
    pub read_bytes: AtomicU64,
    rng: Mutex<fastrand::Rng>,
}

#[derive(Default)]
pub struct Values {
    pub map: BTreeMap<String, Vec<u8>>,
    pub bytes: u64,
    pub written_bytes: u64,
    pub defect: Option<Defect>,
    previous_head: Option<Vec<u8>>,
    /// Limited, because a head that keeps changing would look like a live writer for ever.
    stale_reads_left: u32,
}

/// A way in which the store breaks its contract, to show that a checker works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// A swap whose response was lost reports that it had no effect.
    LostSwapCountsAsFailed,
    /// The first reads of the head after a swap miss it.
    StaleHead,
}

/// One node's access to the store.
pub struct Link {
    memory: Arc<Memory>,
    pub is_cut: AtomicBool,
    /// If not 0, a read or write fails at once if its values would need longer than its timeout.
    pub bytes_per_second: AtomicU64,
}

impl Memory {
    pub fn new(bytes_max: u64, seed: u64) -> Arc<Self> {
        let (values, fault_percent, latency_ms, holds_swaps, swap_count, read_bytes) = Default::default();
        let rng = Mutex::new(fastrand::Rng::with_seed(seed));
        Arc::new(Self {
            bytes_max,
            values,
            fault_percent,
            latency_ms,
            holds_swaps,
            swap_count,
            read_bytes,
            rng,
        })
    }

    pub fn link(self: &Arc<Self>) -> Arc<Link> {
        Arc::new(Link {
            memory: self.clone(),
            is_cut: AtomicBool::new(false),
            bytes_per_second: AtomicU64::new(0),
        })
    }

    pub fn random(&self, below: u64) -> u64 {
        self.rng.lock().unwrap().u64(..below)
    }

    pub fn put(&self, values: &mut Values, key: String, value: Option<Vec<u8>>) -> Result<(), StoreError> {
        assert!(value.as_ref().is_none_or(|value| value.len() <= 512 << 10));
        let size = |value: Option<&Vec<u8>>| value.map_or(0, |value| (key.len() + value.len() + 64) as u64);
        let bytes = values.bytes - size(values.map.get(&key)) + size(value.as_ref());
        if bytes > self.bytes_max && bytes > values.bytes {
            return Err(StoreError::Full("the store is full".to_owned()));
        }
        (values.bytes, values.written_bytes) = (bytes, values.written_bytes + size(value.as_ref()));
        match value {
            Some(value) => values.map.insert(key, value),
            None => values.map.remove(&key),
        };
        Ok(())
    }
}

impl Link {
    fn perform<T: Send + 'static>(
        &self,
        is_swap: bool,
        effect: impl FnOnce(&Memory, &mut Values) -> Result<T, StoreError> + Send + 'static,
    ) -> Reply<T> {
        let (memory, is_cut) = (self.memory.clone(), self.is_cut.load(SeqCst));
        let fault = (memory.random(100) < memory.fault_percent.load(SeqCst)).then(|| memory.random(5));
        let delay = Duration::from_millis(memory.random(if memory.random(8) == 0 { 400 } else { 20 }));
        Box::pin(async move {
            let latency = Duration::from_millis(memory.latency_ms.load(SeqCst));
            if !latency.is_zero() {
                sleep(latency).await;
            }
            while is_swap && memory.holds_swaps.load(SeqCst) {
                sleep(Duration::from_millis(1)).await;
            }
            let denies =
                is_swap && memory.values.lock().unwrap().defect == Some(Defect::LostSwapCountsAsFailed);
            let apply = move || effect(&memory, &mut memory.values.lock().unwrap());
            let lost = if denies { StoreError::NotApplied } else { StoreError::Indeterminate }(
                "no response".to_owned(),
            );
            match fault {
                _ if is_cut => Err(StoreError::NotApplied("no quorum".to_owned())),
                None => apply(),
                Some(0) => Err(StoreError::NotApplied("refused".to_owned())),
                Some(1) => Err(lost),
                Some(2) => apply().and(Err(lost)),
                Some(3) => {
                    tokio::spawn(async move {
                        sleep(delay).await;
                        drop(apply());
                    });
                    Err(lost)
                }
                Some(_) => {
                    let result = apply();
                    sleep(delay / 4).await;
                    result
                }
            }
        })
    }
}

fn check_transfer(bytes: usize, bytes_per_second: u64, timeout: Duration) -> Result<(), StoreError> {
    let is_in_time = bytes_per_second == 0 || bytes as u64 <= bytes_per_second * timeout.as_secs();
    is_in_time.then_some(()).ok_or_else(|| StoreError::Indeterminate("no response in time".to_owned()))
}

impl Store for Link {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        let rate = self.bytes_per_second.load(SeqCst);
        self.perform(false, move |memory, values| {
            if values.defect == Some(Defect::StaleHead) && keys == [HEAD_KEY] && values.stale_reads_left > 0 {
                values.stale_reads_left -= 1;
                return Ok(vec![values.previous_head.clone()]);
            }
            let found: Vec<_> = keys.iter().map(|key| values.map.get(key).cloned()).collect();
            let bytes: usize = found.iter().flatten().map(Vec::len).sum();
            assert!(keys.len() <= 256 && bytes < 16 << 20);
            check_transfer(bytes, rate, timeout)?;
            memory.read_bytes.fetch_add(bytes as u64, SeqCst);
            Ok(found)
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Reply<()> {
        assert!(changes.len() <= 256);
        let rate = self.bytes_per_second.load(SeqCst);
        self.perform(false, move |memory, values| {
            check_transfer(changes.iter().flat_map(|(_, value)| value).map(Vec::len).sum(), rate, timeout)?;
            // A misled writer deletes keys that are in use. Then no read succeeds, and the checker sees nothing.
            let may_delete = values.defect.is_none();
            let mut changes = changes.into_iter().filter(|(_, value)| may_delete || value.is_some());
            changes.try_for_each(|(key, value)| memory.put(values, key, value))
        })
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, _: Duration) -> Reply<bool> {
        self.memory.swap_count.fetch_add(1, SeqCst);
        self.perform(true, move |memory, values| {
            if values.map.get(&key) != expected.as_ref() {
                return Ok(false);
            }
            if key == HEAD_KEY {
                (values.previous_head, values.stale_reads_left) = (expected, 4);
            }
            memory.put(values, key, Some(value)).map(|()| true)
        })
    }

    fn list(&self, after: Option<String>, _: Duration) -> Reply<(Vec<String>, Option<String>)> {
        self.perform(false, move |_, values| {
            let later = values.map.range(after.clone().unwrap_or_default()..).map(|(key, _)| key);
            let keys: Vec<_> = later.filter(|key| Some(*key) != after.as_ref()).take(50).cloned().collect();
            Ok((keys.clone(), keys.get(49).cloned()))
        })
    }
}
