//! Accounts for the host memory that one instance uses for uploads and compare-and-swap operations.

use crate::limit;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Semaphore;

/// Host resources used by all uploads of one instance.
pub(crate) struct UploadBudget {
    /// Number of buffered bytes that containers have not read yet.
    pub buffered_bytes: AtomicUsize,
    pub concurrent_upload_permits: Arc<Semaphore>,
}

impl UploadBudget {
    /// Returns whether an upload is running, or data is waiting for one.
    pub(crate) fn is_in_use(&self) -> bool {
        self.buffered_bytes.load(Relaxed) > 0
            || self.concurrent_upload_permits.available_permits() < limit::UPLOADS_AT_ONCE_MAX
    }
}

impl Default for UploadBudget {
    fn default() -> Self {
        let places = Arc::new(Semaphore::new(limit::UPLOADS_AT_ONCE_MAX));
        Self { buffered_bytes: AtomicUsize::new(0), concurrent_upload_permits: places }
    }
}

/// Host memory, in bytes, that an instance's pending compare-and-swap operations hold.
#[derive(Default)]
pub(crate) struct CompareAndSwapMemoryUsage(usize);

impl CompareAndSwapMemoryUsage {
    pub(crate) fn reserve(&mut self, bytes: usize) -> std::result::Result<(), String> {
        let sum = self.0.saturating_add(bytes);
        if sum > limit::SWAPS_BYTES_MAX {
            let max_mib = limit::SWAPS_BYTES_MAX >> 20;
            return Err(format!(
                "pending compare-and-swap operations hold more than {max_mib} MiB: drop some `cas` resources \
                 first"
            ));
        }
        self.0 = sum;
        Ok(())
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.0 > 0
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_swaps_share_one_memory_limit() {
        let mut swaps = CompareAndSwapMemoryUsage::default();
        let half = limit::SWAPS_BYTES_MAX / 2;
        swaps.reserve(half).unwrap();
        swaps.reserve(half).unwrap();
        assert!(swaps.reserve(1).unwrap_err().contains("drop some"));
        swaps.release(half);
        swaps.reserve(1).unwrap();
    }
}
