//! Batching of rounds. A round that is requested while others are in progress waits briefly for them, and
//! then starts in one batch with the other waiting rounds. A busy node therefore sends few messages and
//! rarely flushes its disk, while sequential operations never wait.

use super::RegisterId;
use orbweave_model::Mono;
use std::time::Duration;

/// Maximum time for which a round waits for the previous batch.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// The batching state of either reads or writes. They are separate so that reads do not wait for disk writes.
#[derive(Debug, Default)]
struct BatchQueue {
    waiting: Vec<RegisterId>,
    /// Time at which the waiting rounds start even if the previous batch has not finished.
    due: Mono,
    /// Number of the most recently started batch. `unfinished_rounds` counts its rounds that are still in
    /// progress.
    batch: u64,
    unfinished_rounds: usize,
}

/// Identifies a batch of rounds: whether it consists of reads, and its number.
pub(super) type RoundBatch = (bool, u64);

#[derive(Debug, Default)]
pub(super) struct Batching {
    reads: BatchQueue,
    writes: BatchQueue,
}

impl Batching {
    fn queue_mut(&mut self, reads: bool) -> &mut BatchQueue {
        if reads { &mut self.reads } else { &mut self.writes }
    }

    /// Queues a register for the next batch of reads or writes.
    pub fn add(&mut self, now: Mono, reads: bool, register: RegisterId) {
        let queue = self.queue_mut(reads);
        if queue.waiting.is_empty() {
            queue.due = now + WAIT_MAX;
        }
        queue.waiting.push(register);
    }

    /// Returns the next batch that is ready to start, and its registers.
    pub fn take_ready(&mut self, now: Mono) -> Option<(RoundBatch, Vec<RegisterId>)> {
        for reads in [true, false] {
            let queue = self.queue_mut(reads);
            if !queue.waiting.is_empty() && (queue.unfinished_rounds == 0 || queue.due <= now) {
                (queue.batch, queue.unfinished_rounds) = (queue.batch + 1, 0);
                return Some(((reads, queue.batch), std::mem::take(&mut queue.waiting)));
            }
        }
        None
    }

    /// Records that a round of a batch has started.
    pub fn on_round_started(&mut self, (reads, batch): RoundBatch) {
        let queue = self.queue_mut(reads);
        queue.unfinished_rounds += usize::from(queue.batch == batch);
    }

    /// Records that a round of a batch has finished.
    pub fn on_round_finished(&mut self, (reads, batch): RoundBatch) {
        let queue = self.queue_mut(reads);
        queue.unfinished_rounds = queue.unfinished_rounds.saturating_sub(usize::from(queue.batch == batch));
    }

    /// Returns the time at which waiting rounds start even if the previous batch has not finished.
    pub fn next_due(&self) -> Option<Mono> {
        let queues = [&self.reads, &self.writes].into_iter();
        queues.filter(|queue| !queue.waiting.is_empty()).map(|queue| queue.due).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::WorkloadName;

    #[test]
    fn queued_rounds_start_when_the_previous_batch_finishes_or_after_a_short_delay() {
        let mut batching = Batching::default();
        let register = |key: &str| {
            let workload: WorkloadName = "shop".parse().unwrap();
            (workload, (String::new(), key.to_owned()))
        };
        let (now, later) = (Mono(0), Mono(0) + WAIT_MAX);
        let keys = |ready: Option<(RoundBatch, Vec<RegisterId>)>| {
            ready.map(|(_, ready)| ready.into_iter().map(|(_, (_, key))| key).collect::<Vec<_>>())
        };
        batching.add(now, false, register("a"));
        let (batch, ready) = batching.take_ready(now).unwrap();
        assert_eq!(ready, [register("a")]);
        batching.on_round_started(batch);
        batching.add(now, false, register("b"));
        batching.add(now, false, register("c"));
        assert_eq!(batching.take_ready(now), None);
        batching.add(now, true, register("d"));
        assert_eq!(
            keys(batching.take_ready(now)),
            Some(vec!["d".to_owned()]),
            "reads do not wait for writes"
        );
        batching.on_round_finished(batch);
        assert_eq!(keys(batching.take_ready(now)), Some(vec!["b".to_owned(), "c".to_owned()]));
        batching.on_round_started((false, 2));
        batching.add(now, false, register("e"));
        batching.on_round_finished(batch);
        assert_eq!((batching.take_ready(now), batching.next_due()), (None, Some(later)));
        assert_eq!(keys(batching.take_ready(later)), Some(vec!["e".to_owned()]));
        assert_eq!(batching.next_due(), None);
    }
}
