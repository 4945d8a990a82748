//! Digest gossip: announces new records immediately to a few linked peers, where libp2p gossip does not carry
//! them. This is rumour mongering as in Demers et al., "Epidemic algorithms for replicated database
//! maintenance" (1987). An announcement contains only digests, and a peer requests the records that it lacks,
//! so each record is sent to each node once. A node announces a record for a fixed number of rounds.
//! Reconciliation reaches the nodes that were missed.

use super::RecordSync;
use super::view::SyncView;
use crate::context::Context;
use crate::interface::Output;
use crate::message::Datagram;
use orbweave_model::{Hash, Mono, NodeId, Wall, limit};
use orbweave_state::record::{Record, Scope};
use orbweave_state::store::index::{Entry, Key};
use orbweave_state::sync::{self, WireVersion};
use rand::RngExt;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of peers to which the digests of new records are announced in each gossip round.
const GOSSIP_FANOUT: usize = 3;
/// Number of rounds in which a record is announced.
const ANNOUNCE_ROUND_COUNT: u8 = 2;
/// Minimum interval between two announcements from one queue. Records that arrive in the meantime are
/// batched.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum and maximum delay between two rounds of announcing the same record.
const ANNOUNCE_ROUND_DELAY: (Duration, Duration) = (Duration::from_millis(300), Duration::from_millis(500));
/// Maximum number of digests in one datagram.
const DIGESTS_PER_DATAGRAM_MAX: usize = 32;
/// Maximum number of records that are being announced at a time. Further records spread by reconciliation.
const QUEUED_RECORDS_MAX: usize = 128;
/// Minimum and maximum delay before the reconciliation that follows an overflow of the announcement queue.
const SYNC_DELAY_AFTER_QUEUE_OVERFLOW: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_millis(1_500));
/// Minimum interval between two requests for the same record.
const REQUEST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of outstanding requests for announced records. A malicious member that announces invented
/// digests can exhaust this limit; reconciliation then delivers the missed records.
const PENDING_RECORD_REQUESTS_MAX: usize = 1_024;
/// Delay per rank before a gateway republishes a record from another zone in its own zone. A gateway's rank
/// is the number of gateways ahead of it.
const RELAY_DELAY_PER_RANK: Duration = Duration::from_millis(150);
/// Fixed cost that is charged to a peer's rate limit for each requested record, in addition to the record's
/// size.
const RECORD_REQUEST_COST_BYTES: usize = 64;

/// Digest gossip state: the records to announce, and the records requested from peers.
#[derive(Debug, Default)]
pub(crate) struct DigestGossip {
    /// Records to announce within the zone.
    in_zone_announcements: AnnouncementQueue,
    /// Records to announce to other zones.
    cross_zone_announcements: AnnouncementQueue,
    /// Records from other zones that are waiting to be republished in this zone, each with its due time. A
    /// record is not republished if another gateway publishes it first.
    relay_due_at_by_record: BTreeMap<Key, Mono>,
    requested_at_by_digest: BTreeMap<(Wall, Vec<u8>), Mono>,
}

/// A queue of records whose digests must be announced, either within this zone or to other zones.
#[derive(Debug, Default)]
struct AnnouncementQueue {
    pending: BTreeMap<Key, Announcement>,
    last_sent_at: Option<Mono>,
}

/// The progress of announcing one record.
#[derive(Debug)]
struct Announcement {
    completed_round_count: u8,
    next_round_at: Mono,
}

impl DigestGossip {
    /// Returns the time at which the next announcement or relay is due.
    pub fn next_due(&self) -> Option<Mono> {
        let due = |queue: &AnnouncementQueue| {
            queue.pending.values().map(|announcement| announcement.next_round_at).min()
        };
        let relay = self.relay_due_at_by_record.values().copied().min();
        [due(&self.in_zone_announcements), due(&self.cross_zone_announcements), relay]
            .into_iter()
            .flatten()
            .min()
    }
}

impl AnnouncementQueue {
    /// Queues a record to be announced. Returns `false` if the queue is full.
    fn try_push(&mut self, key: Key, now: Mono) -> bool {
        if self.pending.len() >= QUEUED_RECORDS_MAX {
            return false;
        }
        let due = self.last_sent_at.map_or(now, |at| (at + ANNOUNCE_INTERVAL).max(now));
        self.pending.insert(key, Announcement { completed_round_count: 0, next_round_at: due });
        true
    }

