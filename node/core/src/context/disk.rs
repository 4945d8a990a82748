//! Tracks whether this node's disk is writable. A node that cannot write keeps its running work but makes no
//! new commitments, because a commitment holds only once it is durable.

use crate::io::BatchId;
use orbweave_model::Mono;
use std::time::Duration;

/// The reason reported to placers and users when work is refused because the disk is not writable. Placers
/// that run the first Orbweave release also handle this refusal, and try other nodes for a while.
const DISK_UNWRITABLE_REASON: &str = "this node's disk is not writable";

/// The state of the disk, as last reported by the driver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskState {
    unwritable_since: Option<Mono>,
    /// The batch that last replaced a damaged database.
    rebuild_batch: Option<BatchId>,
}

/// A change in the disk's writability.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DiskStateChange {
    Failed,
    /// The disk is writable again, after an outage of this duration.
    Recovered(Duration),
}

impl DiskState {
    /// Returns whether the disk is writable, as last reported.
    pub fn is_writable(&self) -> bool {
        self.unwritable_since.is_none()
    }

    /// Returns an error with the reason if the disk is not writable.
    pub fn check_writable(&self) -> Result<(), String> {
        if self.is_writable() { Ok(()) } else { Err(DISK_UNWRITABLE_REASON.to_owned()) }
    }

    /// Records that `batch` replaces a damaged database.
    pub fn start_rebuild(&mut self, batch: BatchId) {
        self.rebuild_batch = Some(batch);
    }

    /// Returns whether a damaged database is being replaced. Until that ends, it is unknown which values were lost.
    pub fn is_rebuilding(&self, durable_batch: BatchId) -> bool {
        self.rebuild_batch.is_some_and(|batch| durable_batch < batch)
    }

    /// Records whether the disk is writable. Returns `None` if the state is unchanged.
    pub fn set_writable(&mut self, is_writable: bool, now: Mono) -> Option<DiskStateChange> {
        match (self.unwritable_since, is_writable) {
            (None, false) => {
                self.unwritable_since = Some(now);
                Some(DiskStateChange::Failed)
            }
            (Some(since), true) => {
                self.unwritable_since = None;
                Some(DiskStateChange::Recovered(now.since(since)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_failure_and_recovery_are_each_reported_once() {
        let (mut disk, at) = (DiskState::default(), |s| Mono(0) + Duration::from_secs(s));
        assert!(disk.is_writable() && disk.check_writable().is_ok());
        assert_eq!(disk.set_writable(true, at(1)), None);
        assert_eq!(disk.set_writable(false, at(2)), Some(DiskStateChange::Failed));
        assert_eq!(disk.set_writable(false, at(5)), None);
        assert!(!disk.is_writable() && disk.check_writable().is_err());
        assert_eq!(disk.set_writable(true, at(9)), Some(DiskStateChange::Recovered(Duration::from_secs(7))));
        assert!(disk.is_writable());
    }
}
