//! Keeps the linear memories of all guests within the node's memory.
//!
//! A service can always use its own memory limit in total, because placement has reserved that much. Its further
//! instances borrow what is free. A call starts only if an instance of the usual size would fit, and that much is
//! promised to it until it has grown or responded.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

const SAMPLE_COUNT: usize = 16;
/// The fraction of the node's memory that new calls do not borrow, so that running ones can grow more than usual.
const HEADROOM_DIVISOR: u64 = 8;

#[derive(Default)]
struct Totals {
    /// The size of all linear memories, including those of idle instances.
    used_bytes: AtomicU64,
    /// The amount by which the instances of running calls are still expected to grow.
    promised_bytes: AtomicU64,
}

impl Totals {
    fn committed_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed) + self.promised_bytes.load(Relaxed)
    }
}

pub(crate) struct NodeMemory {
    limit_bytes: AtomicU64,
    /// The part of the used memory that idle instances have.
    idle_bytes: AtomicU64,
    shortage_count: AtomicU64,
    totals: Totals,
}

impl NodeMemory {
    pub(crate) fn unlimited() -> Self {
        Self {
            limit_bytes: AtomicU64::new(u64::MAX),
            idle_bytes: AtomicU64::new(0),
            shortage_count: AtomicU64::new(0),
            totals: Totals::default(),
        }
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn note_shortage_unless(&self, has_room: bool) -> bool {
        if !has_room {
            self.shortage_count.fetch_add(1, Relaxed);
        }
        has_room
    }

    pub(crate) fn shortage_count(&self) -> u64 {
        self.shortage_count.load(Relaxed)
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.totals.used_bytes.load(Relaxed) > self.limit_bytes.load(Relaxed)
    }

    pub(crate) fn add_idle(&self, bytes: u64) {
        self.idle_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn remove_idle(&self, bytes: u64) {
        self.idle_bytes.fetch_sub(bytes, Relaxed);
    }
}

pub(crate) struct ServiceMemory {
    node: Arc<NodeMemory>,
    reserved_bytes: u64,
    /// The sizes that the instances of the latest calls reached.
    recent_sizes: Mutex<VecDeque<u64>>,
    /// Their upper quartile, or the limit while there are none.
    usual_bytes: AtomicU64,
    totals: Totals,
}

impl ServiceMemory {
    pub(crate) fn new(node: Arc<NodeMemory>, reserved_bytes: u64) -> Arc<Self> {
        // The sums must not overflow if the limit is meant as none.
        let usual_bytes = AtomicU64::new(reserved_bytes.min(u32::MAX.into()));
        let (recent_sizes, totals) = Default::default();
        Arc::new(Self { node, reserved_bytes, recent_sizes, usual_bytes, totals })
    }

    /// Returns whether another call fits into the node's free memory.
    pub(crate) fn has_free_room(&self) -> bool {
        let limit = self.node.limit_bytes.load(Relaxed);
        self.node.totals.committed_bytes() + self.usual_bytes.load(Relaxed)
            <= limit - limit / HEADROOM_DIVISOR
    }

    /// Returns whether another call fits into what placement has reserved for the service.
    pub(crate) fn has_reserved_room(&self) -> bool {
        self.totals.committed_bytes() + self.usual_bytes.load(Relaxed) <= self.reserved_bytes
    }

    pub(crate) fn start_call(self: &Arc<Self>) -> Arc<CallMemory> {
        let bytes = self.usual_bytes.load(Relaxed);
        self.both_totals().into_iter().for_each(|of| _ = of.promised_bytes.fetch_add(bytes, Relaxed));
        let (size_bytes, sampled_bytes) = Default::default();
        Arc::new(CallMemory {
            service: Arc::clone(self),
            promised_bytes: bytes.into(),
            size_bytes,
            sampled_bytes,
        })
    }

    /// Returns whether an instance may grow by `bytes`, at the expense of idle ones if necessary. This stops calls
    /// that are far larger than usual.
    pub(crate) fn may_grow(&self, bytes: u64) -> bool {
        let node = &self.node;
        let active_bytes = node.totals.used_bytes.load(Relaxed).saturating_sub(node.idle_bytes.load(Relaxed));
        node.note_shortage_unless(
            active_bytes + bytes <= node.limit_bytes.load(Relaxed)
                || self.totals.used_bytes.load(Relaxed) + bytes <= self.reserved_bytes,
        )
    }

    pub(crate) fn allocate(&self, bytes: u64) {
        self.both_totals().into_iter().for_each(|of| _ = of.used_bytes.fetch_add(bytes, Relaxed));
    }

    pub(crate) fn free(&self, bytes: u64) {
        self.both_totals().into_iter().for_each(|of| _ = of.used_bytes.fetch_sub(bytes, Relaxed));
    }

    fn both_totals(&self) -> [&Totals; 2] {
        [&self.totals, &self.node.totals]
    }

    fn record_size(&self, bytes: u64) {
        let mut recent = self.recent_sizes.lock().unwrap_or_else(PoisonError::into_inner);
        recent.truncate(SAMPLE_COUNT - 1);
        recent.push_front(bytes);
        let mut buffer = [0; SAMPLE_COUNT];
        buffer.iter_mut().zip(&*recent).for_each(|(to, size)| *to = *size);
        let quartile = buffer[..recent.len()].select_nth_unstable((recent.len() - 1) * 3 / 4).1;
        self.usual_bytes.store(*quartile, Relaxed);
    }
}

/// The memory of one call.
pub(crate) struct CallMemory {
    service: Arc<ServiceMemory>,
    promised_bytes: AtomicU64,
    size_bytes: AtomicU64,
    sampled_bytes: AtomicU64,
}

impl CallMemory {
    /// Returns whether growing to `bytes` stays within what was promised when the call started.
    pub(crate) fn was_promised(&self, bytes: u64) -> bool {
        bytes <= self.size_bytes.load(Relaxed) + self.promised_bytes.load(Relaxed)
    }

    /// Records the size that the call's instance has, or was denied.
    pub(crate) fn record_size(&self, bytes: u64) {
        self.reduce_promise(bytes.saturating_sub(self.size_bytes.fetch_max(bytes, Relaxed)));
    }

    /// Ends the promise, and lets the service learn from the size. Called at the response, and at the end.
    pub(crate) fn settle(&self) {
        let bytes = self.size_bytes.load(Relaxed);
        if self.sampled_bytes.swap(bytes, Relaxed) != bytes {
            self.service.record_size(bytes);
        }
        self.reduce_promise(u64::MAX);
    }

    fn reduce_promise(&self, bytes: u64) {
        let reduce = |left: u64| (left > 0).then(|| left.saturating_sub(bytes));
        if let Ok(left) = self.promised_bytes.fetch_update(Relaxed, Relaxed, reduce) {
            for totals in self.service.both_totals() {
                totals.promised_bytes.fetch_sub(left.min(bytes), Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn services(reserved: [u64; 2]) -> [Arc<ServiceMemory>; 2] {
        let node = Arc::new(NodeMemory::unlimited());
        node.set_limit(1_000);
        reserved.map(|bytes| ServiceMemory::new(Arc::clone(&node), bytes))
    }

    fn start(service: &Arc<ServiceMemory>, bytes: u64) -> Arc<CallMemory> {
        let call = service.start_call();
        service.allocate(bytes);
        call.record_size(bytes);
        call
    }

    #[test]
    fn a_service_borrows_free_memory_and_cannot_take_what_another_has_reserved() {
        let [large, small] = services([400, 200]);
        start(&large, 300).settle();
        assert!(large.has_free_room() && !large.has_reserved_room());
        let second = start(&large, 10);
        assert!(!large.has_free_room(), "an eighth stays free");
        start(&large, 300).settle();
        assert!(!large.has_free_room() && small.has_reserved_room(), "the second call may still grow");
        large.allocate(290);
        second.record_size(300);
        assert_eq!(large.node.totals.committed_bytes(), 900);
        assert_eq!([100, 101].map(|bytes| large.may_grow(bytes)), [true, false]);
        assert_eq!([200, 201].map(|bytes| small.may_grow(bytes)), [true, false]);
        large.node.add_idle(300);
        assert_eq!([400, 401].map(|bytes| large.may_grow(bytes)), [true, false]);
    }

    #[test]
    fn a_promise_holds_although_the_memory_has_been_used_up_since() {
        let [service, _] = services([100, 0]);
        start(&service, 100).settle();
        let call = start(&service, 10);
        service.node.set_limit(110);
        assert!(!service.may_grow(90));
        assert_eq!([100, 101].map(|bytes| call.was_promised(bytes)), [true, false]);
    }

    #[test]
    fn small_streams_after_one_large_call_block_nothing() {
        let [service, _] = services([500, 0]);
        start(&service, 400).settle();
        service.free(400);
        for _ in 0..100 {
            assert!(service.has_free_room());
            start(&service, 2).settle();
        }
        assert_eq!(service.node.totals.committed_bytes(), 200);
    }
}
