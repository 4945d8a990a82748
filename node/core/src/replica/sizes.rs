//! The size of a register: towards its store's limit, in memory and in a message.

use super::{ENTRY_OVERHEAD_BYTES, RegisterKey};
use crate::object;
use crate::register::Content;

/// Estimated additional bytes of memory that each store entry uses, for ballots, write marks, allocations and
/// its tree node.
const ENTRY_MEMORY_OVERHEAD_BYTES: u64 = 256;
/// Encoded size in bytes of a write mark. The separate `WORKLOAD_AND_STORE_NAME_BYTES` is the allowance for a
/// register's workload and store names.
const ENCODED_WRITE_ID_BYTES: usize = 20;
const WORKLOAD_AND_STORE_NAME_BYTES: u64 = 160;

/// Returns the number of bytes that a register counts towards its store's size limit.
pub(super) fn bytes_counted_toward_limit(key: &RegisterKey, content: &Content) -> u64 {
    match &content.value {
        Some(value) if object::container_of(&key.0).is_some() => object::counted(&key.1, value),
        _ => register_size(key, content),
    }
}

/// Estimates the memory that a register uses on a voter.
pub(super) fn estimate_memory_bytes(key: &RegisterKey, content: &Content) -> u64 {
    register_size(key, content) + ENTRY_MEMORY_OVERHEAD_BYTES
}

pub(super) fn estimate_wire_bytes(key: &RegisterKey, content: &Content) -> u64 {
    register_size(key, content)
        + (ENCODED_WRITE_ID_BYTES * content.marks.len()) as u64
        + WORKLOAD_AND_STORE_NAME_BYTES
}

/// Returns the size of a register in a key-value store, in bytes.
pub(crate) fn register_size((_, key): &RegisterKey, content: &Content) -> u64 {
    (key.len() + content.value.as_ref().map_or(0, |value| value.len()) + ENTRY_OVERHEAD_BYTES) as u64
}
