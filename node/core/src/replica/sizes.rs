//! The size of a register: towards its store's limit, in memory and in a message.

use super::cache::is_evictable;
use super::{ENTRY_OVERHEAD_BYTES, Register, RegisterKey};
use crate::object;
use crate::register::Content;

/// Estimated bytes of memory that each register uses beside its key and contents, for ballots, allocations and
/// its tree node.
const REGISTER_MEMORY_OVERHEAD_BYTES: u64 = 320;
/// The same for each entry of the value cache.
const CACHE_ENTRY_OVERHEAD_BYTES: u64 = 160;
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

/// Estimates the memory that a register uses outside the value cache.
pub(super) fn resident_bytes(key: &RegisterKey, register: &Register) -> u64 {
    let content = if is_evictable(key, register) { 0 } else { register.content_memory_bytes() };
    key.1.len() as u64 + REGISTER_MEMORY_OVERHEAD_BYTES + content
}

pub(super) fn cache_entry_bytes(key: &RegisterKey, register: &Register) -> u64 {
    key.1.len() as u64 + CACHE_ENTRY_OVERHEAD_BYTES + register.content_memory_bytes()
}

pub(super) fn estimate_wire_bytes(key: &RegisterKey, value_bytes: usize, mark_count: usize) -> u64 {
    entry_size(key, value_bytes)
        + (ENCODED_WRITE_ID_BYTES * mark_count) as u64
        + WORKLOAD_AND_STORE_NAME_BYTES
}

pub(super) fn entry_size((_, key): &RegisterKey, value_bytes: usize) -> u64 {
    (key.len() + value_bytes + ENTRY_OVERHEAD_BYTES) as u64
}

/// Returns the size of a register in a key-value store, in bytes.
pub(crate) fn register_size(key: &RegisterKey, content: &Content) -> u64 {
    entry_size(key, content.value.as_ref().map_or(0, |value| value.len()))
}
