//! Fetches the blobs of spare copies, a few at a time.

use crate::common::Backoff;
use crate::context::Context;
use crate::interface::Output;
use crate::job::ticket::Pack;
use crate::protocol::spares::SpareFetch;
use orbweave_model::{Hash, Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const CONCURRENT_FETCHES_MAX: usize = 2;
/// If no node in the zone has a blob, the retries continue forever.
const RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(600) };

#[derive(Debug, Default)]
pub(super) struct Blobs {
    stored: BTreeSet<Hash>,
    /// The blobs whose last fetch failed, each with the time of its retry and the number of failures.
    missing: BTreeMap<Hash, (Mono, u32)>,
    queued: BTreeMap<Hash, (u64, Arc<[NodeId]>)>,
    in_flight: BTreeSet<Hash>,
}

impl Blobs {
    /// Returns whether a blob is on this node's disk, or `None` before the first fetch has ended.
    pub fn is_stored(&self, hash: &Hash) -> Option<bool> {
        if self.stored.contains(hash) { Some(true) } else { self.missing.get(hash).map(|_| false) }
    }

    /// Returns the time of the next search for a blob whose last fetch failed.
    pub fn retry_at(&self, hash: &Hash) -> Option<Mono> {
        self.missing.get(hash).map(|(retry_at, _)| *retry_at)
    }

    /// Queues a fetch from a node that has the blob.
    pub fn request_from(&mut self, blob: Pack, holder: NodeId) {
        if !self.stored.contains(&blob.hash) {
            self.queued.insert(blob.hash, (blob.size, [holder].into()));
        }
    }

    /// Queues a fetch from nodes that may have the blob, unless one has failed recently.
    pub fn search(&mut self, now: Mono, blob: Pack, providers: &Arc<[NodeId]>) {
        let is_due = self.retry_at(&blob.hash).is_none_or(|retry_at| retry_at <= now);
        if is_due && !self.stored.contains(&blob.hash) && !self.in_flight.contains(&blob.hash) {
            self.queued.entry(blob.hash).or_insert_with(|| (blob.size, Arc::clone(providers)));
        }
    }

    pub fn start_fetches(&mut self, ctx: &mut Context) {
        while self.in_flight.len() < CONCURRENT_FETCHES_MAX
            && let Some(hash) = self.queued.keys().copied().find(|hash| !self.in_flight.contains(hash))
            && let Some((size, providers)) = self.queued.remove(&hash)
        {
            self.in_flight.insert(hash);
            ctx.emit(Output::FetchSpare(SpareFetch::Blob { blob: Pack { hash, size }, providers }));
        }
    }

    pub fn on_fetched(&mut self, now: Mono, hash: Hash, is_stored: bool) {
        self.in_flight.remove(&hash);
        let failures = self.missing.remove(&hash).map_or(0, |(_, failures)| failures);
        if is_stored {
            self.stored.insert(hash);
            self.queued.remove(&hash);
        } else {
            self.missing.insert(
                hash,
                (now + RETRY_BACKOFF.delay_after_failures(failures), failures.saturating_add(1)),
            );
        }
    }

    /// Retries all failed fetches, because another node may have their blobs.
    pub fn retry_now(&mut self) {
        self.missing.values_mut().for_each(|(retry_at, _)| *retry_at = Mono(0));
    }

    /// Forgets the failures, because a blob can arrive for other reasons.
    pub fn forget_failures(&mut self) {
        self.missing.clear();
    }

    /// Forgets the blobs that the driver may delete.
    pub fn retain(&mut self, is_kept: impl Fn(&Hash) -> bool) {
        self.stored.retain(&is_kept);
        self.missing.retain(|hash, _| is_kept(hash));
        self.queued.retain(|hash, _| is_kept(hash));
    }
}
