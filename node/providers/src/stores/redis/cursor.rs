//! Ties the cursor of a key listing to the server process that issued it. Another process orders its keys
//! differently, so continuing there after a failover or a restart would miss keys without an error.
//!
//! The cursor that a guest gets is valid on every node: a tag of the process takes bits that Redis does not
//! use, below those of the shard. Only if a server does use them does the position stay in a table on this node.

use crate::Cursors;
use crate::stores::link::StoreRequestError;
use orbweave_model::Hash;
use redis::{Cmd, cmd};
use std::num::NonZeroU16;
use std::sync::{Mutex, MutexGuard, PoisonError};

const TAG_SHIFT: u32 = 34;
const TAG_MASK: u16 = 0x7fff;
const IS_IN_TABLE: u64 = 1 << (super::cluster::SHARD_CURSOR_BITS - 1);
const RESERVED_BITS: u64 = IS_IN_TABLE | (TAG_MASK as u64) << TAG_SHIFT;

/// Where a listing continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The `SCAN` cursor. In a cluster, its top bits identify the shard.
    pub cursor: u64,
    /// `None` at the start of a server's keys, and in a cursor from an earlier release.
    pub process: Option<ProcessTag>,
}

/// A short hash that identifies a server process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProcessTag(NonZeroU16);

impl ProcessTag {
    pub fn command() -> Cmd {
        let mut command = cmd("INFO");
        command.arg("server");
        command
    }

    /// Reads the response to [`Self::command`]. If the user may not run it, the address must suffice.
    pub fn new(info: Result<String, StoreRequestError>, address: &str) -> Result<Self, StoreRequestError> {
        let info = match info {
            Err(StoreRequestError::Rejected(_)) => String::new(),
            info => info?,
        };
        let identity = info.lines().find(|line| line.starts_with("run_id:")).unwrap_or(address);
        let [low, high, ..] = Hash::of(identity.as_bytes()).0;
        Ok(Self(NonZeroU16::new(u16::from_le_bytes([low, high]) & TAG_MASK).unwrap_or(NonZeroU16::MIN)))
    }
}

impl Position {
    /// Fails if the page at this position came from another process than the previous page.
    pub fn check(self, process: ProcessTag) -> Result<(), StoreRequestError> {
        if self.process.is_some_and(|previous| previous != process) {
            return Err(StoreRequestError::Rejected(
                "the server was replaced or restarted during the listing: list the keys from the start"
                    .into(),
            ));
        }
        Ok(())
    }
}

/// Converts between positions and the cursors of guests.
#[derive(Default)]
pub(super) struct GuestCursors(Mutex<Cursors<Position>>);

impl GuestCursors {
    pub fn encode(&self, position: Position) -> u64 {
        if position.cursor & RESERVED_BITS != 0 {
            return IS_IN_TABLE | self.lock_table().keep(position);
        }
        position.cursor | position.process.map_or(0, |ProcessTag(tag)| u64::from(tag.get()) << TAG_SHIFT)
    }

    pub fn decode(&self, cursor: u64) -> Result<Position, String> {
        if cursor & IS_IN_TABLE != 0 {
            return self.lock_table().get(cursor & !IS_IN_TABLE);
        }
        let process = NonZeroU16::new((cursor >> TAG_SHIFT) as u16 & TAG_MASK).map(ProcessTag);
        Ok(Position { cursor: cursor & !RESERVED_BITS, process })
    }

    fn lock_table(&self) -> MutexGuard<'_, Cursors<Position>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_position_survives_encoding_and_only_unusual_ones_need_this_node() {
        let tag = ProcessTag::new(Ok("run_id:1".to_owned()), "").ok();
        for (cursor, process) in (0..64).flat_map(|bit| [(1 << bit, None), (1 << bit, tag)]) {
            let (position, here) = (Position { cursor, process }, GuestCursors::default());
            let encoded = here.encode(position);
            assert_eq!(here.decode(encoded), Ok(position));
            let elsewhere = GuestCursors::default().decode(encoded).ok();
            assert_eq!(elsewhere, (!(34..50).contains(&cursor.ilog2())).then_some(position));
        }
    }
}
