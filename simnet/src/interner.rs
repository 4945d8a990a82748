//! Interns byte strings, so that data held by many hosts is stored only once.

use crate::lookup::Lookup;
use orbweave_model::Hash;
use std::sync::Arc;

/// A pool of byte strings keyed by hash. Entries that are no longer referenced are removed periodically.
#[derive(Debug, Default)]
pub(crate) struct BytesInterner {
    entries: Lookup<Hash, Arc<[u8]>>,
    cleanup_threshold: usize,
}

/// Minimum number of interned byte strings at which unreferenced strings are removed.
const CLEANUP_THRESHOLD_MIN: usize = 16_384;

impl BytesInterner {
    /// Returns a shared copy of `bytes`, reusing an existing one if possible.
    pub fn intern(&mut self, bytes: &[u8]) -> Arc<[u8]> {
        if self.entries.len() >= self.cleanup_threshold.max(CLEANUP_THRESHOLD_MIN) {
            self.entries.retain(|bytes| Arc::strong_count(bytes) > 1);
            self.cleanup_threshold = self.entries.len() * 2;
        }
        self.entries.get_or_insert_with(Hash::of(bytes), || bytes.into()).clone()
    }
}
