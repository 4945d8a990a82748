//! The last of what is remembered, and all that follows.

use std::collections::VecDeque;

/// Holds so many values back until all that is remembered has come.
#[derive(Debug)]
pub struct Tail<T> {
    /// None once the rest is to be shown as it comes.
    keep: Option<usize>,
    held: VecDeque<T>,
}

impl<T> Tail<T> {
    /// Of so many, or of all.
    pub fn new(keep: Option<usize>) -> Self {
        Self { keep, held: VecDeque::new() }
    }

    /// What can be shown at once.
    pub fn take(&mut self, value: T) -> Option<T> {
        let Some(keep) = self.keep else { return Some(value) };
        self.held.push_back(value);
        if self.held.len() > keep {
            self.held.pop_front();
        }
        None
    }

    /// All that is remembered has come: what is left of it.
    pub fn end(&mut self) -> VecDeque<T> {
        self.keep = None;
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_are_kept_and_what_follows_is_shown_at_once() {
        let mut tail = Tail::new(Some(2));
        assert!((1..=5).all(|n| tail.take(n).is_none()));
        assert_eq!(tail.end(), [4, 5]);
        assert_eq!((tail.take(6), tail.end()), (Some(6), VecDeque::new()));
        assert_eq!(Tail::new(None).take(1), Some(1));
        let mut none = Tail::new(Some(0));
        assert_eq!((none.take(1), none.end()), (None, VecDeque::new()));
    }
}
