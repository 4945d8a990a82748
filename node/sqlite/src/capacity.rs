//! The memory and the threads that all databases of a node share.
//!
//! Each database also has a little of both for itself, so that others cannot stop its small statements.

use crate::sync::lock;
use futures::future::select;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory of the largest transaction: its pages and two journals.
const BUDGET_BYTES_MIN: u64 = 192 << 20;
/// The memory that a database has outside each pool.
const DATABASE_ALLOWANCE_BYTES: u64 = 8 << 20;
/// The part of the budget for which there is one shared thread.
const BYTES_PER_THREAD: u64 = 12 << 20;
/// Together these leave half of Tokio's 512 blocking threads to the rest of the node.
const SHARED_THREADS_MAX: u64 = 128;
const RESERVED_THREADS_MAX: usize = 128;

/// The resources of a node for SQL. Clones share them.
#[derive(Debug, Clone)]
pub struct Capacity {
    /// For statements and open transactions.
    pub(crate) working: Arc<Pool>,
    /// For connections that are kept for reuse.
    pub(crate) idle: Arc<Pool>,
    shared_threads: Arc<Semaphore>,
    /// For the first reader and the first writer of each database.
    reserved_threads: Arc<Semaphore>,
}

#[derive(Debug)]
pub(crate) struct Pool {
    used_bytes: AtomicU64,
    bytes_max: u64,
    share_bytes_max: u64,
}

/// One database's use of a pool.
pub(crate) struct Share {
    pool: Arc<Pool>,
    used_bytes: Mutex<u64>,
}

/// One connection's use of a share. Dropping it returns the bytes.
pub(crate) struct Charge {
    share: Arc<Share>,
    bytes: u64,
}

/// The threads of one database's readers, or of its writers.
pub(crate) struct Threads {
    capacity: Capacity,
    all: Arc<Semaphore>,
    first: Arc<Semaphore>,
}

impl Capacity {
    /// Returns the capacity of a node that has `memory_bytes` for its workloads.
    pub fn for_node(memory_bytes: u64) -> Self {
        Self::with_budget((memory_bytes / 4).max(BUDGET_BYTES_MIN))
    }

    /// Returns a capacity in which large statements and open transactions share `bytes`.
    pub fn with_budget(bytes: u64) -> Self {
        let pool =
            |bytes_max, share_bytes_max| Arc::new(Pool { used_bytes: 0.into(), bytes_max, share_bytes_max });
        let thread_count = (bytes / BYTES_PER_THREAD).clamp(1, SHARED_THREADS_MAX);
        Self {
            working: pool(bytes, (bytes / 2).max(BUDGET_BYTES_MIN)),
            idle: pool(bytes / 4, bytes / 4),
            shared_threads: Arc::new(Semaphore::new(thread_count as usize)),
            reserved_threads: Arc::new(Semaphore::new(RESERVED_THREADS_MAX)),
        }
    }
}

impl Default for Capacity {
    fn default() -> Self {
        Self::with_budget(BUDGET_BYTES_MIN)
    }
}

impl Share {
    pub fn new(pool: &Arc<Pool>) -> Arc<Self> {
        Arc::new(Self { pool: pool.clone(), used_bytes: Mutex::new(0) })
    }

    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge { share: self.clone(), bytes: 0 }
    }

    pub fn is_within_allowance(&self) -> bool {
        *lock(&self.used_bytes) <= DATABASE_ALLOWANCE_BYTES
    }
}

impl Charge {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Changes the charge, unless the share or the pool lacks the bytes. Lowering it always succeeds.
    pub fn set(&mut self, bytes: u64) -> bool {
        let (pool, mut used_bytes) = (&self.share.pool, lock(&self.share.used_bytes));
        let total_bytes = *used_bytes - self.bytes + bytes;
        let [old, new] = [*used_bytes, total_bytes].map(|of| of.saturating_sub(DATABASE_ALLOWANCE_BYTES));
        let change = |used: u64| Some(used - old + new).filter(|used| *used <= pool.bytes_max);
        let fits =
            new <= pool.share_bytes_max && pool.used_bytes.fetch_update(Relaxed, Relaxed, change).is_ok();
        if fits {
            (*used_bytes, self.bytes) = (total_bytes, bytes);
        }
        fits
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Threads {
    pub fn new(capacity: &Capacity, count: usize) -> Self {
        let [all, first] = [count, 1].map(|count| Arc::new(Semaphore::new(count)));
        Self { capacity: capacity.clone(), all, first }
    }

    /// Waits for the right to use one thread.
    pub async fn acquire(&self) -> [Option<OwnedSemaphorePermit>; 3] {
        let take = |semaphore: &Arc<Semaphore>| semaphore.clone().acquire_owned();
        let own = take(&self.all).await.ok();
        let reserved =
            pin!(async { [take(&self.first).await.ok(), take(&self.capacity.reserved_threads).await.ok()] });
        let shared = pin!(async { [None, take(&self.capacity.shared_threads).await.ok()] });
        let [first, of_node] = select(reserved, shared).await.factor_first().0;
        [own, first, of_node]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_database_keeps_one_thread_when_others_have_all_shared_ones() {
        let capacity = Capacity::for_node(512 << 20);
        let databases = [(); 3].map(|()| Threads::new(&capacity, 16));
        let take_all = |threads: &Threads| std::iter::from_fn(|| threads.acquire().now_or_never()).collect();
        let held: [Vec<_>; 3] = databases.each_ref().map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [16, 2, 1]);
    }

    #[test]
    fn a_database_gets_half_of_a_large_budget() {
        let capacity = Capacity::for_node(4 << 30);
        let [mut a, mut b, mut c] = [(); 3].map(|()| Share::new(&capacity.working).charge());
        assert!(!a.set(521 << 20) && a.set(520 << 20) && b.set(520 << 20));
        assert!(c.set(8 << 20) && !c.set(9 << 20));
        drop(a);
        assert!(c.set(520 << 20));
    }
}
