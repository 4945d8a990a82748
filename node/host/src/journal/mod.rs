//! In-memory records of a running node: events, guest logs and current faults.

mod events;
mod history;
mod logs;

pub use events::EventLog;
pub use logs::{Journal, host_notice};

use arc_swap::ArcSwapOption;
use std::sync::Arc;

/// The reason for an ongoing failure, set by one part and reported by another. Clones share it.
#[derive(Clone, Default)]
pub struct Fault(Arc<ArcSwapOption<String>>);

impl Fault {
    /// The reason, or `None` if nothing is failing.
    pub fn get(&self) -> Option<Arc<String>> {
        self.0.load_full()
    }

    /// Sets or clears the reason.
    pub fn set(&self, reason: Option<String>) {
        self.0.store(reason.map(Arc::new));
    }
}
