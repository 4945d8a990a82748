//! Pagination cursors for key listings.

use std::collections::BTreeMap;

/// Maximum number of pagination cursors that are valid at once. Beyond this limit, the oldest cursor expires.
const CURSORS_MAX: usize = 1_024;

/// Maps the most recently issued cursors to the positions where their listings continue.
#[derive(Debug)]
pub struct Cursors<T> {
    positions_by_cursor: BTreeMap<u64, T>,
    last_cursor: u64,
}

impl<T> Default for Cursors<T> {
    fn default() -> Self {
        Self { positions_by_cursor: BTreeMap::new(), last_cursor: 0 }
    }
}

impl<T> Cursors<T> {
    /// Stores the position at which a key listing continues, and returns a new cursor for that position.
    pub fn keep(&mut self, next: T) -> u64 {
        self.last_cursor += 1;
        self.positions_by_cursor.insert(self.last_cursor, next);
        if self.positions_by_cursor.len() > CURSORS_MAX {
            self.positions_by_cursor.pop_first();
        }
        self.last_cursor
    }

    /// Returns the listing position that `cursor` refers to, without invalidating the cursor. Fails with a
    /// message for the guest if the cursor is unknown.
    #[doc(hidden)]
    pub fn get(&self, cursor: u64) -> Result<T, String>
    where
        T: Clone,
    {
        self.positions_by_cursor.get(&cursor).cloned().ok_or_else(expired_cursor_message)
    }

    /// Removes `cursor`, and returns the listing position that it referred to. Fails with a message for the
    /// guest if the cursor is unknown.
    pub fn take(&mut self, cursor: u64) -> Result<T, String> {
        self.positions_by_cursor.remove(&cursor).ok_or_else(expired_cursor_message)
    }
}

fn expired_cursor_message() -> String {
    "this cursor has expired, or comes from another node: list the keys from the start".to_owned()
}
