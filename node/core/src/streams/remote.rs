//! Puts the fragments of a session together.

use crate::messaging::envelope::PACK_BYTES_MAX;
use crate::messaging::session::Parcel;
use orbweave_model::{NodeId, wire};
use std::collections::BTreeMap;

/// The memory above which further fragments are ignored.
const BUFFER_BYTES_MAX: usize = 3 << 20;
/// Maximum number of fragments that wait for an earlier one.
const EARLY_FRAGMENTS_MAX: usize = 256;
const PARCEL_BYTES_MAX: usize = PACK_BYTES_MAX + 64;

/// The receiving end of a session.
#[derive(Debug)]
pub(crate) struct Remote {
    pub peer: NodeId,
    pub session: u64,
    pub received: u64,
    /// The received bytes that are not unpacked yet.
    buffer: Vec<u8>,
    early: BTreeMap<u64, Vec<u8>>,
    /// The bytes and the offset in the last acknowledgement, and the size of the messages finished since.
    pub acked: (u64, u64),
    pub finished_bytes: u64,
    pub is_ack_due: bool,
}

impl Remote {
    pub fn new(peer: NodeId, session: u64) -> Self {
        let (buffer, early) = Default::default();
        Self {
            peer,
            session,
            received: 0,
            buffer,
            early,
            acked: (0, 0),
            finished_bytes: 0,
            is_ack_due: false,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.buffer.len() + self.early.values().map(Vec::len).sum::<usize>()
    }

    pub fn add(&mut self, offset: u64, bytes: Vec<u8>) {
        let is_early = offset > self.received;
        if self.memory_bytes() + bytes.len() > BUFFER_BYTES_MAX
            || (is_early && self.early.len() >= EARLY_FRAGMENTS_MAX)
        {
            return;
        }
        // The sender repeats bytes only if it has missed an acknowledgement.
        self.is_ack_due |= offset < self.received;
        self.early.insert(offset, bytes);
        while let Some(first) = self.early.first_entry().filter(|first| *first.key() <= self.received) {
            let (offset, bytes) = first.remove_entry();
            let new = usize::try_from(self.received - offset)
                .ok()
                .and_then(|known| bytes.get(known..))
                .unwrap_or_default();
            self.buffer.extend_from_slice(new);
            self.received += new.len() as u64;
        }
    }

    /// Removes the next parcel, if it is complete. The inner `None` is a malformed one.
    pub fn take_parcel(&mut self) -> Option<Option<Parcel>> {
        let (length, rest) = self.buffer.split_first_chunk()?;
        let length = u32::from_be_bytes(*length) as usize;
        if length > PARCEL_BYTES_MAX {
            return Some(None);
        }
        let parcel = wire::decode_open("a parcel", rest.get(..length)?, PARCEL_BYTES_MAX).ok();
        self.buffer = self.buffer.split_off(4 + length);
        Some(parcel)
    }
}
