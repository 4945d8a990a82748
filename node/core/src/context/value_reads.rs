//! Schedules the disk reads of values that are not in memory.
//!
//! A request that needs such values is handled again once they have arrived. To its sender, that is the same as a
//! delay in the network, so a request may also be dropped: the sender retries.

use super::Context;
use crate::interface::Output;
use crate::io::BatchId;
use crate::peer_message::PeerMessage;
use crate::protocol::stored_value::StoredValue;
use orbweave_model::{Hash, Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// No further read starts while this many are running, or while they are for this many bytes.
const RUNNING_READS_MAX: usize = 16;
const RUNNING_READ_BYTES_MAX: u64 = 4 << 20;
/// Maximum memory of all reads, with their requests.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// Number of times that one request can wait for the disk. Its values may change during each read.
const READS_PER_REQUEST_MAX: u8 = 8;
/// A proposer repeats its request several times in this period, for as long as it needs the response.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct ValueReads {
    /// The last durable batch. Values in later ones cannot be read from the disk.
    pub durable_batch: BatchId,
    /// The bytes that have entered the value cache since it was last trimmed.
    pub bytes_since_trim: u64,
    /// The number of earlier reads for the request that is being handled.
    pub earlier_read_count: u8,
    /// The share of the node's memory that the keys of stores use.
    pub key_memory_percent: u64,
    /// The reads that wait or run, by a hash of their values. All requests for the same values share one read.
    reads: BTreeMap<Hash, ValueRead>,
    memory_bytes: usize,
    waiting: VecDeque<Hash>,
    running: BTreeMap<u64, Hash>,
    last_id: u64,
}

#[derive(Debug)]
pub(crate) struct ValueRead {
    pub values: Vec<StoredValue>,
    /// The requests to handle again, in the order of their arrival.
    pub requests: Vec<ParkedRequest>,
    /// Whether a copy that this node receives waits for the values.
    pub resumes_copies: bool,
    last_requested_at: Mono,
}

#[derive(Debug)]
pub(crate) struct ParkedRequest {
    pub from: NodeId,
    pub encoded: Vec<u8>,
    pub read_count: u8,
}

impl ParkedRequest {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.encoded.len()
    }
}

impl ValueRead {
    fn value_bytes(&self) -> u64 {
        self.values.iter().map(|value| u64::from(value.size_bytes)).sum()
    }

    fn memory_bytes(&self) -> usize {
        let values = self.values.iter().map(|of| size_of::<StoredValue>() + of.key.0.len() + of.key.1.len());
        size_of::<Self>() + values.chain(self.requests.iter().map(ParkedRequest::memory_bytes)).sum::<usize>()
    }

    /// Copies ask for many values, and repeat their requests less often.
    fn is_abandoned(&self, now: Mono) -> bool {
        self.values.len() == 1 && !self.resumes_copies && now.since(self.last_requested_at) > ABANDONED_AFTER
    }
}

fn hash_of(values: &[StoredValue]) -> Hash {
    let mut bytes = Vec::new();
    for value in values {
        let key = value.disk_key();
        let numbers = [key.len() as u64, value.ballot.0, value.ballot.1, value.checksum.into()];
        bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes).chain(key));
    }
    Hash::of(&bytes)
}

impl ValueReads {
    /// Adds a request to the read of `values`. Without a request, this node's copies wait for it.
    fn add(&mut self, now: Mono, values: Vec<StoredValue>, request: Option<(NodeId, Vec<u8>)>) {
        let earlier = if request.is_some() { self.earlier_read_count } else { 0 };
        if earlier >= READS_PER_REQUEST_MAX || self.memory_bytes >= MEMORY_BYTES_MAX {
            return;
        }
        let hash = hash_of(&values);
        let read = self.reads.entry(hash).or_insert_with(|| {
            let read =
                ValueRead { values, requests: Vec::new(), resumes_copies: false, last_requested_at: now };
            self.memory_bytes += read.memory_bytes();
            self.waiting.push_back(hash);
            read
        });
        read.last_requested_at = now;
        read.resumes_copies |= request.is_none();
        if let Some((from, encoded)) = request
            && !read.requests.iter().any(|parked| parked.from == from && parked.encoded == encoded)
        {
            let parked = ParkedRequest { from, encoded, read_count: earlier + 1 };
            self.memory_bytes += parked.memory_bytes();
            read.requests.push(parked);
        }
    }

