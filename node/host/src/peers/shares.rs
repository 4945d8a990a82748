//! What peers may have of this node at once, each of them.

use orbweave_model::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::Semaphore;

/// What each peer may have of something, for as long as somebody has any of it.
pub struct Shares {
    each: usize,
    taken: Mutex<BTreeMap<NodeId, Weak<Semaphore>>>,
}

impl Shares {
    /// So much for each.
    pub const fn new(each: usize) -> Self {
        Self { each, taken: Mutex::new(BTreeMap::new()) }
    }

    /// The share of a peer.
    pub fn of(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(share) = taken.get(&peer).and_then(Weak::upgrade) {
            return share;
        }
        taken.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.each));
        taken.insert(peer, Arc::downgrade(&share));
        share
    }
}