    /// Returns the records to announce at `now`, and schedules their next round for `next_round_at`. Records
    /// that do not fit in one datagram wait for the next one.
    fn take_due(&mut self, now: Mono, next_round_at: Mono) -> Vec<Key> {
        let due = self.pending.iter().filter(|(_, announcement)| announcement.next_round_at <= now);
        let round: Vec<Key> = due.map(|(key, _)| *key).take(DIGESTS_PER_DATAGRAM_MAX).collect();
        if round.is_empty() {
            return round;
        }
        self.last_sent_at = Some(now);
        for announcement in self.pending.values_mut().filter(|announcement| announcement.next_round_at <= now)
        {
            announcement.next_round_at = now + ANNOUNCE_INTERVAL;
        }
        for key in &round {
            match self.pending.get_mut(key) {
                Some(announcement) if announcement.completed_round_count + 1 < ANNOUNCE_ROUND_COUNT => {
                    *announcement = Announcement {
                        completed_round_count: announcement.completed_round_count + 1,
                        next_round_at,
                    }
                }
                _ => drop(self.pending.remove(key)),
            }
        }
        round
    }
}

impl RecordSync {
    /// Queues a new record that did not arrive by libp2p gossip for announcement within the zone.
    pub(crate) fn announce_in_zone(&mut self, ctx: &mut Context, view: &SyncView<'_>, record: &Record) {
        if view.is_gossip_enabled || view.wire_version != WireVersion::Current {
            return;
        }
        if !self.digest_gossip.in_zone_announcements.try_push(record_key(record), ctx.now.mono) {
            let soon = ctx.now.mono
                + ctx.jitter(SYNC_DELAY_AFTER_QUEUE_OVERFLOW.0, SYNC_DELAY_AFTER_QUEUE_OVERFLOW.1);
            self.reconcile_no_later_than(soon);
        }
    }

    /// Queues a new record for announcement to other zones, if it has mesh-wide scope and this node has links
    /// to them.
    pub(crate) fn announce_to_remote_zones(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        record: &Record,
    ) {
        let is_mesh_wide =
            record.id().kind.scope() == Scope::Mesh && view.wire_version == WireVersion::Current;
        if !is_mesh_wide
            || !view.peers.handles_cross_zone_traffic()
            || view.peers.linked_remote_peers().is_empty()
        {
            return;
        }
        if !self.digest_gossip.cross_zone_announcements.try_push(record_key(record), ctx.now.mono) {
            let soon = ctx.now.mono
                + ctx.jitter(SYNC_DELAY_AFTER_QUEUE_OVERFLOW.0, SYNC_DELAY_AFTER_QUEUE_OVERFLOW.1);
            self.next_cross_zone_sync_at = self.next_cross_zone_sync_at.min(soon);
        }
    }

    /// Publishes a record from another zone in this zone. The gateway with `rank` 0 does so immediately.
    /// Other gateways wait according to their rank, and publish only if no other gateway has.
    pub(crate) fn relay_remote_record(&mut self, ctx: &mut Context, record: &Record, rank: usize) {
        let wait = RELAY_DELAY_PER_RANK.saturating_mul(u32::try_from(rank).unwrap_or(u32::MAX));
        if wait.is_zero() || self.digest_gossip.relay_due_at_by_record.len() >= QUEUED_RECORDS_MAX {
            ctx.emit(Output::Publish { bytes: record.bytes().to_vec() });
        } else {
            self.digest_gossip.relay_due_at_by_record.insert(record_key(record), ctx.now.mono + wait);
        }
    }

    /// Cancels the pending relay of a record that arrived by libp2p gossip, because another node has already
    /// published it.
    pub(crate) fn cancel_gossip_relay(&mut self, bytes: &[u8]) {
        if !self.digest_gossip.relay_due_at_by_record.is_empty() {
            let digest = Hash::of(bytes);
            self.digest_gossip.relay_due_at_by_record.retain(|key, _| key.digest != digest);
        }
    }

