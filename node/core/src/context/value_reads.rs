//! Schedules the disk reads of values that are not in memory.
//!
//! A request that needs such values is handled again once they have arrived. To its sender, that is the same as a
//! delay in the network, so a request may also be dropped: the sender retries.

use super::Context;
use crate::interface::Output;
use crate::io::BatchId;
use crate::peer_message::PeerMessage;
use crate::protocol::stored_value::StoredValue;
use orbweave_model::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// No further read starts while this many are running, or while they are for this many bytes.
const RUNNING_READS_MAX: usize = 16;
const RUNNING_READ_BYTES_MAX: u64 = 4 << 20;
/// Maximum memory of the reads that wait for their turn, with their requests.
const WAITING_MEMORY_BYTES_MAX: usize = 8 << 20;
/// Number of times that one request can wait for the disk. Its values may change during each read.
const READS_PER_REQUEST_MAX: u8 = 8;

#[derive(Debug, Default)]
pub(crate) struct ValueReads {
    /// The last durable batch. Values in later ones cannot be read from the disk.
    pub durable_batch: BatchId,
    /// The bytes that have entered the value cache since it was last trimmed.
    pub bytes_since_trim: u64,
    /// The number of earlier reads for the request that is being handled.
    pub earlier_read_count: u8,
    waiting: VecDeque<ValueRead>,
    waiting_memory_bytes: usize,
    running: BTreeMap<u64, ValueRead>,
    last_id: u64,
}

#[derive(Debug)]
pub(crate) struct ValueRead {
    pub values: Vec<StoredValue>,
    /// The sender and the encoding of the request to handle again, or `None` if a copy of a store waits.
    pub request: Option<(NodeId, Vec<u8>)>,
    pub read_count: u8,
}

impl ValueRead {
    pub fn value_bytes(&self) -> u64 {
        self.values.iter().map(|value| u64::from(value.size_bytes)).sum()
    }

    fn memory_bytes(&self) -> usize {
        let values = self.values.iter().map(|of| size_of::<StoredValue>() + of.key.0.len() + of.key.1.len());
        size_of::<Self>() + values.sum::<usize>() + self.request.as_ref().map_or(0, |(_, bytes)| bytes.len())
    }
}

impl Context {
    /// Reads values into memory, and then handles `request` again.
    pub fn read_values(&mut self, values: Vec<StoredValue>, request: Option<(NodeId, PeerMessage)>) {
        let reads = &mut self.value_reads;
        let earlier = if request.is_some() { reads.earlier_read_count } else { 0 };
        if earlier < READS_PER_REQUEST_MAX && reads.waiting_memory_bytes < WAITING_MEMORY_BYTES_MAX {
            let request = request.map(|(from, message)| (from, message.encode()));
            let read = ValueRead { values, request, read_count: earlier + 1 };
            reads.waiting_memory_bytes += read.memory_bytes();
            reads.waiting.push_back(read);
            self.start_waiting_reads();
        }
    }

    /// Removes a read that the driver has finished.
    pub fn finish_value_read(&mut self, id: u64) -> Option<ValueRead> {
        let read = self.value_reads.running.remove(&id)?;
        self.value_reads.bytes_since_trim += read.value_bytes() + read.memory_bytes() as u64;
        self.start_waiting_reads();
        Some(read)
    }

    fn start_waiting_reads(&mut self) {
        while self.value_reads.running.len() < RUNNING_READS_MAX
            && self.value_reads.running.values().map(ValueRead::value_bytes).sum::<u64>() < RUNNING_READ_BYTES_MAX
            && let Some(read) = self.value_reads.waiting.pop_front()
        {
            let reads = &mut self.value_reads;
            reads.waiting_memory_bytes -= read.memory_bytes();
            reads.last_id += 1;
            let output = Output::ReadValues { id: reads.last_id, values: read.values.clone() };
            reads.running.insert(reads.last_id, read);
            self.emit(output);
        }
    }
}
