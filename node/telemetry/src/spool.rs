//! Keeps records on the disk while they cannot be exported. The spool always holds older records than the queue.

use crate::otlp::Source;
use crate::queue::{Queue, Record, Signal};
use futures::future::BoxFuture;
use minicbor::bytes::ByteSlice;
use std::time::Duration;
use tokio::time::Instant;

/// Time between two writes to the spool while records wait.
pub(crate) const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A durable queue of records for each signal.
pub trait Spool: Send + Sync {
    /// Appends records, and drops the oldest above `bytes_max`. Returns whether the records are durable.
    fn append(&self, signal: Signal, records: Vec<Vec<u8>>, bytes_max: u64) -> BoxFuture<'_, bool>;

    /// Returns the oldest records, up to about `bytes_max`.
    fn read(&self, signal: Signal, bytes_max: u64) -> BoxFuture<'_, Option<SpoolHead>>;
}

/// The state of one signal's spool.
#[derive(Default)]
pub struct SpoolHead {
    /// The size of all records.
    pub bytes: u64,
    /// The number of records that were dropped since the node started.
    pub lost_count: u64,
    /// The oldest records. There are none while they are being read from the disk.
    pub records: Vec<Vec<u8>>,
    /// Removes these records when it is awaited.
    pub removal: Option<BoxFuture<'static, ()>>,
}

/// Moves one signal's records from its queue to the spool, and reads them back.
pub(crate) struct Spooler<'a> {
    spool: Option<&'a dyn Spool>,
    signal: Signal,
    queue: &'a Queue,
    /// Whether the spool is known to be empty, so that exports need not query it.
    is_empty: bool,
    saved_at: Instant,
}

impl<'a> Spooler<'a> {
    pub fn new(spool: Option<&'a dyn Spool>, signal: Signal, queue: &'a Queue) -> Self {
        let spool = spool.filter(|_| signal != Signal::AccessLog);
        Self { spool, signal, queue, is_empty: false, saved_at: Instant::now() }
    }

    /// Moves the queued records to the spool. Those that it refuses stay in the queue.
    pub async fn save(&mut self) {
        let Some(spool) = self.spool else { return };
        self.saved_at = Instant::now();
        loop {
            let is_last = !self.queue.has_batch();
            let batch = self.queue.lend_batch();
            if batch.records.is_empty() {
                break;
            }
            self.is_empty = false;
            let records = batch.records.iter().map(encode).collect();
            if !spool.append(self.signal, records, self.queue.bytes_max as u64).await {
                break;
            }
            batch.remove();
            if is_last {
                break;
            }
        }
        self.read(0).await;
    }

    pub async fn save_if_due(&mut self) {
        if self.saved_at.elapsed() >= SAVE_INTERVAL || self.queue.has_batch() {
            self.save().await;
        }
    }

    /// Updates the spool's metrics, and returns its oldest records unless it is empty.
    pub async fn read(&mut self, bytes_max: usize) -> Option<SpoolHead> {
        let head = self.spool.filter(|_| !self.is_empty)?.read(self.signal, bytes_max as u64).await?;
        let mut state = self.queue.lock();
        (state.spooled_bytes, state.spool_overflowed) = (head.bytes, head.lost_count);
        self.is_empty = head.bytes == 0;
        (!self.is_empty).then_some(head)
    }
}

/// Later versions read these bytes from the disk.
fn encode((source, bytes): &Record) -> Vec<u8> {
    let bytes: &ByteSlice = bytes.as_slice().into();
    minicbor::to_vec((&*source.service, source.scope.as_deref(), bytes)).unwrap_or_default()
}

pub(crate) fn decode(stored: &[u8]) -> Option<Record> {
    let (service, scope, bytes): (&str, Option<(String, String)>, &ByteSlice) =
        minicbor::decode(stored).ok()?;
    Some((Source { service: service.into(), scope: scope.map(Box::new) }, bytes.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_spooled_records_is_stable() {
        let source = Source { service: "a".into(), scope: Some(Box::new(("b".into(), "c".into()))) };
        let (record, stored) = ((source, vec![7]), b"\x83\x61a\x82\x61b\x61c\x41\x07");
        assert_eq!(encode(&record), stored);
        assert_eq!(decode(stored), Some(record));
        assert_eq!(decode(&stored[..5]), None);
    }
}