    /// Publishes the records from other zones whose relay is due, and sends the announcements that are due to
    /// a few randomly chosen peers.
    pub(crate) fn send_due_gossip(&mut self, ctx: &mut Context, view: &SyncView<'_>) {
        let now = ctx.now.mono;
        if self.digest_gossip.next_due().is_none_or(|due| due > now) {
            return;
        }
        for (key, _) in self.digest_gossip.relay_due_at_by_record.extract_if(.., |_, due| *due <= now) {
            // Skip records that have been superseded in the meantime.
            if let Some(entry) = view.store.entry(&key) {
                ctx.emit(Output::Publish { bytes: entry.record.bytes().to_vec() });
            }
        }
        let again = now + ctx.jitter(ANNOUNCE_ROUND_DELAY.0, ANNOUNCE_ROUND_DELAY.1);
        let (here, remote) = (
            self.digest_gossip.in_zone_announcements.take_due(now, again),
            self.digest_gossip.cross_zone_announcements.take_due(now, again),
        );
        self.send_digests(ctx, view, &here, view.peers.linked_local_peers());
        self.send_digests(ctx, view, &remote, view.peers.linked_remote_peers());
    }

    fn send_digests(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        round: &[Key],
        mut peers: Vec<NodeId>,
    ) {
        // Skip records that have been superseded in the meantime.
        let entries: Vec<&Entry> = round.iter().filter_map(|key| view.store.entry(key)).collect();
        if entries.is_empty() {
            return;
        }
        let bytes = Datagram::Rumour(&sync::write_offer(&entries)).encode();
        for _ in 0..GOSSIP_FANOUT.min(peers.len()) {
            let to = peers.swap_remove(ctx.rng.random_range(0..peers.len()));
            ctx.emit(Output::Datagram { to, bytes: bytes.clone() });
        }
    }

    /// Handles a peer's announcement, and requests the records that this node lacks.
    pub(crate) fn on_gossip_digests(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        from: NodeId,
        bytes: &[u8],
    ) {
        let Ok(offers) = sync::read_offer(bytes, DIGESTS_PER_DATAGRAM_MAX) else { return };
        let now = ctx.now.mono;
        self.digest_gossip.requested_at_by_digest.retain(|_, at| *at + REQUEST_RETRY_DELAY > now);
        let mut lacking = Vec::new();
        for offer in offers {
            let key = (offer.wall, offer.prefix.to_vec());
            let is_suppressed = self.digest_gossip.requested_at_by_digest.contains_key(&key)
                || self.digest_gossip.requested_at_by_digest.len() >= PENDING_RECORD_REQUESTS_MAX;
            if !is_suppressed && view.store.find(offer.wall, &offer.prefix).is_none() {
                self.digest_gossip.requested_at_by_digest.insert(key, now);
                lacking.push(offer);
            }
        }
        if !lacking.is_empty() {
            let bytes = Datagram::Ask(&sync::repeat_offer(&lacking)).encode();
            ctx.emit(Output::Datagram { to: from, bytes });
        }
    }

    /// Sends a peer the announced records that it requested. Returns `true` if the caller must start a record
    /// exchange instead. That happens if this node is on scheduled links and a record is too large for a
    /// datagram.
    pub(crate) fn on_record_request(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        from: NodeId,
        bytes: &[u8],
    ) -> bool {
        let Ok(offers) = sync::read_offer(bytes, DIGESTS_PER_DATAGRAM_MAX) else { return false };
        let mut is_large = false;
        let scope = if view.peers.is_in_other_zone(from) { Scope::Mesh } else { Scope::Zone };
        for offer in offers {
            let Some(entry) = view.store.find_in(scope, offer.wall, &offer.prefix) else { continue };
            let bytes = Datagram::Record(entry.record.bytes()).encode();
            if !self.charge_peer_rate_limit(ctx, from, bytes.len() + RECORD_REQUEST_COST_BYTES) {
                break;
            }
            if bytes.len() <= limit::DATAGRAM_BYTES_MAX {
                ctx.emit(Output::Datagram { to: from, bytes });
            } else {
                // The record is too large for a datagram, so a reconciliation stream carries it along with
                // any other new records.
                is_large = true;
                if !view.is_on_scheduled_links {
                    self.start_reconciliation(ctx, view, from);
                }
            }
        }
        is_large && view.is_on_scheduled_links
    }
}

fn record_key(record: &Record) -> Key {
    Key { wall: record.hlc().wall, digest: record.digest() }
}
