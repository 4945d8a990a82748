//! The limits of a database, which follow from the size of its store.

use super::{CHUNK_BYTES, PAGE_BYTES};
use std::time::Duration;

const MIB: u64 = 1 << 20;
/// The smallest store that can hold a database.
pub const STORE_BYTES_MIN: u64 = 4 * MIB;
/// The largest store that a database uses.
pub const STORE_BYTES_MAX: u64 = 64 << 30;

/// The limits of one database. All nodes should use the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of the SQLite file. The rest of the store is reserved for the log and for compaction, so
    /// that rows can be deleted from a full database.
    pub database_bytes: u64,
    /// Maximum size of the bytes that one transaction changes.
    pub transaction_bytes: u64,
    /// Maximum size of the pages that one transaction touches, which stay in memory until it ends.
    pub dirty_bytes: u64,
    /// Size of the log from which new transactions wait for compaction.
    pub log_bytes: u64,
    /// Maximum number of chunks that one step of compaction rewrites.
    pub step_chunks: usize,
    /// Maximum memory that SQLite allocates for one connection. The one writer also gets its journal.
    pub memory_bytes: u64,
    /// Maximum memory of one statement's result.
    pub result_bytes: u64,
    /// Time after which an open transaction is rolled back, if others wait to write.
    pub blocking_time: Duration,
}

impl Limits {
    /// Returns the limits that keep a database within a store of the given size.
    pub fn for_store(store_bytes: u64) -> Self {
        let store_bytes = store_bytes.clamp(STORE_BYTES_MIN, STORE_BYTES_MAX);
        let reserve = (store_bytes / 2).min(192 * MIB);
        Self {
            database_bytes: store_bytes - reserve - store_bytes / 128,
            transaction_bytes: (reserve / 2).min(64 * MIB),
            dirty_bytes: 64 * MIB,
            log_bytes: (reserve / 4).min(32 * MIB),
            step_chunks: (reserve / 32 / CHUNK_BYTES as u64).clamp(1, 64) as usize,
            memory_bytes: 64 * MIB,
            result_bytes: 16 * MIB,
            blocking_time: Duration::from_secs(10),
        }
    }

    /// Returns the size of the log from which it is compacted. A longer log shares the cost of rewriting a
    /// chunk among more changes.
    pub(crate) fn compaction_bytes(&self, page_count: u32) -> u64 {
        (u64::from(page_count) * PAGE_BYTES as u64 / 4).max(256 << 10).min(self.log_bytes / 2)
    }
}
