//! Groups the slots of a large workload into batches that are placed together, so that the cost of placement
//! does not grow with the number of replicas.

/// Maximum number of batches into which a workload's slots are grouped.
const SLOT_BATCHES_MAX: u32 = 1_024;

/// Returns the number of slots per batch, which is 1 for up to 1,024 replicas. It is a power of two, so that
/// it rarely changes when a workload is scaled.
pub fn size(replicas: u32) -> u32 {
    replicas.div_ceil(SLOT_BATCHES_MAX).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_size_is_one_until_the_workload_is_large() {
        for (replicas, batch_size) in [(0, 1), (1, 1), (1_024, 1), (1_025, 2), (10_000, 16), (131_072, 128)] {
            assert_eq!(size(replicas), batch_size, "{replicas}");
            assert!(replicas.div_ceil(batch_size) <= SLOT_BATCHES_MAX);
        }
    }
}
