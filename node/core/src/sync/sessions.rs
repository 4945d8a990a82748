//! Reconciliation sessions: scheduling, peer selection, rate limiting and frame handling.

use super::RecordSync;
use super::view::SyncView;
use crate::context::Context;
use crate::interface::Output;
use crate::io::SyncId;
use orbweave_model::Backoff;
use orbweave_model::{Mono, NodeId, limit};
use orbweave_state::record::Scope;
use orbweave_state::store::index::Key;
use orbweave_state::sync::{Begins, Opening, SESSION_BYTES_MAX, Session, Step, SyncError};
use rand::{Rng, RngExt};
use std::time::Duration;

/// Minimum and maximum interval between reconciliations with a random peer.
const SYNC_INTERVAL: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(30));
/// Number of newly linked peers that a node reconciles with immediately after it starts.
pub(super) const INITIAL_SYNC_COUNT: u32 = 3;
/// Minimum and maximum delay between a reconnection and the next reconciliation. Links that reconnect during
/// the delay share one reconciliation.
const RECONNECT_SYNC_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));
/// Time without a frame after which a reconciliation session is aborted. It grows for a peer whose sessions keep
/// timing out, because a thin link may queue frames for minutes.
const SESSION_TIMEOUT: Backoff =
    Backoff { initial_delay: Duration::from_secs(60), max_delay: Duration::from_secs(960) };
/// Lowest rate that a session allows for a frame in transit: a share of a busy link of 9.6 kbit/s.
const FRAME_BYTES_PER_SECOND_MIN: usize = 200;
/// Maximum number of concurrent sessions started by one peer.
const SESSIONS_PER_PEER_MAX: usize = 4;
/// Maximum number of concurrent sessions started by all peers together.
const INBOUND_SESSIONS_MAX: usize = 64;
/// Maximum number of concurrent sessions started by this node.
const OUTBOUND_SESSIONS_MAX: usize = 16;
/// Maximum number of concurrent sessions in both directions.
pub(crate) const SESSIONS_MAX: usize = INBOUND_SESSIONS_MAX + OUTBOUND_SESSIONS_MAX;
/// Rate limit on the reconciliation traffic of each peer: the burst size in bytes, and the refill rate in
/// bytes per second.
const PEER_RATE_LIMIT: (usize, usize) = (2 * SESSION_BYTES_MAX, 1024 * 1024);
/// Minimum number of bytes charged to a peer's rate limit for opening a session, and for each response in it.
const RATE_LIMIT_CHARGE_MIN_BYTES: usize = 16 * 1024;

/// Token bucket that limits the reconciliation traffic of one peer.
///
/// A peer that repeatedly requests all records is served at a bounded rate. This is the only limit on the
/// work that a malicious member can cause through reconciliation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenBucket {
    available_bytes: usize,
    refilled_at: Mono,
}

impl TokenBucket {
    /// Refills the bucket and deducts `bytes`. Returns `false` if the bucket was empty. A call succeeds as
    /// long as any tokens remain, even if `bytes` exceeds them.
    fn try_consume(&mut self, now: Mono, bytes: usize) -> bool {
        // Fractions of a millisecond carry over to the next call.
        let elapsed_ms = u64::try_from(now.since(self.refilled_at).as_millis()).unwrap_or(u64::MAX);
        self.refilled_at = self.refilled_at + Duration::from_millis(elapsed_ms);
        let refill =
            usize::try_from(elapsed_ms).unwrap_or(usize::MAX).saturating_mul(PEER_RATE_LIMIT.1 / 1_000);
        self.available_bytes = self.available_bytes.saturating_add(refill).min(PEER_RATE_LIMIT.0);
        let has_tokens = self.available_bytes > 0;
        self.available_bytes = self.available_bytes.saturating_sub(bytes);
        has_tokens
    }
}

/// The result of handling a reconciliation frame.
#[derive(Debug)]
pub(crate) enum FrameOutcome {
    /// The frame belongs to no session, or was rejected.
    Ignored,
    /// The session was aborted.
    Failed,
    /// The frame was handled and its responses were sent. The caller must process the rest of the step, such
    /// as the received records.
    Handled(Step),
}

