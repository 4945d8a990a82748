//! An event queue, ordered by time and then by insertion order.

use orbweave_model::Mono;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A priority queue of items with due times. The heap holds only 24-byte keys; the items are stored
/// separately and never move.
#[derive(Debug)]
pub struct Queue<T> {
    slots_by_due_time: BinaryHeap<Reverse<(Mono, u64, u32)>>,
    items: Vec<Option<T>>,
    free_slots: Vec<u32>,
    total_insertions: u64,
}

impl<T> Queue<T> {
    /// Inserts an item that is due at time `at`.
    pub fn put(&mut self, at: Mono, item: T) {
        let slot = match self.free_slots.pop() {
            Some(slot) => slot,
            None => {
                self.items.push(None);
                u32::try_from(self.items.len() - 1).expect("fewer than 2^32 events are queued")
            }
        };
        self.items[slot as usize] = Some(item);
        self.total_insertions += 1;
        self.slots_by_due_time.push(Reverse((at, self.total_insertions, slot)));
    }

    /// Returns the time at which the next item is due.
    pub fn next_at(&self) -> Option<Mono> {
        self.slots_by_due_time.peek().map(|Reverse((at, ..))| *at)
    }

    /// Removes and returns the next item, if it is due by `now`.
    pub fn pop(&mut self, now: Mono) -> Option<(Mono, T)> {
        if self.next_at()? > now {
            return None;
        }
        let Reverse((at, _, slot)) = self.slots_by_due_time.pop()?;
        self.free_slots.push(slot);
        self.items[slot as usize].take().map(|item| (at, item))
    }

    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.slots_by_due_time.len()
    }

    /// Returns the peak number of items that were queued at the same time.
    pub fn capacity(&self) -> usize {
        self.items.len()
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.slots_by_due_time.is_empty()
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            slots_by_due_time: BinaryHeap::new(),
            items: Vec::new(),
            free_slots: Vec::new(),
            total_insertions: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_ordered_by_time_then_insertion() {
        let mut queue = Queue::default();
        for (at, item) in [(5, 'c'), (3, 'a'), (5, 'd'), (3, 'b'), (9, 'e')] {
            queue.put(Mono(at), item);
        }
        assert_eq!(queue.pop(Mono(2)), None);
        let early: String = std::iter::from_fn(|| queue.pop(Mono(5))).map(|(_, item)| item).collect();
        assert_eq!(early, "abcd");
        queue.put(Mono(1), 'f');
        assert_eq!(queue.pop(Mono(9)), Some((Mono(1), 'f')));
        assert_eq!(queue.len(), 1);
    }
}
