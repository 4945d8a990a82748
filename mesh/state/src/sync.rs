//! Reconciliation: brings two nodes to the same set of records, at a cost proportional to their difference.
//!
//! ```text
//! initiator                                        responder
//!   Hello{total fingerprint, cutoff, cursor} ──────▶
//!   ◀──────────────────────────────────────── Turn{equal}                 done, or
//!
//!   ◀───── Turn{digests that arrived since your cursor, my cursor}        updates, or
//!   Turn{bits: missing here; digests since yours} ─▶
//!   ◀───────────── Turn{records; bits: missing here}
//!   Turn{records; total fingerprint} ──────────────▶
//!   ◀──────────────────────────────────────── Turn{equal}                 otherwise ranges
//!
//!   ◀──────────── Turn{fingerprints of some ranges}                       ranges
//!   Turn{differing ranges, split or listed} ───────▶                      and so on
//! ```
//!
//! **Cutoff.** Both sides exclude the records that had expired at the initiator's time. The fingerprint at
//! any cutoff is cheap to compute: it is the sum of all digests, minus those of the few expired records that
//! are still stored.
//!
//! **Cursors.** A store numbers its records in arrival order. The *receiver* remembers up to which of a
//! peer's arrivals it has merged ([`Cursors`]), and sends that cursor in its hello, so a cursor is discarded
//! together with the store whose contents it describes. A store gets a new instance ID at each restart, and a
//! cursor with a different ID is ignored.
//!
//! **Why cursors cannot lose records.** A cursor only selects which digests are offered *first*. No
//! successful session relies on it alone: the total fingerprints are compared at the start and after the
//! updates, and if they differ, range comparison finds the difference regardless of any cursor. This covers
//! records that were expired, evicted, rejected, held back or staged when the cursor passed them. A cursor
//! advances only if the session succeeded and all requested records arrived. A malicious peer can therefore
//! hide only records that it could have withheld anyway.
//!
//! **Concurrent changes.** A session takes no snapshot: each turn reads the current store. A record that
//! arrives after its range was compared is left to the next session, and a record that was superseded after
//! it was requested is not sent.
//!
//! **Scope.** Nodes in the same zone compare all their records. Nodes in different zones compare only
//! mesh-wide records, for which the store keeps a separate index.
//!
//! **Malicious peers.** A peer can waste a session. A cutoff far in the future makes this side sort, in each
//! turn, all records that expire by then, and records that both sides reject count towards
//! [`SESSION_BYTES_MAX`]. The caller must limit how often a peer may start a session.
//!
//! **Compatibility.** A version 1 peer reads the hello as a single range over all records. The session falls
//! back to version 1 with such a peer, whichever side initiates.

mod cursor;
mod digest;
mod frame;
mod outbox;
mod ranges;
mod scoped;
mod turns;
mod v1;

pub use cursor::{CURSORS_MAX, Cursors};
pub use digest::Offered;
pub use scoped::CARRIED_MAX;

use crate::record::Scope;
use crate::store::index::{Entry, Key};
use crate::store::{Mark, Store};
use frame::{Frame, Turn};
use minicbor::bytes::ByteVec;
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Wall, limit};
use outbox::FrameEncoder;

/// The current version of the reconciliation protocol. Version 1 is also supported.
pub const SYNC_VERSION: u16 = 2;

/// The protocol version that a node uses. Every released node uses [`Self::Current`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WireVersion {
    /// Version 1 of reconciliation, which was replaced before the first release. A node in this mode also
    /// sends no gossip and reports no incarnation.
    ///
    /// No released binary selects this version. It still works because it is part of the released API: this
    /// variant, [`Opening::speaks`], the core's `NodeConfig::speaks`, and the simulator's `previous-version`
    /// option, which random schedules and their committed traces include. Version 1 can be removed only
    /// together with these.
    #[deprecated(note = "no released node uses version 1; use `WireVersion::Current`")]
    Previous,
    /// The current version of the reconciliation protocol, [`SYNC_VERSION`].
    #[default]
    Current,
}

