//! Pagination cursors for key listings.

use std::collections::BTreeMap;

/// Maximum number of valid cursors. Older ones expire.
const CURSORS_MAX: usize = 1_024;

/// Maps the most recently issued cursors to the positions where their listings continue.
#[derive(Debug)]
pub struct Cursors<T> {
    positions: BTreeMap<u64, T>,
    last_cursor: u64,
}

impl<T> Default for Cursors<T> {
    fn default() -> Self {
        Self { positions: BTreeMap::new(), last_cursor: 0 }
    }
}

impl<T> Cursors<T> {
    /// Stores a position, and returns its cursor.
    pub fn keep(&mut self, next: T) -> u64 {
        self.last_cursor += 1;
        self.positions.insert(self.last_cursor, next);
        if self.positions.len() > CURSORS_MAX {
            self.positions.pop_first();
        }
        self.last_cursor
    }

    /// Returns the position of a cursor, which stays valid. The error is shown to the guest.
    #[doc(hidden)]
    pub fn get(&self, cursor: u64) -> Result<T, String>
    where
        T: Clone,
    {
        self.positions.get(&cursor).cloned().ok_or_else(expired_error)
    }

    /// Removes a cursor, and returns its position. The error is shown to the guest.
    pub fn take(&mut self, cursor: u64) -> Result<T, String> {
        self.positions.remove(&cursor).ok_or_else(expired_error)
    }
}

fn expired_error() -> String {
    "this cursor has expired, or comes from another node: list the keys from the start".to_owned()
}
