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
use sessions::{INITIAL_SYNCS, TokenBucket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of record propagation to and from peers.
pub(crate) struct Sync {
    /// Reconciliations in progress, each with its deadline.
    sessions: BTreeMap<SyncId, (Session, Mono)>,
    sessions_started: u64,
    /// Time of the next reconciliation within the zone. `next_remote` is the time of the next one with
    /// another zone.
    next_local: Mono,
    next_remote: Mono,
    /// Number of further new links that trigger an immediate reconciliation.
    initial_syncs_left: u32,
    /// Peers whose link was re-established since the last reconciliation.
    relinked: BTreeSet<NodeId>,
    cursors: Cursors,
    allowances: BTreeMap<NodeId, TokenBucket>,
    digest_gossip: DigestGossip,
}

impl Sync {
    pub fn new(now: Mono) -> Self {
        Self {
            sessions: BTreeMap::new(),
            sessions_started: 0,
            next_local: now + Duration::from_secs(5),
            next_remote: now,
            initial_syncs_left: INITIAL_SYNCS,
            relinked: BTreeSet::new(),
            cursors: Cursors::default(),
            allowances: BTreeMap::new(),
            digest_gossip: DigestGossip::default(),
        }
    }

    /// Returns the time of the next reconciliation within the zone.
    pub fn next_reconciliation(&self) -> Mono {
        self.next_local
    }

    pub fn set_next_reconciliation(&mut self, at: Mono) {
        self.next_local = at;
    }

    /// Ensures that the next reconciliation within the zone starts no later than `at`.
    pub fn reconcile_no_later_than(&mut self, at: Mono) {
        self.next_local = self.next_local.min(at);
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
