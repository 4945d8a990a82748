//! Cursors for lists of keys that guests read in pages.

use std::collections::BTreeMap;

/// Cursors that stay valid. Older ones expire.
const CURSORS_MAX: usize = 1_024;

/// The positions behind the most recent pages, by the cursor that came with each.
#[derive(Debug)]
pub struct Cursors<T> {
    positions: BTreeMap<u64, T>,
    count: u64,
}

impl<T> Default for Cursors<T> {
    fn default() -> Self {
        Self { positions: BTreeMap::new(), count: 0 }
    }
}

impl<T> Cursors<T> {
    /// Stores a position, and returns its cursor.
    pub fn keep(&mut self, next: T) -> u64 {
        self.count += 1;
        self.positions.insert(self.count, next);
        if self.positions.len() > CURSORS_MAX {
            self.positions.pop_first();
        }
        self.count
    }

    /// The position of a cursor, which stays valid. The error is for the guest.
    #[doc(hidden)]
    pub fn get(&self, cursor: u64) -> Result<T, String>
    where
        T: Clone,
    {
        self.positions.get(&cursor).cloned().ok_or_else(expired)
    }

    /// Removes a cursor, and returns its position. The error is for the guest.
    pub fn take(&mut self, cursor: u64) -> Result<T, String> {
        self.positions.remove(&cursor).ok_or_else(expired)
    }
}

fn expired() -> String {
    "this cursor has expired, or comes from another node: list the keys from the start".to_owned()
}
