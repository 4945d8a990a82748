//! A queue of encoded records with a limit in bytes. When it is full, the oldest records are dropped.

use crate::otlp::Source;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The memory that a record needs besides its bytes.
const RECORD_OVERHEAD_BYTES: usize = 96;
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// A kind of telemetry. Each has its own queue, so that one cannot displace another. The spool stores
/// the numbers of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Traces,
    Metrics,
    Logs,
    AccessLog,
}

impl Signal {
    pub const ALL: [Self; 4] = [Self::Traces, Self::Metrics, Self::Logs, Self::AccessLog];

    pub fn label(self) -> &'static str {
        ["traces", "metrics", "logs", "access-log"][self as usize]
    }
}

pub(crate) type Record = (Source, Vec<u8>);

pub(crate) struct Queue {
    pub bytes_max: usize,
    /// Notified when a whole batch is waiting.
    pub batch_ready: Notify,
    state: Mutex<QueueState>,
}

#[derive(Default)]
pub(crate) struct QueueState {
    records: VecDeque<Record>,
    pub bytes: usize,
    pub exported: u64,
    /// The numbers of records that did not fit, that the collector rejected, and that exceeded a guest's limits.
    pub overflowed: u64,
    pub rejected: u64,
    pub over_limit: u64,
    /// The size of the spool, and the number of records that it dropped.
    pub spooled_bytes: u64,
    pub spool_overflowed: u64,
    /// The error of the latest export, if it failed.
    pub error: Option<String>,
}

impl Queue {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, batch_ready: Notify::new(), state: Mutex::default() }
    }

    pub fn push(&self, record: Record) {
        let mut state = self.lock();
        let before = state.bytes;
        if size(&record) > self.bytes_max {
            state.overflowed += 1;
            return;
        }
        state.bytes += size(&record);
        state.records.push_back(record);
        self.drop_excess(&mut state);
        if (before..state.bytes).contains(&self.batch_bytes()) {
            self.batch_ready.notify_one();
        }
    }

    /// Removes the oldest records, up to about the size of one request.
    pub fn take_batch(&self) -> Vec<Record> {
        let (mut state, mut batch) = (self.lock(), Vec::new());
        let remaining = state.bytes.saturating_sub(self.batch_bytes());
        while state.bytes > remaining
            && let Some(record) = state.records.pop_front()
        {
            state.bytes -= size(&record);
            batch.push(record);
        }
        batch
    }

    /// Takes the oldest records, which return to the queue unless they are removed.
    pub fn lend_batch(&self) -> Batch<'_> {
        Batch { queue: self, records: self.take_batch() }
    }

    /// Puts back a batch that could not be sent.
    pub fn restore(&self, batch: Vec<Record>) {
        let mut state = self.lock();
        for record in batch.into_iter().rev() {
            state.bytes += size(&record);
            state.records.push_front(record);
        }
        self.drop_excess(&mut state);
    }

    pub fn has_batch(&self) -> bool {
        self.lock().bytes > self.batch_bytes()
    }

    pub fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn batch_bytes(&self) -> usize {
        BATCH_BYTES_MAX.min(self.bytes_max / 4)
    }

    fn drop_excess(&self, state: &mut QueueState) {
        while state.bytes > self.bytes_max
            && let Some(oldest) = state.records.pop_front()
        {
            state.bytes -= size(&oldest);
            state.overflowed += 1;
        }
    }
}

/// Records that are being exported or spooled. Dropping the batch puts them back.
pub(crate) struct Batch<'a> {
    queue: &'a Queue,
    pub records: Vec<Record>,
}

impl Batch<'_> {
    pub fn remove(mut self) {
        self.records.clear();
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.queue.restore(std::mem::take(&mut self.records));
    }
}

fn size((source, bytes): &Record) -> usize {
    RECORD_OVERHEAD_BYTES
        + bytes.len()
        + source.scope.as_ref().map_or(0, |scope| scope.0.len() + scope.1.len())
}
