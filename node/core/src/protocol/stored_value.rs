//! Values of stores that a node has only on its disk, and reads from there when a request needs them.

use super::entry::{DatabaseEntry, StoreEntry};
use super::register::{Ballot, Content};
use orbweave_model::plant::DataDefect;
use orbweave_model::{WorkloadName, limit, wire};

/// Key prefix of all database entries of shared stores.
pub const STORE_ENTRIES: &str = "store ";

/// The capacity in which a node has a workload's stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyRole {
    Voter,
    Mirror,
}

impl CopyRole {
    /// Returns the database key of a register.
    pub fn disk_key(self, workload: &WorkloadName, (store, key): &(String, String)) -> Vec<u8> {
        let role = if self == Self::Mirror { "mirror " } else { "" };
        format!("{STORE_ENTRIES}{role}{workload}/{store} {key}").into_bytes()
    }
}

/// One version of a value in the node's database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredValue {
    pub(crate) role: CopyRole,
    pub(crate) workload: WorkloadName,
    pub(crate) key: (String, String),
    pub(crate) ballot: Ballot,
    pub(crate) checksum: u32,
    pub(crate) size_bytes: u32,
}

impl StoredValue {
    /// Returns the key of the value's database entry.
    pub fn disk_key(&self) -> Vec<u8> {
        self.role.disk_key(&self.workload, &self.key)
    }

    /// Returns the contents of a database entry, if it is this version of the value and intact.
    pub fn parse(&self, entry: &[u8]) -> Option<Content> {
        match wire::decode_open("an entry", entry, 2 * limit::LETTER_BYTES_MAX).ok()? {
            DatabaseEntry::Store(StoreEntry::Register(entry)) | DatabaseEntry::MirrorValue(entry) => {
                let is_same = entry.ballot == self.ballot && checksum_of(&entry.content) == self.checksum;
                is_same.then_some(entry.content)
            }
            _ => None,
        }
    }
}

/// Returns the checksum of a register's contents, which is zero for a tombstone.
pub(crate) fn checksum_of(Content { value, writes, marks, expires }: &Content) -> u32 {
    let Some(value) = value.as_ref().filter(|_| !DataDefect::ValuesUnverified.is_on()) else { return 0 };
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(value);
    let marks = marks.iter().fold(0, |sum: u64, (writer, number)| sum.wrapping_add(writer ^ number));
    hasher.update([*writes, marks, expires.map_or(0, |at| at.0)].map(u64::to_le_bytes).as_flattened());
    hasher.finalize()
}
