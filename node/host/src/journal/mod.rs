//! The records of a running node: events, guest logs and current faults.

mod archive;
mod events;
mod history;
mod logs;

pub use archive::Archive;
pub use events::EventLog;
pub use logs::{GuestLogBuffer, create_node_log_entry};

use arc_swap::ArcSwapOption;
use std::sync::Arc;

/// A shared cell that holds the reason for an ongoing failure. One subsystem sets the reason, and another
/// reports it. Clones share the cell.
#[derive(Clone, Default)]
pub struct SharedFailureReason(Arc<ArcSwapOption<String>>);

impl SharedFailureReason {
    /// Returns the reason for the failure, or `None` if nothing is failing.
    pub fn get(&self) -> Option<Arc<String>> {
        self.0.load_full()
    }

    /// Sets the reason for the failure, or clears it with `None`.
    pub fn set(&self, reason: Option<String>) {
        self.0.store(reason.map(Arc::new));
    }
}
