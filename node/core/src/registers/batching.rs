//! Batching of Paxos rounds. A round that is requested while others are in progress waits briefly for them,
//! and then starts in one batch with the other waiting rounds. A busy node therefore sends few messages and
//! rarely flushes its disk, while sequential operations never wait.

use super::RegisterId;
use orbweave_model::Mono;
use std::time::Duration;

/// Maximum time for which a Paxos round waits for the previous batch of rounds to finish.
const PREVIOUS_BATCH_WAIT_MAX: Duration = Duration::from_millis(10);

/// The Paxos rounds that are waiting to start together in the next batch. Reads and writes have separate
/// queues, so that reads do not wait for disk writes.
#[derive(Debug, Default)]
struct PaxosRoundQueue {
    waiting_registers: Vec<RegisterId>,
    /// Time at which the waiting rounds start even if the previous batch has not finished.
    next_batch_start_deadline: Mono,
    /// Number of the most recently started batch. `unfinished_round_count` counts its rounds that are still in
    /// progress.
    latest_batch_number: u64,
    unfinished_round_count: usize,
}

/// Identifies a batch of Paxos rounds: a flag that is `true` for reads and `false` for writes, and the batch
/// number.
pub(super) type RoundBatchId = (bool, u64);

#[derive(Debug, Default)]
pub(super) struct RoundBatcher {
    read_queue: PaxosRoundQueue,
    write_queue: PaxosRoundQueue,
}

impl RoundBatcher {
    fn queue_mut(&mut self, is_read: bool) -> &mut PaxosRoundQueue {
        if is_read { &mut self.read_queue } else { &mut self.write_queue }
    }

    /// Queues a register for the next batch of reads or writes.
    pub fn enqueue_register(&mut self, now: Mono, is_read: bool, register: RegisterId) {
        let queue = self.queue_mut(is_read);
        if queue.waiting_registers.is_empty() {
            queue.next_batch_start_deadline = now + PREVIOUS_BATCH_WAIT_MAX;
        }
        queue.waiting_registers.push(register);
    }

    /// Returns the next batch that is ready to start, and its registers.
    pub fn take_ready_batch(&mut self, now: Mono) -> Option<(RoundBatchId, Vec<RegisterId>)> {
        for reads in [true, false] {
            let queue = self.queue_mut(reads);
            if !queue.waiting_registers.is_empty()
                && (queue.unfinished_round_count == 0 || queue.next_batch_start_deadline <= now)
            {
                (queue.latest_batch_number, queue.unfinished_round_count) =
                    (queue.latest_batch_number + 1, 0);
                return Some((
                    (reads, queue.latest_batch_number),
                    std::mem::take(&mut queue.waiting_registers),
                ));
            }
        }
        None
    }

    /// Records that a round of a batch has started.
    pub fn on_round_started(&mut self, (reads, batch): RoundBatchId) {
        let queue = self.queue_mut(reads);
        queue.unfinished_round_count += usize::from(queue.latest_batch_number == batch);
    }

    /// Records that a round of a batch has finished.
    pub fn on_round_finished(&mut self, (reads, batch): RoundBatchId) {
        let queue = self.queue_mut(reads);
        queue.unfinished_round_count =
            queue.unfinished_round_count.saturating_sub(usize::from(queue.latest_batch_number == batch));
    }

    /// Returns the time at which waiting rounds start even if the previous batch has not finished.
    pub fn next_due(&self) -> Option<Mono> {
        let queues = [&self.read_queue, &self.write_queue].into_iter();
        queues
            .filter(|queue| !queue.waiting_registers.is_empty())
            .map(|queue| queue.next_batch_start_deadline)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::WorkloadName;

    #[test]
    fn queued_rounds_start_when_the_previous_batch_finishes_or_after_a_short_delay() {
        let mut batching = RoundBatcher::default();
        let register = |key: &str| {
            let workload: WorkloadName = "shop".parse().unwrap();
            (workload, (String::new(), key.to_owned()))
        };
        let (now, later) = (Mono(0), Mono(0) + PREVIOUS_BATCH_WAIT_MAX);
        let keys = |ready: Option<(RoundBatchId, Vec<RegisterId>)>| {
            ready.map(|(_, ready)| ready.into_iter().map(|(_, (_, key))| key).collect::<Vec<_>>())
        };
        batching.enqueue_register(now, false, register("a"));
        let (batch, ready) = batching.take_ready_batch(now).unwrap();
        assert_eq!(ready, [register("a")]);
        batching.on_round_started(batch);
        batching.enqueue_register(now, false, register("b"));
        batching.enqueue_register(now, false, register("c"));
        assert_eq!(batching.take_ready_batch(now), None);
        batching.enqueue_register(now, true, register("d"));
        assert_eq!(
            keys(batching.take_ready_batch(now)),
            Some(vec!["d".to_owned()]),
            "reads do not wait for writes"
        );
        batching.on_round_finished(batch);
        assert_eq!(keys(batching.take_ready_batch(now)), Some(vec!["b".to_owned(), "c".to_owned()]));
        batching.on_round_started((false, 2));
        batching.enqueue_register(now, false, register("e"));
        batching.on_round_finished(batch);
        assert_eq!((batching.take_ready_batch(now), batching.next_due()), (None, Some(later)));
        assert_eq!(keys(batching.take_ready_batch(later)), Some(vec!["e".to_owned()]));
        assert_eq!(batching.next_due(), None);
    }
}
