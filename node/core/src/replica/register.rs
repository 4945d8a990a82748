//! One register of a replica. Its contents may be only on disk; the rest is always in memory.

use super::sizes::{bytes_counted_toward_limit, entry_size, estimate_wire_bytes};
use super::{RegisterKey, checksum_of};
use crate::io::BatchId;
use crate::register::{Ballot, Content};
use orbweave_model::Wall;

#[derive(Debug)]
pub(crate) struct Register {
    pub(super) promised_ballot: Ballot,
    pub accepted_ballot: Ballot,
    /// `None` while the contents are only on disk.
    pub(super) content: Option<Box<Content>>,
    pub content_checksum: u32,
    pub(super) value_bytes: Option<u32>,
    mark_count: u8,
    pub expires: Option<Wall>,
    pub(super) bytes_counted_toward_limit: u64,
    /// The batch of disk writes that makes the register's contents durable.
    pub disk_write_batch: BatchId,
    /// The register's place in the [value cache](super::cache), or 0.
    pub(super) cache_position: u64,
    /// Bitmask of the source nodes that listed this register's key during a store copy.
    /// `ballot_confirmed_by_sources_mask` is the subset that also listed the same ballot.
    pub(super) listed_by_sources_mask: u16,
    pub(super) ballot_confirmed_by_sources_mask: u16,
    /// Whether the current copy has stored the register under a ballot that no source has.
    pub(super) has_own_ballot: bool,
    /// The monotonic time of the first cleanup scan since the last promise or write, or `u32::MAX`.
    pub(super) first_scanned_at_s: u32,
}

/// The contents of a register are not in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OnlyOnDisk;

impl Register {
    pub(super) fn new(
        key: &RegisterKey,
        (accepted_ballot, promised_ballot): (Ballot, Ballot),
        content: Content,
        disk_write_batch: BatchId,
    ) -> Self {
        debug_assert!(promised_ballot >= accepted_ballot, "a register accepted more than it promised");
        Self {
            promised_ballot,
            accepted_ballot,
            content_checksum: checksum_of(&content),
            value_bytes: content.value.as_ref().map(|value| u32::try_from(value.len()).unwrap_or(u32::MAX)),
            mark_count: u8::try_from(content.marks.len()).unwrap_or(u8::MAX),
            expires: content.expires,
            bytes_counted_toward_limit: bytes_counted_toward_limit(key, &content),
            content: Some(Box::new(content)),
            disk_write_batch,
            cache_position: 0,
            listed_by_sources_mask: 0,
            ballot_confirmed_by_sources_mask: 0,
            has_own_ballot: false,
            first_scanned_at_s: u32::MAX,
        }
    }

    /// Returns the contents. Those of tombstones and of container indexes are always in memory.
    pub fn content(&self) -> Result<&Content, OnlyOnDisk> {
        self.content.as_deref().ok_or(OnlyOnDisk)
    }

    pub fn has_value(&self) -> bool {
        self.value_bytes.is_some()
    }

    pub fn value_bytes(&self) -> usize {
        self.value_bytes.unwrap_or(0) as usize
    }

    pub fn size_bytes(&self, key: &RegisterKey) -> u64 {
        entry_size(key, self.value_bytes())
    }

    /// Returns an upper limit on the register's encoded size in a message.
    pub fn encoded_bytes_max(&self, key: &RegisterKey) -> u64 {
        estimate_wire_bytes(key, self.value_bytes(), self.mark_count.into())
    }

    /// Returns the memory that the contents use while they are in memory.
    pub(super) fn content_memory_bytes(&self) -> u64 {
        (size_of::<Content>() + self.value_bytes() + size_of::<(u64, u64)>() * usize::from(self.mark_count))
            as u64
    }
}
