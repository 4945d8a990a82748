//! Sizes the instance pool for the process's address space.
//!
//! Each linear memory reserves 4 GiB of address space, so that compiled code needs no bounds checks. The
//! largest pool reserves 16 TiB, but many ARM and RISC-V kernels give a process 512 GiB or less.

use crate::limit::{INSTANCES_MAX, MEMORIES_PER_COMPONENT_MAX};
use orbweave_platform::address_space_bytes;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The address space for one linear memory, with its guard region and an instance's tables and stacks.
const BYTES_PER_MEMORY: u64 = (4 << 30) + (64 << 20);
/// The address space is divided between the two engines and the rest of the process.
const ADDRESS_SPACE_SHARES: u64 = 3;

/// The instances of the smallest pool that this process has had to fall back to.
static FALLBACK_INSTANCES: AtomicU32 = AtomicU32::new(u32::MAX);

/// The number of instances and of linear memories in an engine's pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InstancePoolSize {
    pub(crate) instance_count: u32,
    pub(crate) memory_count: u32,
}

impl InstancePoolSize {
    /// Returns the largest pool for at most `instances` that fits this process's address space.
    pub(crate) fn for_this_process(instances: u32) -> Self {
        Self::for_address_space(instances, address_space_bytes())
    }

    /// Most components have one memory, so the spare memories are given up before any instance is.
    fn for_address_space(instances: u32, address_space_bytes: u64) -> Self {
        let instances = instances.clamp(1, INSTANCES_MAX);
        let fit = u32::try_from(address_space_bytes / ADDRESS_SPACE_SHARES / BYTES_PER_MEMORY);
        let memories = (instances * MEMORIES_PER_COMPONENT_MAX).min(fit.unwrap_or(u32::MAX));
        Self::with_memories(instances, memories.max(MEMORIES_PER_COMPONENT_MAX))
    }

    /// Returns the pool to try if this one cannot be reserved, or `None` if it is the smallest.
    pub(crate) fn with_half_the_memories(self) -> Option<Self> {
        let memories = (self.memory_count / 2).max(MEMORIES_PER_COMPONENT_MAX);
        (memories < self.memory_count).then(|| Self::with_memories(self.instance_count, memories))
    }

    /// Records that a larger pool could not be reserved, so that [`instances_that_fit`] reports it.
    pub(crate) fn record_as_fallback(self) {
        FALLBACK_INSTANCES.fetch_min(self.instance_count, Relaxed);
    }

    /// Returns how many of the pool's instance permits a component with this many memories takes, so that the
    /// permits run out before the memories do.
    pub(crate) fn permits_for(self, memories: u32) -> u32 {
        (memories * self.instance_count).div_ceil(self.memory_count).clamp(1, self.instance_count)
    }

    fn with_memories(instances: u32, memories: u32) -> Self {
        Self { instance_count: instances.min(memories), memory_count: memories }
    }
}

/// Returns how many of the wanted concurrent `instances` fit this process's address space.
#[doc(hidden)]
pub fn instances_that_fit(instances: u32) -> u32 {
    InstancePoolSize::for_this_process(instances).instance_count.min(FALLBACK_INSTANCES.load(Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_lowers_the_reported_instances() {
        InstancePoolSize::with_memories(5, 5).record_as_fallback();
        assert_eq!((instances_that_fit(3), instances_that_fit(100)), (3, 5));
    }

    #[test]
    fn spare_memories_are_given_up_before_instances() {
        let size = |instances, bits: u32| {
            let size = InstancePoolSize::for_address_space(instances, 1 << bits);
            (size.instance_count, size.memory_count)
        };
        assert_eq!(size(1_024, 47), (1_024, 4_096));
        assert_eq!(size(32, 39), (32, 42));
        assert_eq!(size(1_024, 39), (42, 42));
        assert_eq!(size(1_024, 30), (4, 4));
    }

    #[test]
    fn permits_run_out_before_memories() {
        for (instances, bits) in [(1_024, 47), (32, 39), (1_024, 39), (1, 30), (1_024, 30)] {
            let size = InstancePoolSize::for_address_space(instances, 1 << bits);
            for memories in 0..=MEMORIES_PER_COMPONENT_MAX {
                let calls = size.instance_count / size.permits_for(memories);
                assert!(calls > 0 && calls * memories <= size.memory_count, "{size:?}, {memories}");
                assert!(calls == size.instance_count || (memories > 1 && bits < 47));
            }
        }
    }

    #[test]
    fn halving_ends_at_a_pool_that_runs_any_one_component() {
        let sizes =
            std::iter::successors(Some(InstancePoolSize::for_address_space(1_024, u64::MAX)), |size| {
                size.with_half_the_memories()
            });
        assert_eq!(
            sizes.last(),
            Some(InstancePoolSize { instance_count: 4, memory_count: MEMORIES_PER_COMPONENT_MAX })
        );
    }
}
