//! Record propagation: [reconciliation](sessions), which is sufficient by itself, and [digest
//! gossip](digest_gossip), which is faster.

mod digest_gossip;
mod sessions;
pub(crate) mod view;

pub(crate) use sessions::{FrameOutcome, SESSIONS_MAX};

use crate::io::SyncId;
use digest_gossip::DigestGossip;
use orbweave_model::{Mono, NodeId};
use orbweave_state::sync::{Cursors, Session};
use sessions::{INITIAL_SYNC_COUNT, TokenBucket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of record propagation to and from peers.
pub(crate) struct RecordSync {
    /// Reconciliations in progress, each with its deadline.
    sessions: BTreeMap<SyncId, (Session, Mono)>,
    started_session_count: u64,
    /// The number of consecutive sessions with a linked peer that have timed out.
    timeout_counts: BTreeMap<NodeId, u32>,
    /// Time of the next reconciliation within the zone. `next_cross_zone_sync_at` is the time of the next
    /// reconciliation with another zone.
    next_in_zone_sync_at: Mono,
    next_cross_zone_sync_at: Mono,
    /// Whether `next_cross_zone_sync_at` was chosen with the long interval of a node that is not a gateway.
    is_cross_zone_sync_fallback: bool,
    /// Number of new links that will still trigger an immediate reconciliation. Only the first few links
    /// after startup do.
    remaining_startup_sync_count: u32,
    /// Peers whose link was re-established since the last reconciliation.
    reconnected_peers: BTreeSet<NodeId>,
    peer_sync_cursors: Cursors,
    rate_limit_by_peer: BTreeMap<NodeId, TokenBucket>,
    digest_gossip: DigestGossip,
}

impl RecordSync {
    pub fn new(now: Mono) -> Self {
        Self {
            sessions: BTreeMap::new(),
            started_session_count: 0,
            timeout_counts: BTreeMap::new(),
            next_in_zone_sync_at: now + Duration::from_secs(5),
            next_cross_zone_sync_at: now,
            is_cross_zone_sync_fallback: false,
            remaining_startup_sync_count: INITIAL_SYNC_COUNT,
            reconnected_peers: BTreeSet::new(),
            peer_sync_cursors: Cursors::default(),
            rate_limit_by_peer: BTreeMap::new(),
            digest_gossip: DigestGossip::default(),
        }
    }

    /// Returns the time of the next reconciliation within the zone.
    pub fn next_reconciliation_at(&self) -> Mono {
        self.next_in_zone_sync_at
    }

    pub fn set_next_reconciliation_at(&mut self, at: Mono) {
        self.next_in_zone_sync_at = at;
    }

    /// Ensures that the next reconciliation within the zone starts no later than `at`.
    pub fn reconcile_no_later_than(&mut self, at: Mono) {
        self.next_in_zone_sync_at = self.next_in_zone_sync_at.min(at);
    }

    /// Returns the next time at which digests must be gossiped or a record from another zone must be
    /// published.
    pub fn next_gossip_due(&self) -> Option<Mono> {
        self.digest_gossip.next_due()
    }

    /// Returns the number of reconciliations in progress.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }
}

#[cfg(test)]
mod tests;