/// The maximum number of round trips in a session of version 1. It remains because it is part of the released API.
#[deprecated(note = "no released node uses version 1; the limit of version 2 is `TURNS_MAX`")]
pub const ROUNDS_MAX: u32 = v1::ROUNDS_MAX;
/// Maximum number of turns (round trips) that a peer may take before the session is aborted. The limit is
/// twice the number needed to reconcile a million records.
pub const TURNS_MAX: u32 = 16;
/// Maximum number of records that are offered to a peer as additions since its last session. If more records
/// were added, comparing key ranges is cheaper.
pub const NEWS_MAX: usize = 4_096;
/// Maximum number of digests that a peer may offer in one session.
const OFFERED_DIGESTS_MAX: usize = limit::RECORDS_MAX;
/// Maximum bytes of range messages that a peer may send in one session.
const RANGE_MESSAGE_BYTES_PER_SESSION_MAX: usize = 8 * 1024 * 1024;
/// Maximum record bytes in one frame, unless the frame holds a single record.
const RECORD_BYTES_PER_FRAME_MAX: usize = 512 * 1024;
/// Maximum total size in bytes of the records sent in each direction during one reconciliation session.
/// Remaining records are left to the next session.
pub const SESSION_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The reason why a reconciliation session was aborted. Records merged before the error are kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyncError {
    /// A frame could not be decoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The peer's ranges are malformed.
    #[error("the peer sent a malformed message while comparing records with this node: {0}")]
    Ranges(String),
    /// A frame is not valid in the session's current state.
    #[error("received an unexpected frame")]
    OutOfTurn,
    /// The session exceeded [`TURNS_MAX`] turns, or [`ROUNDS_MAX`] round trips in version 1.
    #[error(
        "the comparison of records with the peer did not finish within the maximum number of round trips"
    )]
    Endless,
    /// A peer in another zone tried to compare zone-local records.
    #[error("a peer in another zone tried to compare zone-local records")]
    OutOfScope,
    /// The peer sent more digests, ranges or records than one session allows.
    #[error("the peer sent more data than is allowed in one comparison of records")]
    TooMuch,
}

/// The result of handling one frame.
#[derive(Debug, Default)]
pub struct Step {
    /// Frames to send, in order.
    pub send: Vec<Vec<u8>>,
    /// Record envelopes received from the peer, not yet verified or authorised.
    pub received: Vec<Vec<u8>>,
    /// Whether the peer is waiting for a response. If so, merge `received`, then call [`Session::answer`].
    pub answer_due: bool,
    /// Whether a node on scheduled links has sent the list of its records and awaits a response. If so, call
    /// [`Session::give`] with the records that are relevant to that node.
    pub scope_due: bool,
    /// The peer's wall clock, if the frame contained it.
    pub peer_now: Option<Wall>,
    /// Whether the session is complete, so that the stream can be closed.
    pub finished: bool,
    /// The new cursor for the peer: this node has received all records that the peer stored up to this
    /// position.
    pub seen: Option<Mark>,
    /// Whether the session had to compare key ranges to find the differing records. Used for metrics.
    pub ranges: bool,
}

/// The initial parameters of a session. The defaults assume no earlier session with the peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Opening {
    /// This node's cursor for the peer: the position up to which it has already merged the peer's records.
    pub seen: Option<Mark>,
    /// Random salt for short digests.
    pub salt: u64,
    /// The protocol version that this side uses.
    pub speaks: WireVersion,
    /// The kinds of session that the peer may start.
    pub begins: Begins,
    /// The scope of the records that both sides share.
    pub scope: Scope,
}

/// The kinds of reconciliation session that a peer may start. A scoped session exchanges only the records
/// relevant to a node on scheduled links. Other peers may not start one, because they could use it to bypass
/// the limits of a full reconciliation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Begins {
    /// The peer may start only a full reconciliation.
    #[default]
    Whole,
    /// The peer may start a full reconciliation, or send the list of its records to exchange only the
    /// relevant ones. Used if the peer is on scheduled links.
    Listed,
    /// The peer may only request the list of this node's records. Used if this node is on scheduled links.
    Called,
}

enum SessionPhase {
    AwaitHello,
    /// The initiator has sent its hello and awaits the response, which reveals the peer's protocol version.
    AwaitVersion,
    ExchangingTurns,
    Version1(Box<v1::Session>),
    WithScheduledLinkNode(scoped::Phase),
    Finished,
}