impl RecordSync {
    /// Starts a reconciliation with `peer`, unless this node has already started one with it or is at its
    /// session limit.
    pub(crate) fn start_reconciliation(&mut self, ctx: &mut Context, view: &SyncView<'_>, peer: NodeId) {
        let mut own = self.sessions.keys().filter(|id| id.ours);
        if own.clone().count() >= OUTBOUND_SESSIONS_MAX
            || own.any(|id| id.peer == peer)
            || view.is_leaf_link(peer)
        {
            return;
        }
        if view.peers.is_on_scheduled_links(peer) {
            let (session, frame) = Session::call(ctx.clock.time_for_peers(ctx.now.wall));
            return self.start_session(ctx, peer, session, frame);
        }
        let opening = self.session_params(ctx, view, peer);
        // The local store always has a fingerprint, so an error would be a bug in the library.
        let session = self.with_clock_reporting(ctx, Session::respond(opening));
        let Ok((session, frame)) = session.begin_whole(view.store, ctx.wall_time()) else { return };
        self.start_session(ctx, peer, session, frame);
    }

    /// Starts a reconciliation with `host` that covers only the records relevant to this node. Used by nodes
    /// on scheduled links, and by leaves.
    pub(crate) fn start_filtered_reconciliation(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        host: NodeId,
    ) {
        let scope = if view.is_leaf_link(host) { Scope::Mesh } else { Scope::Zone };
        let session =
            self.with_clock_reporting(ctx, Session::respond(Opening { scope, ..Opening::default() }));
        let (session, frame) = session.begin_narrow(view.store, ctx.wall_time());
        self.start_session(ctx, host, session, frame);
    }

    /// Configures `session` to report this machine's clock to the peer.
    fn with_clock_reporting(&self, ctx: &Context, session: Session) -> Session {
        session.telling(ctx.clock.time_for_peers(ctx.now.wall), ctx.wall_time())
    }

    fn session_timeout(&self, peer: NodeId) -> Duration {
        SESSION_TIMEOUT.delay_after_failures(self.timeout_counts.get(&peer).copied().unwrap_or(0))
    }

    fn count_timeout(&mut self, peer: NodeId) {
        let count = self.timeout_counts.entry(peer).or_default();
        *count = count.saturating_add(1);
    }

    fn frame_deadline(&self, ctx: &Context, peer: NodeId) -> Mono {
        ctx.now.mono + self.session_timeout(peer)
    }

    /// Extends the deadline of a session by the time that `bytes` need on a thin link.
    pub(crate) fn allow_for_transfer(&mut self, ctx: &Context, id: SyncId, bytes: usize) {
        let Some((_, deadline)) = self.sessions.get_mut(&id) else { return };
        let transfer_time = Duration::from_secs((bytes / FRAME_BYTES_PER_SECOND_MIN) as u64);
        *deadline = (*deadline + transfer_time).min(ctx.now.mono + SESSION_TIMEOUT.max_delay);
    }

    fn start_session(&mut self, ctx: &mut Context, peer: NodeId, session: Session, frame: Vec<u8>) {
        self.started_session_count += 1;
        let id = SyncId { peer, ours: true, number: self.started_session_count };
        self.sessions.insert(id, (session, self.frame_deadline(ctx, id.peer)));
        self.allow_for_transfer(ctx, id, frame.len());
        ctx.emit(Output::Sync { id, bytes: frame });
    }

    fn session_params(&mut self, ctx: &mut Context, view: &SyncView<'_>, peer: NodeId) -> Opening {
        let begins = if view.is_on_scheduled_links
            || (view.is_in_leaf && view.peers.is_in_other_zone(peer) && !view.peers.is_leaf(peer))
        {
            Begins::Called
        } else if view.peers.is_on_scheduled_links(peer) || view.peers.is_leaf(peer) {
            Begins::Listed
        } else {
            Begins::Whole
        };
        Opening {
            seen: self.peer_sync_cursors.get(&peer),
            salt: ctx.rng.next_u64(),
            speaks: view.wire_version,
            begins,
            scope: if view.peers.is_in_other_zone(peer) { Scope::Mesh } else { Scope::Zone },
        }
    }

    /// Charges `bytes` to the rate limit of `peer`. Returns `false` if the limit is exhausted.
    pub(crate) fn charge_peer_rate_limit(&mut self, ctx: &Context, peer: NodeId, bytes: usize) -> bool {
        if self.rate_limit_by_peer.len() >= limit::MEMBERS_MAX && !self.rate_limit_by_peer.contains_key(&peer)
        {
            self.rate_limit_by_peer.pop_first();
        }
        let now = ctx.now.mono;
        let full = TokenBucket { available_bytes: PEER_RATE_LIMIT.0, refilled_at: now };
        self.rate_limit_by_peer.entry(peer).or_insert(full).try_consume(now, bytes)
    }

