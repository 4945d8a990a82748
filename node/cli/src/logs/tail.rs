//! Implements `--tail`: shows the last stored entries, and all that follow.

use std::collections::VecDeque;

/// A buffer that keeps only the last N stored entries of a log or event stream, like `tail`. It holds them
/// until all stored entries have arrived.
#[derive(Debug)]
pub struct Tail<T> {
    /// Number of most recent values to keep, or `None` to pass values through as they arrive.
    last_entries_max: Option<usize>,
    buffer: VecDeque<T>,
}

impl<T> Tail<T> {
    /// Creates a buffer that keeps the last `keep` values, or passes all values through for `None`.
    pub fn new(keep: Option<usize>) -> Self {
        Self { last_entries_max: keep, buffer: VecDeque::new() }
    }

    /// Adds a value. Returns it if it can be shown immediately.
    pub fn push(&mut self, value: T) -> Option<T> {
        let Some(keep) = self.last_entries_max else { return Some(value) };
        self.buffer.push_back(value);
        if self.buffer.len() > keep {
            self.buffer.pop_front();
        }
        None
    }

    /// Marks the end of the stored entries, and returns the buffered values.
    pub fn flush(&mut self) -> VecDeque<T> {
        self.last_entries_max = None;
        std::mem::take(&mut self.buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_values_are_kept_and_later_ones_pass_through() {
        let mut tail = Tail::new(Some(2));
        assert!((1..=5).all(|n| tail.push(n).is_none()));
        assert_eq!(tail.flush(), [4, 5]);
        assert_eq!((tail.push(6), tail.flush()), (Some(6), VecDeque::new()));
        assert_eq!(Tail::new(None).push(1), Some(1));
        let mut none = Tail::new(Some(0));
        assert_eq!((none.push(1), none.flush()), (None, VecDeque::new()));
    }
}