/// One side of a reconciliation session.
pub struct Session {
    phase: SessionPhase,
    expiry_cutoff: Wall,
    salt: u64,
    wire_version: WireVersion,
    allowed_session_kinds: Begins,
    scope: Scope,
    /// This node's cursor for the peer: the position up to which it has already merged the peer's records.
    peer_records_merged_up_to: Option<Mark>,
    /// The position of the newest record in the peer's store at the start of the session.
    peer_store_position_at_start: Option<Mark>,
    /// The peer's latest set of requests and responses (its turn), while this node has yet to respond to it.
    unanswered_peer_turn: Option<Turn>,
    /// Whether the fingerprints of the two whole stores have yet to be compared. Set if the session started
    /// by exchanging only the records added since the previous session.
    needs_fingerprint_check: bool,
    /// Whether all records added since the previous session have been exchanged. Always false if the session
    /// did not start with that exchange.
    are_incremental_updates_exchanged: bool,
    /// Keys of the records offered in this side's last turn. `last_listed_keys` holds the keys listed in that
    /// turn's ranges.
    last_offered_keys: Vec<Key>,
    last_listed_keys: Vec<Key>,
    /// Number of records requested in this side's last turn. `received_record_count` counts those received
    /// since.
    requested_record_count: usize,
    received_record_count: usize,
    /// Whether every record that needed transferring so far was transferred. False if any record was left to
    /// a later session.
    is_transfer_complete: bool,
    turn_count: u32,
    offered_digest_count: usize,
    range_bytes_received: usize,
    record_bytes_received: usize,
    frame_encoder: FrameEncoder,
    /// Milliseconds to add to this node's corrected clock to get the time that is reported to the peer.
    reported_clock_offset_ms: i64,
}

impl Session {
    /// Starts a session, and returns it with its first frame. `now` is the corrected wall clock.
    pub fn initiate(store: &Store, now: Wall, opening: Opening) -> Result<(Self, Vec<u8>), SyncError> {
        Self::respond(opening).begin_whole(store, now)
    }

    /// Sets the wall-clock time that the session reports to the peer. The reported time is this node's
    /// corrected clock, shifted by the difference `reported - now`.
    #[must_use]
    pub fn telling(mut self, reported: Wall, now: Wall) -> Self {
        let ahead = i128::from(reported.0) - i128::from(now.0);
        self.reported_clock_offset_ms = i64::try_from(ahead).unwrap_or(0);
        self
    }

    fn time_reported_to_peer(&self, now: Wall) -> Wall {
        Wall(now.0.saturating_add_signed(self.reported_clock_offset_ms))
    }

    /// Starts a full reconciliation on an unused session, and returns the session with its first frame.
    pub fn begin_whole(self, store: &Store, now: Wall) -> Result<(Self, Vec<u8>), SyncError> {
        if self.wire_version != WireVersion::Current {
            if self.scope != Scope::Zone {
                return Err(SyncError::OutOfScope);
            }
            let (session, hello) = v1::Session::initiate(store, now)?;
            let phase = SessionPhase::Version1(Box::new(session));
            return Ok((Self { phase, expiry_cutoff: now, ..self }, wire::encode(&hello)));
        }
        let fingerprint = digest::v1_total_fingerprint(&store.live_in(self.scope, now).total())?;
        let hello = Frame::Hello {
            version: SYNC_VERSION,
            sender_time: self.time_reported_to_peer(now),
            expiry_cutoff: now,
            encoded_ranges: v1::encode_full_range(fingerprint).into(),
            sender_store_position: Some(store.mark()),
            merged_position: self.peer_records_merged_up_to,
            salt: Some(self.salt),
            scope: (self.scope != Scope::Zone).then_some(self.scope),
        };
        let session = Self { phase: SessionPhase::AwaitVersion, expiry_cutoff: now, ..self };
        Ok((session, wire::encode(&hello)))
    }

    /// Creates the responder's side of a session that a peer starts.
    pub fn respond(opening: Opening) -> Self {
        Self {
            phase: SessionPhase::AwaitHello,
            expiry_cutoff: Wall(0),
            salt: opening.salt,
            wire_version: opening.speaks,
            allowed_session_kinds: opening.begins,
            scope: opening.scope,
            peer_records_merged_up_to: opening.seen,
            peer_store_position_at_start: None,
            unanswered_peer_turn: None,
            needs_fingerprint_check: false,
            are_incremental_updates_exchanged: false,
            last_offered_keys: Vec::new(),
            last_listed_keys: Vec::new(),
            requested_record_count: 0,
            received_record_count: 0,
            is_transfer_complete: true,
            turn_count: 0,
            offered_digest_count: 0,
            range_bytes_received: 0,
            record_bytes_received: 0,
            frame_encoder: FrameEncoder::default(),
            reported_clock_offset_ms: 0,
        }
    }

    /// Handles one frame from the peer. An error ends the session.
    pub fn handle(&mut self, store: &Store, now: Wall, bytes: &[u8]) -> Result<Step, SyncError> {
        let result = self.handle_frame(store, now, bytes);
        self.finish_session_if_done(result)
    }

    /// Responds to the peer's turn. Call this after merging the turn's records.
    pub fn answer(&mut self, store: &Store) -> Result<Step, SyncError> {
        let Some(turn) = self.unanswered_peer_turn.take() else { return Err(SyncError::OutOfTurn) };
        let result = self.respond_to_turn(store, turn);
        self.finish_session_if_done(result)
    }

