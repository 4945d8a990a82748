//! Counters for the resources that a workload's guests use.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The resources that the guests of one or more services use.
#[derive(Debug, Default)]
pub struct ResourceUsage {
    cpu_ns: AtomicU64,
    memory_bytes: AtomicU64,
    peak_memory_bytes: AtomicU64,
    queued_calls: AtomicU64,
    queue_time_ns: AtomicU64,
}

impl ResourceUsage {
    /// Returns the total CPU time of the guests, including their calls to the host.
    pub fn cpu_time(&self) -> Duration {
        Duration::from_nanos(self.cpu_ns.load(Relaxed))
    }

    /// Returns the peak of the guests' linear memory since the previous call of this method.
    pub fn take_peak_memory_bytes(&self) -> u64 {
        self.peak_memory_bytes.swap(self.memory_bytes.load(Relaxed), Relaxed)
    }

    /// Returns the number of calls that are waiting for an instance.
    pub fn queued_calls(&self) -> u64 {
        self.queued_calls.load(Relaxed)
    }

    /// Returns the total time that calls have waited for an instance.
    pub fn queue_time(&self) -> Duration {
        Duration::from_nanos(self.queue_time_ns.load(Relaxed))
    }

    pub(crate) fn add_cpu_time(&self, time: Duration) {
        self.cpu_ns.fetch_add(time.as_nanos() as u64, Relaxed);
    }

    pub(crate) fn allocate(&self, bytes: usize) {
        let total = self.memory_bytes.fetch_add(bytes as u64, Relaxed) + bytes as u64;
        self.peak_memory_bytes.fetch_max(total, Relaxed);
    }

    pub(crate) fn free(&self, bytes: usize) {
        self.memory_bytes.fetch_sub(bytes as u64, Relaxed);
    }

    /// Counts a call as queued until the guard is dropped.
    pub(crate) fn enqueue(&self) -> QueuedCall<'_> {
        self.queued_calls.fetch_add(1, Relaxed);
        QueuedCall { usage: self, since: Instant::now() }
    }
}

pub(crate) struct QueuedCall<'a> {
    usage: &'a ResourceUsage,
    since: Instant,
}

impl Drop for QueuedCall<'_> {
    fn drop(&mut self) {
        self.usage.queued_calls.fetch_sub(1, Relaxed);
        self.usage.queue_time_ns.fetch_add(self.since.elapsed().as_nanos() as u64, Relaxed);
    }
}
