//! A bounded history of recent items, with subscriptions to new ones.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use tokio::sync::broadcast;

/// A ring buffer with subscribers. A subscriber that is too slow misses items.
pub struct History<T> {
    recent_items: Mutex<VecDeque<T>>,
    /// The number of items that were ever pushed. It changes only under the lock.
    count: AtomicU64,
    capacity: usize,
    sender: broadcast::Sender<T>,
}

impl<T: Clone> History<T> {
    /// Creates a history that retains the given number of items.
    pub fn new(capacity: usize) -> Self {
        Self {
            recent_items: Mutex::new(VecDeque::with_capacity(capacity)),
            count: AtomicU64::new(0),
            capacity,
            sender: broadcast::channel(capacity.max(1)).0,
        }
    }

    /// Appends an item and sends it to subscribers. Evicts the oldest item if the history is full.
    pub fn push(&self, item: T) {
        let mut recent = self.recent_items.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == self.capacity {
            recent.pop_front();
        }
        recent.push_back(item.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        // Send under the lock, so that a new subscriber receives every item exactly once.
        let _ = self.sender.send(item);
    }

    /// Returns the retained items from a sequence number on, and the next number.
    pub fn items_from(&self, first: u64) -> (Vec<T>, u64) {
        let recent = self.recent_items.lock().unwrap_or_else(PoisonError::into_inner);
        let count = self.count.load(Ordering::Relaxed);
        let skipped = first.saturating_sub(count - recent.len() as u64);
        (recent.iter().skip(skipped as usize).cloned().collect(), count)
    }

    /// Returns the retained items that match the predicate, oldest first, and a receiver for all later items.
    pub fn subscribe(&self, predicate: impl Fn(&T) -> bool) -> (Vec<T>, broadcast::Receiver<T>) {
        let recent = self.recent_items.lock().unwrap_or_else(PoisonError::into_inner);
        (recent.iter().filter(|item| predicate(item)).cloned().collect(), self.sender.subscribe())
    }
}
