//! Per-peer limits on the concurrent use of this node's resources.

use orbweave_model::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::Semaphore;

/// A semaphore for each peer. A peer's semaphore exists only while it is in use.
pub struct PeerSemaphores {
    permits_per_peer: usize,
    semaphores: Mutex<BTreeMap<NodeId, Weak<Semaphore>>>,
}

impl PeerSemaphores {
    /// Creates a set of semaphores with the given number of permits for each peer.
    pub const fn new(permits_per_peer: usize) -> Self {
        Self { permits_per_peer, semaphores: Mutex::new(BTreeMap::new()) }
    }

    /// Returns a peer's semaphore, creating it if necessary.
    pub fn for_peer(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(semaphore) = semaphores.get(&peer).and_then(Weak::upgrade) {
            return semaphore;
        }
        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.permits_per_peer));
        semaphores.insert(peer, Arc::downgrade(&semaphore));
        semaphore
    }
}
