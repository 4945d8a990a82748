//! Keeps the linear memories of all guests within the node's memory.
//!
//! A service can always use its own memory limit in total, because placement has reserved that much. Its further
//! instances borrow what is free. A call starts only if an instance as large as the recent ones would fit.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Each instance that ends lowers the expected size by this fraction, unless it was as large.
const EXPECTED_SIZE_DECAY_DIVISOR: u64 = 16;

#[derive(Default)]
struct Totals {
    /// The size of all linear memories, including those of idle instances.
    used_bytes: AtomicU64,
    /// The sizes that the instances of running calls are expected to reach.
    promised_bytes: AtomicU64,
}

pub(crate) struct NodeMemory {
    limit_bytes: AtomicU64,
    /// The part of the used memory that idle instances have.
    idle_bytes: AtomicU64,
    totals: Totals,
}

pub(crate) struct ServiceMemory {
    reserved_bytes: u64,
    expected_instance_bytes: AtomicU64,
    totals: Totals,
}

/// Whether another call of a service fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    Free,
    /// The call fits if idle instances are dropped.
    AfterEviction,
    None,
}

impl NodeMemory {
    pub(crate) fn unlimited() -> Self {
        Self {
            limit_bytes: AtomicU64::new(u64::MAX),
            idle_bytes: AtomicU64::new(0),
            totals: Totals::default(),
        }
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        !self.fits(&self.totals.used_bytes, 0)
    }

    pub(crate) fn add_idle(&self, bytes: u64) {
        self.idle_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn remove_idle(&self, bytes: u64) {
        self.idle_bytes.fetch_sub(bytes, Relaxed);
    }

    fn fits(&self, total: &AtomicU64, bytes: u64) -> bool {
        total.load(Relaxed).saturating_add(bytes) <= self.limit_bytes.load(Relaxed)
    }
}

impl ServiceMemory {
    pub(crate) fn new(reserved_bytes: u64) -> Self {
        Self { reserved_bytes, expected_instance_bytes: AtomicU64::new(0), totals: Totals::default() }
    }

    pub(crate) fn room_for_call(&self, node: &NodeMemory) -> Room {
        let bytes = self.expected_instance_bytes.load(Relaxed);
        if !node.fits(&node.totals.used_bytes, bytes) {
            Room::AfterEviction
        } else if node.fits(&node.totals.promised_bytes, bytes) {
            Room::Free
        } else {
            Room::None
        }
    }

    /// Returns whether another call fits into what placement has reserved for the service.
    pub(crate) fn has_reserved_room_for_call(&self) -> bool {
        self.totals.promised_bytes.load(Relaxed) + self.expected_instance_bytes.load(Relaxed)
            <= self.reserved_bytes
    }

    /// Counts a call that starts. Returns the size to pass to [`Self::end_call`].
    pub(crate) fn start_call(&self, node: &NodeMemory) -> u64 {
        let bytes = self.expected_instance_bytes.load(Relaxed);
        self.totals.promised_bytes.fetch_add(bytes, Relaxed);
        node.totals.promised_bytes.fetch_add(bytes, Relaxed);
        bytes
    }

    pub(crate) fn end_call(&self, node: &NodeMemory, promised_bytes: u64) {
        self.totals.promised_bytes.fetch_sub(promised_bytes, Relaxed);
        node.totals.promised_bytes.fetch_sub(promised_bytes, Relaxed);
    }

    /// Returns whether an instance may grow by `bytes`, at the expense of idle ones if necessary. This stops calls
    /// that are far larger than expected.
    pub(crate) fn may_grow(&self, node: &NodeMemory, bytes: u64) -> bool {
        let active_bytes = node.totals.used_bytes.load(Relaxed).saturating_sub(node.idle_bytes.load(Relaxed));
        active_bytes.saturating_add(bytes) <= node.limit_bytes.load(Relaxed)
            || self.totals.used_bytes.load(Relaxed) + bytes <= self.reserved_bytes
    }

    pub(crate) fn record_growth(&self, node: &NodeMemory, from_bytes: u64, to_bytes: u64) {
        self.totals.used_bytes.fetch_add(to_bytes - from_bytes, Relaxed);
        node.totals.used_bytes.fetch_add(to_bytes - from_bytes, Relaxed);
        self.expect_instance_of(to_bytes);
    }

    pub(crate) fn expect_instance_of(&self, bytes: u64) {
        self.expected_instance_bytes.fetch_max(bytes, Relaxed);
    }

    pub(crate) fn record_instance_end(&self, node: &NodeMemory, bytes: u64) {
        self.totals.used_bytes.fetch_sub(bytes, Relaxed);
        node.totals.used_bytes.fetch_sub(bytes, Relaxed);
        let expected = self.expected_instance_bytes.load(Relaxed);
        if bytes < expected {
            let lowered = bytes.max(expected - expected / EXPECTED_SIZE_DECAY_DIVISOR);
            let _ = self.expected_instance_bytes.compare_exchange(expected, lowered, Relaxed, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_borrows_free_memory_and_cannot_take_what_another_has_reserved() {
        let (node, [large, small]) = (NodeMemory::unlimited(), [400, 200].map(ServiceMemory::new));
        node.set_limit(1_000);
        large.expect_instance_of(300);
        let promised = [(); 3].map(|()| {
            assert_eq!(large.room_for_call(&node), Room::Free);
            large.start_call(&node)
        });
        assert_eq!((large.room_for_call(&node), large.has_reserved_room_for_call()), (Room::None, false));
        (0..3).for_each(|_| large.record_growth(&node, 0, 300));
        assert_eq!([100, 101].map(|bytes| large.may_grow(&node, bytes)), [true, false]);
        assert_eq!([200, 201].map(|bytes| small.may_grow(&node, bytes)), [true, false]);
        large.end_call(&node, promised[0]);
        node.add_idle(300);
        assert_eq!(large.room_for_call(&node), Room::AfterEviction);
        assert_eq!([400, 401].map(|bytes| large.may_grow(&node, bytes)), [true, false]);
        node.remove_idle(300);
        large.record_instance_end(&node, 300);
        assert_eq!(large.room_for_call(&node), Room::Free);
    }

    #[test]
    fn one_large_instance_is_forgotten_after_many_small_ones() {
        let (node, service) = (NodeMemory::unlimited(), ServiceMemory::new(64_000));
        for bytes in [64_000].into_iter().chain([1_000; 70]) {
            service.record_growth(&node, 0, bytes);
            service.record_instance_end(&node, bytes);
        }
        assert_eq!(service.start_call(&node), 1_000);
    }
}