    fn remove(&mut self, hash: &Hash) -> Option<ValueRead> {
        self.reads.remove(hash).inspect(|read| self.memory_bytes -= read.memory_bytes())
    }

    fn finish(&mut self, id: u64) -> Option<ValueRead> {
        let hash = self.running.remove(&id)?;
        self.remove(&hash)
            .inspect(|read| self.bytes_since_trim += read.value_bytes() + read.memory_bytes() as u64)
    }

    /// Returns the next read to start, if it is its turn.
    fn poll_start(&mut self, now: Mono) -> Option<(u64, Vec<StoredValue>)> {
        let running = self.running.values().filter_map(|hash| self.reads.get(hash));
        if self.running.len() >= RUNNING_READS_MAX
            || running.map(ValueRead::value_bytes).sum::<u64>() >= RUNNING_READ_BYTES_MAX
        {
            return None;
        }
        loop {
            let hash = self.waiting.pop_front()?;
            match self.reads.get(&hash).filter(|read| !read.is_abandoned(now)) {
                Some(read) => {
                    self.last_id += 1;
                    self.running.insert(self.last_id, hash);
                    return Some((self.last_id, read.values.clone()));
                }
                None => _ = self.remove(&hash),
            }
        }
    }
}

impl Context {
    /// Reads values into memory, and then handles `request` again.
    pub fn read_values(&mut self, values: Vec<StoredValue>, request: Option<(NodeId, PeerMessage)>) {
        self.value_reads.add(self.now.mono, values, request.map(|(from, message)| (from, message.encode())));
        self.start_waiting_reads();
    }

    /// Removes a read that the driver has finished.
    pub fn finish_value_read(&mut self, id: u64) -> Option<ValueRead> {
        let read = self.value_reads.finish(id);
        self.start_waiting_reads();
        read
    }

    fn start_waiting_reads(&mut self) {
        while let Some((id, values)) = self.value_reads.poll_start(self.now.mono) {
            self.emit(Output::ReadValues { id, values });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::register::Ballot;
    use crate::protocol::stored_value::CopyRole;

    fn request(reads: &mut ValueReads, now: Mono, key: usize, request: u8) {
        let value = StoredValue {
            role: CopyRole::Voter,
            workload: "kv".parse().unwrap(),
            key: ("default@1".to_owned(), key.to_string()),
            ballot: Ballot(1, 1),
            checksum: 7,
            size_bytes: 10,
        };
        let from = orbweave_trust::SecretKey::from_bytes([1; 32]).node_id();
        reads.add(now, vec![value], Some((from, vec![request])));
    }

    #[test]
    fn requests_for_one_value_share_a_read() {
        let mut reads = ValueReads::default();
        [1, 2, 1].into_iter().for_each(|body| request(&mut reads, Mono(0), 0, body));
        let (id, _) = reads.poll_start(Mono(0)).unwrap();
        request(&mut reads, Mono(0), 0, 3);
        assert!(reads.poll_start(Mono(0)).is_none());
        let bodies: Vec<u8> = reads.finish(id).unwrap().requests.iter().map(|of| of.encoded[0]).collect();
        assert_eq!((bodies, reads.memory_bytes), (vec![1, 2, 3], 0));
    }

    #[test]
    fn a_slow_disk_skips_the_reads_that_were_not_requested_again() {
        let mut reads = ValueReads::default();
        (0..100).for_each(|key| request(&mut reads, Mono(0), key, 1));
        assert_eq!(std::iter::from_fn(|| reads.poll_start(Mono(0))).count(), RUNNING_READS_MAX);
        let later = Mono(0) + 2 * ABANDONED_AFTER;
        request(&mut reads, later, 70, 1);
        (1..=RUNNING_READS_MAX as u64).for_each(|id| _ = reads.finish(id));
        let started: Vec<_> = std::iter::from_fn(|| reads.poll_start(later)).collect();
        assert_eq!(started.iter().map(|(_, values)| &values[0].key.1).collect::<Vec<_>>(), ["70"]);
        reads.finish(started[0].0);
        assert_eq!(reads.memory_bytes, 0);
    }
}
