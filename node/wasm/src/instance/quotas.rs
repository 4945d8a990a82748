//! Accounts for the host memory that one instance uses for uploads and compare-and-swap operations.

use crate::limit;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use tokio::sync::Semaphore;

/// What all uploads of one instance have of the host.
pub(crate) struct Uploads {
    /// Bytes that wait to be taken.
    pub bytes: AtomicUsize,
    pub places: Arc<Semaphore>,
}

impl Default for Uploads {
    fn default() -> Self {
        let places = Arc::new(Semaphore::new(limit::UPLOADS_AT_ONCE_MAX));
        Self { bytes: AtomicUsize::new(0), places }
    }
}

/// What an instance has in the host's memory of values that it may swap.
#[derive(Default)]
pub(crate) struct SwapBytes(usize);

impl SwapBytes {
    pub(crate) fn take(&mut self, bytes: usize) -> std::result::Result<(), String> {
        let sum = self.0.saturating_add(bytes);
        if sum > limit::SWAPS_BYTES_MAX {
            let most = limit::SWAPS_BYTES_MAX >> 20;
            return Err(format!("values of more than {most} MiB wait to be swapped: drop some `cas` first"));
        }
        self.0 = sum;
        Ok(())
    }

    pub(crate) fn free(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_wait_to_be_swapped_are_bounded_together() {
        let mut swaps = SwapBytes::default();
        let half = limit::SWAPS_BYTES_MAX / 2;
        swaps.take(half).unwrap();
        swaps.take(half).unwrap();
        assert!(swaps.take(1).unwrap_err().contains("drop some"));
        swaps.free(half);
        swaps.take(1).unwrap();
    }
}
