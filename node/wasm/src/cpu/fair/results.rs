//! Delivers the results of a service with a backlog in batches.
//!
//! Each result wakes a thread of higher priority, which interrupts a guest and displaces its code from the
//! CPU's caches. For an interpreter, that costs a considerable part of a call.

use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Results that have been held for this long are delivered before the next time slice.
const HOLD_TIME_MAX: Duration = Duration::from_millis(10);

/// Wakes a guest's caller when dropped. A caller that wakes earlier, as at its deadline, also finds the result.
pub(super) type Delivery = oneshot::Sender<()>;

/// The undelivered results of one of the pool's threads. They all belong to one service.
#[derive(Default)]
pub(super) struct HeldResults {
    results: Vec<(Instant, Delivery)>,
}

impl HeldResults {
    pub(super) fn push(&mut self, now: Instant, delivery: Delivery) {
        self.results.push((now, delivery));
    }

    /// Returns whether the results must be delivered before the thread continues. `backlog` is the number of
    /// the service's calls that wait for each thread, or 0 if it is not that service's turn.
    pub(super) fn are_due(&self, now: Instant, backlog: usize) -> bool {
        self.results
            .first()
            .is_some_and(|(since, _)| self.results.len() >= backlog || now - *since >= HOLD_TIME_MAX)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    pub(super) fn deliver(&mut self) {
        self.results.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_held_only_briefly_and_behind_a_longer_backlog() {
        let (mut held, start) = (HeldResults::default(), Instant::now());
        assert!(!held.are_due(start, 0));
        held.push(start, oneshot::channel().0);
        assert_eq!([0, 1, 2].map(|backlog| held.are_due(start, backlog)), [true, true, false]);
        held.push(start + HOLD_TIME_MAX / 2, oneshot::channel().0);
        assert_eq!([2, 3].map(|backlog| held.are_due(start + HOLD_TIME_MAX / 2, backlog)), [true, false]);
        assert!(held.are_due(start + HOLD_TIME_MAX, 100));
    }
}