    fn finish_session_if_done(&mut self, result: Result<Step, SyncError>) -> Result<Step, SyncError> {
        if !matches!(result, Ok(Step { finished: false, .. })) {
            self.phase = SessionPhase::Finished;
        }
        result
    }

    fn handle_frame(&mut self, store: &Store, now: Wall, bytes: &[u8]) -> Result<Step, SyncError> {
        let frame: Frame = wire::decode_open("a sync frame", bytes, limit::SYNC_FRAME_BYTES_MAX)?;
        if self.is_scheduled_link_frame(&frame) {
            return self.handle_scheduled_link_frame(store, now, frame);
        }
        match (&mut self.phase, frame) {
            (SessionPhase::AwaitHello, hello @ Frame::Hello { .. })
                if self.allowed_session_kinds != Begins::Called =>
            {
                self.handle_hello(store, now, hello)
            }
            (SessionPhase::AwaitVersion, Frame::Ranges { .. }) if self.scope != Scope::Zone => {
                Err(SyncError::OutOfScope)
            }
            (SessionPhase::AwaitVersion, frame @ Frame::Ranges { .. }) => {
                // A response with no open ranges means that the stores are equal, so skip the snapshot.
                let equal = matches!(&frame, Frame::Ranges { encoded_ranges: ranges, .. } if ranges[..] == *v1::EMPTY_RANGES_MESSAGE);
                let empty_store = Store::default();
                let compared = if equal { &empty_store } else { store };
                let mut session = v1::Session::new(compared, self.expiry_cutoff, true)?;
                let step = session.handle_frame(now, frame)?;
                self.phase = SessionPhase::Version1(Box::new(session));
                Ok(Step { ranges: true, ..step })
            }
            (SessionPhase::AwaitVersion | SessionPhase::ExchangingTurns, Frame::Turn(turn))
                if self.unanswered_peer_turn.is_none() =>
            {
                self.handle_turn_frame(turn)
            }
            (SessionPhase::Version1(session), frame) => session.handle_frame(now, frame),
            _ => Err(SyncError::OutOfTurn),
        }
    }

    fn handle_hello(&mut self, store: &Store, now: Wall, hello: Frame) -> Result<Step, SyncError> {
        let Frame::Hello {
            version,
            sender_time: peer_now,
            expiry_cutoff: cutoff,
            encoded_ranges: ranges,
            sender_store_position: mark,
            merged_position: seen,
            salt,
            scope,
        } = hello
        else {
            return Err(SyncError::OutOfTurn);
        };
        // The peer may narrow the scope, but not widen it beyond the records that both sides share.
        let peer_scope = scope.unwrap_or_default();
        if peer_scope < self.scope {
            return Err(SyncError::OutOfScope);
        }
        self.scope = peer_scope;
        self.expiry_cutoff = cutoff;
        let both_current = version > 1 && self.wire_version == WireVersion::Current;
        let (Some(mark), Some(salt), true) = (mark, salt, both_current) else {
            if self.scope != Scope::Zone {
                return Err(SyncError::OutOfScope);
            }
            let mut session = v1::Session::new(store, cutoff, false)?;
            let step = session.respond_to_ranges(now, &ranges, peer_now)?;
            self.phase = SessionPhase::Version1(Box::new(session));
            return Ok(Step { ranges: true, ..step });
        };
        (self.phase, self.salt, self.peer_store_position_at_start) =
            (SessionPhase::ExchangingTurns, salt, Some(mark));
        let step = self.send_first_turn(store, now, v1::decode_full_range_fingerprint(&ranges), seen)?;
        Ok(Step { peer_now: Some(peer_now), ..step })
    }
}

/// Encodes the short digests of these records as an offer, for use outside a session.
pub fn write_offer(entries: &[&Entry]) -> Vec<u8> {
    digest::encode_record_offer(entries, None)
}

/// Encodes a request for offered records, in the same format as the offer.
pub fn repeat_offer(offers: &[Offered]) -> Vec<u8> {
    digest::reencode_without_id_hashes(offers)
}

/// Decodes an offer of at most `max` digests.
pub fn read_offer(bytes: &[u8], max: usize) -> Result<Vec<Offered>, SyncError> {
    digest::decode_record_offer(bytes, max)
}

fn map_negentropy_error(error: negentropy::Error) -> SyncError {
    SyncError::Ranges(error.to_string())
}

fn into_byte_vecs(records: Vec<ByteVec>) -> Vec<Vec<u8>> {
    records.into_iter().map(Vec::from).collect()
}