    /// Starts a reconciliation with a random peer in this zone, if one is due. Reconciliations are not
    /// coordinated, so after a partition, pairs of nodes that reconcile simultaneously each transfer the
    /// whole difference.
    pub(crate) fn reconcile_in_zone_if_due(&mut self, ctx: &mut Context, view: &SyncView<'_>) {
        if ctx.now.mono < self.next_in_zone_sync_at {
            return;
        }
        self.next_in_zone_sync_at = ctx.now.mono + ctx.jitter(SYNC_INTERVAL.0, SYNC_INTERVAL.1);
        // Prefer reconnected peers, which are the most likely to have new records. Otherwise use any linked
        // peer.
        let mut peers: Vec<NodeId> = std::mem::take(&mut self.reconnected_peers).into_iter().collect();
        peers.retain(|peer| view.peers.is_linked(*peer));
        if peers.is_empty() {
            peers = view.peers.linked_local_peers();
        }
        if !peers.is_empty() {
            let peer = peers[ctx.rng.random_range(0..peers.len())];
            self.start_reconciliation(ctx, view, peer);
        }
    }

    /// Starts a reconciliation with a linked node of another zone, if one is due. One is due at once when this
    /// node becomes a gateway, because it has not announced the records that it received before.
    pub(crate) fn reconcile_across_zones_if_due(&mut self, ctx: &mut Context, view: &SyncView<'_>) {
        // A non-gateway that has a link to another zone reconciles less often, as a fallback.
        let is_fallback = !view.peers.handles_cross_zone_traffic();
        let has_become_gateway = self.is_cross_zone_sync_fallback && !is_fallback;
        if ctx.now.mono < self.next_cross_zone_sync_at && !has_become_gateway {
            return;
        }
        self.is_cross_zone_sync_fallback = is_fallback;
        let interval_factor = if is_fallback { 10 } else { 1 };
        self.next_cross_zone_sync_at =
            ctx.now.mono + ctx.jitter(SYNC_INTERVAL.0 * interval_factor, SYNC_INTERVAL.1 * interval_factor);
        let peers: Vec<NodeId> = view.peers.linked_remote_peers();
        if !peers.is_empty() {
            let peer = peers[ctx.rng.random_range(0..peers.len())];
            self.start_reconciliation(ctx, view, peer);
        }
    }

    /// Handles a new or restored link within the zone, and returns whether to start a reconciliation
    /// immediately.
    ///
    /// Only the first few links start a reconciliation, because a node that links to a whole zone would
    /// otherwise receive the same records from every peer.
    pub(crate) fn on_in_zone_link_up(&mut self, ctx: &mut Context, peer: NodeId, is_reconnect: bool) -> bool {
        if !is_reconnect && self.remaining_startup_sync_count > 0 {
            self.remaining_startup_sync_count -= 1;
            return true;
        }
        if is_reconnect && ctx.me < peer {
            // A partition may have healed, so reconcile with one of the reconnected peers soon.
            self.reconnected_peers.insert(peer);
            let soon = ctx.now.mono + ctx.jitter(RECONNECT_SYNC_DELAY.0, RECONNECT_SYNC_DELAY.1);
            self.reconcile_no_later_than(soon);
        }
        false
    }

    /// Removes the sessions with a peer whose link went down, and returns their ids.
    pub(crate) fn on_link_down(&mut self, peer: NodeId) -> Vec<SyncId> {
        self.timeout_counts.remove(&peer);
        self.sessions.extract_if(.., |id, _| id.peer == peer).map(|(id, _)| id).collect()
    }

    /// Removes the session whose stream was closed. Returns whether it was still active.
    ///
    /// A session with at most half of its timeout left counts as timed out, because the peer's timeout has
    /// probably ended it.
    pub(crate) fn on_stream_closed(&mut self, ctx: &Context, id: SyncId) -> bool {
        let Some((_, deadline)) = self.sessions.remove(&id) else { return false };
        if deadline <= ctx.now.mono + self.session_timeout(id.peer) / 2 {
            self.count_timeout(id.peer);
        }
        true
    }

    pub(crate) fn has_session_with(&self, peer: NodeId) -> bool {
        self.sessions.keys().any(|id| id.ours && id.peer == peer)
    }

    /// Returns whether a session started by this node is active.
    pub(crate) fn has_outbound_session(&self) -> bool {
        self.sessions.keys().any(|id| id.ours)
    }

