//! Sizes the instance pool for the process's address space.
//!
//! Each linear memory reserves 4 GiB of address space, so that compiled code needs no bounds checks. The
//! largest pool reserves 16 TiB, but many ARM and RISC-V kernels give a process 512 GiB or less.

use crate::limit::{INSTANCES_MAX, MEMORIES_PER_COMPONENT_MAX};
use rustix::process::{Resource, getrlimit};
use std::sync::LazyLock;

/// The address space for one linear memory, with its guard region and an instance's tables and stacks.
const BYTES_PER_MEMORY: u64 = (4 << 30) + (64 << 20);
/// The address space is divided between the two engines and the rest of the process.
const ADDRESS_SPACE_SHARES: u64 = 3;

/// The number of instances and of linear memories in an engine's pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PoolSize {
    pub(crate) instances: u32,
    pub(crate) memories: u32,
}

impl PoolSize {
    /// Returns the largest pool for at most `instances` that fits this process's address space.
    pub(crate) fn for_this_process(instances: u32) -> Self {
        Self::fitting(instances, address_space_bytes())
    }

    /// Most components have one memory, so the spare memories are given up before any instance is.
    fn fitting(instances: u32, address_space_bytes: u64) -> Self {
        let instances = instances.clamp(1, INSTANCES_MAX);
        let fit = u32::try_from(address_space_bytes / ADDRESS_SPACE_SHARES / BYTES_PER_MEMORY);
        let memories = (instances * MEMORIES_PER_COMPONENT_MAX).min(fit.unwrap_or(u32::MAX));
        Self::with_memories(instances, memories.max(MEMORIES_PER_COMPONENT_MAX))
    }

    /// Returns the pool to try if this one cannot be reserved, or `None` if it is the smallest.
    pub(crate) fn halved(self) -> Option<Self> {
        let memories = (self.memories / 2).max(MEMORIES_PER_COMPONENT_MAX);
        (memories < self.memories).then(|| Self::with_memories(self.instances, memories))
    }

    fn with_memories(instances: u32, memories: u32) -> Self {
        Self { instances: instances.min(memories), memories }
    }
}

/// Returns how many of the wanted concurrent `instances` fit this process's address space.
#[doc(hidden)]
pub fn instances_that_fit(instances: u32) -> u32 {
    PoolSize::for_this_process(instances).instances
}

fn address_space_bytes() -> u64 {
    // Kernels place stacks in the upper half of the address space, until the pools have filled it. The size is
    // therefore measured only once.
    static SIZE: LazyLock<u64> = LazyLock::new(|| {
        let on_stack = 0u8;
        ((&raw const on_stack).addr() as u64).checked_next_power_of_two().unwrap_or(u64::MAX)
    });
    (*SIZE).min(getrlimit(Resource::As).current.unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_memories_are_given_up_before_instances() {
        let size = |instances, bits: u32| {
            let size = PoolSize::fitting(instances, 1 << bits);
            (size.instances, size.memories)
        };
        assert_eq!(size(1_024, 47), (1_024, 4_096));
        assert_eq!(size(32, 39), (32, 42));
        assert_eq!(size(1_024, 39), (42, 42));
        assert_eq!(size(1_024, 30), (4, 4));
    }

    #[test]
    fn halving_ends_at_a_pool_that_runs_any_one_component() {
        let sizes = std::iter::successors(Some(PoolSize::fitting(1_024, u64::MAX)), |size| size.halved());
        assert_eq!(sizes.last(), Some(PoolSize { instances: 4, memories: MEMORIES_PER_COMPONENT_MAX }));
    }
}