    /// Closes the sessions that have timed out, and returns their ids.
    pub(crate) fn close_timed_out_sessions(&mut self, ctx: &mut Context) -> Vec<SyncId> {
        let now = ctx.now.mono;
        let stale = self.sessions.iter().filter(|(_, (_, end))| *end < now);
        let stale: Vec<SyncId> = stale.map(|(id, _)| *id).collect();
        for id in &stale {
            self.count_timeout(id.peer);
            self.close_session(ctx, *id);
        }
        stale
    }

    pub(crate) fn on_frame(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        id: SyncId,
        bytes: &[u8],
    ) -> FrameOutcome {
        if !id.ours && !self.sessions.contains_key(&id) {
            let inbound = self.sessions.keys().filter(|other| !other.ours);
            let peer_sessions = inbound.clone().filter(|other| other.peer == id.peer).count();
            let has_capacity =
                inbound.count() < INBOUND_SESSIONS_MAX && peer_sessions < SESSIONS_PER_PEER_MAX;
            if !has_capacity || !self.charge_peer_rate_limit(ctx, id.peer, RATE_LIMIT_CHARGE_MIN_BYTES) {
                ctx.emit(Output::SyncClose { id });
                return FrameOutcome::Ignored;
            }
            let session = Session::respond(self.session_params(ctx, view, id.peer));
            let session = self.with_clock_reporting(ctx, session);
            self.sessions.insert(id, (session, self.frame_deadline(ctx, id.peer)));
        }
        // Parsing costs work too, so received bytes are charged like sent bytes.
        if !self.charge_peer_rate_limit(ctx, id.peer, bytes.len()) {
            self.close_session(ctx, id);
            return FrameOutcome::Failed;
        }
        let wall = ctx.wall_time();
        let next_deadline = self.frame_deadline(ctx, id.peer);
        let Some((session, deadline)) = self.sessions.get_mut(&id) else { return FrameOutcome::Ignored };
        *deadline = next_deadline;
        let step = session.handle(view.store, wall, bytes);
        self.send_step_responses(ctx, id, step)
    }

    /// Sends the records with the given keys to a peer on scheduled links.
    pub(crate) fn send_relevant_records(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        id: SyncId,
        relevant_keys: &[Key],
    ) -> FrameOutcome {
        let wall = ctx.wall_time();
        let Some((session, _)) = self.sessions.get_mut(&id) else { return FrameOutcome::Ignored };
        let step = session.give(view.store, wall, relevant_keys);
        self.send_step_responses(ctx, id, step)
    }

    /// Sends the next response in the reconciliation session `id`. Call this after merging the records that
    /// the peer sent.
    pub(crate) fn send_next_response(
        &mut self,
        ctx: &mut Context,
        view: &SyncView<'_>,
        id: SyncId,
    ) -> FrameOutcome {
        let Some((session, _)) = self.sessions.get_mut(&id) else { return FrameOutcome::Ignored };
        let step = session.answer(view.store);
        self.send_step_responses(ctx, id, step)
    }

    /// Completes a reconciliation step whose records have been merged. Advances the peer's cursor, so that
    /// the next reconciliation starts after those records, and closes the session if it has finished.
    pub(crate) fn finish_step(&mut self, ctx: &mut Context, id: SyncId, step: &Step) {
        if let Some(mark) = step.seen {
            self.peer_sync_cursors.advance(id.peer, mark);
        }
        if step.finished {
            self.timeout_counts.remove(&id.peer);
            self.close_session(ctx, id);
        }
    }

    fn send_step_responses(
        &mut self,
        ctx: &mut Context,
        id: SyncId,
        step: Result<Step, SyncError>,
    ) -> FrameOutcome {
        let sent_bytes = step.as_ref().map_or(0, |step| step.send.iter().map(Vec::len).sum());
        let mut step = match step {
            Ok(step)
                if sent_bytes == 0
                    || self.charge_peer_rate_limit(
                        ctx,
                        id.peer,
                        sent_bytes.max(RATE_LIMIT_CHARGE_MIN_BYTES),
                    ) =>
            {
                step
            }
            _ => {
                self.close_session(ctx, id);
                return FrameOutcome::Failed;
            }
        };
        self.allow_for_transfer(ctx, id, sent_bytes);
        for bytes in step.send.drain(..) {
            ctx.emit(Output::Sync { id, bytes });
        }
        FrameOutcome::Handled(step)
    }

    fn close_session(&mut self, ctx: &mut Context, id: SyncId) {
        self.sessions.remove(&id);
        ctx.emit(Output::SyncClose { id });
    }
}
