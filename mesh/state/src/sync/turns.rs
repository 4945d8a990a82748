//! The turn-based exchange of version 2 of the reconciliation protocol. Each turn responds to the peer's
//! requests and makes new requests.

use super::digest::{self, Offered};
use super::frame::Turn;
use super::ranges::{self, RangeComparison};
use super::{
    NEWS_MAX, OFFERED_DIGESTS_MAX, RANGE_MESSAGE_BYTES_PER_SESSION_MAX, SESSION_BYTES_MAX, Session, Step,
    SyncError, into_byte_vecs,
};
use crate::store::index::Entry;
use crate::store::view::View;
use crate::store::{Mark, Store};
use orbweave_model::Wall;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One in this many sessions ignores identity tags (salted hashes of record IDs). This applies only if the
/// stores still differ after exchanging the records added since the previous session.
///
/// Ignoring the tags occasionally keeps a tag collision from hiding a record forever, because peers that
/// reconcile repeatedly always start with that exchange. Other sessions always use the tags: ignoring them
/// would also transfer every superseded record, and a collision hides a record only while just one side has
/// the newer one.
const IGNORE_ID_HASHES_ONE_IN_N_SESSIONS: u64 = 8;

impl Session {
    /// Sends the responder's first turn, which reports that the stores are equal, offers the records added
    /// since the peer's cursor, or starts a range comparison.
    pub(super) fn send_first_turn(
        &mut self,
        store: &Store,
        now: Wall,
        peer_fingerprint: Option<[u8; 16]>,
        peer_cursor: Option<Mark>,
    ) -> Result<Step, SyncError> {
        let view = store.live_in(self.scope, self.expiry_cutoff);
        let mut reply = Turn {
            responder_time: Some(self.time_reported_to_peer(now)),
            responder_store_position: Some(store.mark()),
            ..Turn::default()
        };
        let mut comparison = RangeComparison::default();
        let has_cursor = self.has_valid_cursor();
        if peer_fingerprint == Some(digest::v1_total_fingerprint(&view.total())?) {
            reply.fingerprints_match = Some(true);
        } else if let Some(updates) =
            records_added_since_cursor(store, &view, peer_cursor).filter(|_| has_cursor)
        {
            self.needs_fingerprint_check = true;
            reply.merged_position = self.peer_records_merged_up_to;
            self.add_record_offer(&mut reply, &updates, None);
        } else {
            comparison = ranges::split_whole_key_space(&view, self.salt);
        }
        Ok(self.send_turn(&view, reply, comparison, Vec::new()))
    }

    /// Returns whether this side's cursor refers to the peer's current store instance.
    fn has_valid_cursor(&self) -> bool {
        matches!((self.peer_records_merged_up_to, self.peer_store_position_at_start), (Some(seen), Some(mark)) if seen.store == mark.store && seen.upto <= mark.upto)
    }

    /// Handles one frame of the peer's turn. After the last frame, the caller merges the records and then
    /// requests the response.
    pub(super) fn handle_turn_frame(&mut self, mut turn: Turn) -> Result<Step, SyncError> {
        let received = into_byte_vecs(turn.records.take().unwrap_or_default());
        self.received_record_count += received.len();
        self.record_bytes_received += received.iter().map(Vec::len).sum::<usize>();
        if self.record_bytes_received > SESSION_BYTES_MAX
            || self.received_record_count > self.requested_record_count
        {
            return Err(SyncError::TooMuch);
        }
        if turn.has_more_frames == Some(true) {
            if received.is_empty() {
                return Err(SyncError::OutOfTurn);
            }
            return Ok(Step { received, ..Step::default() });
        }
        self.phase = super::SessionPhase::ExchangingTurns;
        let peer_now = turn.responder_time;
        self.unanswered_peer_turn = Some(turn);
        Ok(Step { received, answer_due: true, peer_now, ..Step::default() })
    }

    pub(super) fn respond_to_turn(&mut self, store: &Store, turn: Turn) -> Result<Step, SyncError> {
        self.turn_count += 1;
        if self.turn_count > super::TURNS_MAX {
            return Err(SyncError::Endless);
        }
        // If fewer records arrived than were requested, the rest is left to the next session.
        self.is_transfer_complete &= self.received_record_count == self.requested_record_count;
        (self.received_record_count, self.requested_record_count) = (0, 0);
        self.is_transfer_complete |= turn.fingerprints_match == Some(true);
        self.peer_store_position_at_start =
            self.peer_store_position_at_start.or(turn.responder_store_position);
        if !turn.expects_response() {
            return Ok(self.finish(Step::default()));
        }
        let view = store.live_in(self.scope, self.expiry_cutoff);
        let (offered, listed) =
            (std::mem::take(&mut self.last_offered_keys), std::mem::take(&mut self.last_listed_keys));
        let mut reply = Turn::default();

        let offers = self.read_offer(&turn)?;
        let mut wants: Vec<bool> = offers.iter().map(|o| store.find(o.wall, &o.prefix).is_none()).collect();
        let requested_keys = turn
            .requested_from_range_lists_bitmap
            .as_deref()
            .map_or(Vec::new(), |bits| digest::select_by_bits(&listed, bits));
        let mut to_send: Vec<&Entry> = requested_keys.iter().filter_map(|key| view.get(key)).collect();
        self.skip_superseded_records(&offers, &mut wants, &mut to_send);
        if let Some(bits) = &turn.requested_from_offer_bitmap {
            to_send.extend(digest::select_by_bits(&offered, bits).iter().filter_map(|key| view.get(key)));
        }
        if turn.offered_digests.is_some() {
            self.requested_record_count += wants.iter().filter(|want| **want).count();
            reply.requested_from_offer_bitmap = Some(digest::encode_bitmap(&wants).into());
        }

        let mut comparison = RangeComparison::default();
        if let Some(bytes) = &turn.encoded_ranges {
            self.range_bytes_received += bytes.len();
            if self.range_bytes_received > RANGE_MESSAGE_BYTES_PER_SESSION_MAX {
                return Err(SyncError::TooMuch);
            }
            comparison = ranges::compare_ranges(&view, self.salt, bytes)?;
        }
        if turn.merged_position.is_some() {
            // The peer started with its updates, so offer ours.
            self.needs_fingerprint_check = true;
            match records_added_since_cursor(store, &view, turn.merged_position) {
                Some(updates) => self.add_record_offer(&mut reply, &updates, None),
                None => comparison = ranges::split_whole_key_space(&view, self.salt),
            }
        }
        if let Some(peer_fingerprint) = &turn.total_fingerprint {
            (self.needs_fingerprint_check, self.are_incremental_updates_exchanged) = (false, true);
            if peer_fingerprint[..] == digest::v1_total_fingerprint(&view.total())? {
                (self.is_transfer_complete, reply.fingerprints_match) = (true, Some(true));
            } else {
                comparison = ranges::split_whole_key_space(&view, self.salt);
            }
        }
        let to_send = to_send.into_iter().map(|entry| entry.record.bytes().clone()).collect();
        Ok(self.send_turn(&view, reply, comparison, to_send))
    }

    /// Adds the comparison results and records to a turn, and encodes its frames.
    fn send_turn(
        &mut self,
        view: &View,
        mut reply: Turn,
        comparison: RangeComparison,
        to_send: Vec<Arc<[u8]>>,
    ) -> Step {
        let RangeComparison {
            encoded_response: ranges,
            listed_keys: listed,
            keys_missing_on_peer: peer_lacks,
            is_missing_locally: we_lack,
            is_truncated: truncated,
        } = comparison;
        self.is_transfer_complete &= !truncated;
        let has_open_ranges = !ranges.is_empty();
        if has_open_ranges {
            self.needs_fingerprint_check = false;
            reply.encoded_ranges = Some(ranges.into());
        }
        self.last_listed_keys = listed;
        if we_lack.contains(&true) {
            self.requested_record_count += we_lack.iter().filter(|we_lack| **we_lack).count();
            reply.requested_from_range_lists_bitmap = Some(digest::encode_bitmap(&we_lack).into());
        }
        if !peer_lacks.is_empty() {
            self.is_transfer_complete &= peer_lacks.len() <= OFFERED_DIGESTS_MAX;
            let peer_lacks: Vec<&Entry> =
                peer_lacks.iter().take(OFFERED_DIGESTS_MAX).filter_map(|key| view.get(key)).collect();
            self.add_record_offer(&mut reply, &peer_lacks, Some(self.salt));
        }
        // All updates have been exchanged, so compare total fingerprints to check for other differences.
        if self.needs_fingerprint_check
            && !reply.expects_response()
            && let Ok(fingerprint) = digest::v1_total_fingerprint(&view.total())
        {
            (self.needs_fingerprint_check, self.are_incremental_updates_exchanged) = (false, true);
            reply.total_fingerprint = Some(fingerprint.to_vec().into());
        }
        let last = !reply.expects_response();
        let step = Step {
            send: self.frame_encoder.encode_frames(reply, to_send),
            ranges: has_open_ranges,
            ..Step::default()
        };
        if last { self.finish(step) } else { step }
    }

    /// Marks the session as successfully finished, and returns the new cursor if no record was left out.
    fn finish(&self, step: Step) -> Step {
        Step {
            finished: true,
            seen: self.peer_store_position_at_start.filter(|_| self.is_transfer_complete),
            ..step
        }
    }

    fn add_record_offer(&mut self, reply: &mut Turn, entries: &[&Entry], salt: Option<u64>) {
        reply.offered_digests = Some(digest::encode_record_offer(entries, salt).into());
        self.last_offered_keys = entries.iter().map(|entry| entry.key()).collect();
    }

    fn read_offer(&mut self, turn: &Turn) -> Result<Vec<Offered>, SyncError> {
        let Some(bytes) = &turn.offered_digests else { return Ok(Vec::new()) };
        let offers = digest::decode_record_offer(bytes, OFFERED_DIGESTS_MAX - self.offered_digest_count)?;
        self.offered_digest_count += offers.len();
        Ok(offers)
    }

    /// Removes superseded records from both `wants` and `to_send`, so that if each side has a record with the
    /// same identity, only the newer record is transferred.
    fn skip_superseded_records(&self, offers: &[Offered], wants: &mut [bool], to_send: &mut Vec<&Entry>) {
        if self.are_incremental_updates_exchanged
            && self.salt.is_multiple_of(IGNORE_ID_HASHES_ONE_IN_N_SESSIONS)
        {
            return;
        }
        let peer_tags: BTreeMap<_, (Wall, usize)> = offers
            .iter()
            .zip(0..)
            .filter_map(|(o, at)| Some((o.salted_record_id_hash?, (o.wall, at))))
            .collect();
        if peer_tags.is_empty() {
            return;
        }
        to_send.retain(|entry| {
            let Some((wall, at)) = peer_tags.get(&digest::salted_record_id_hash(self.salt, entry)) else {
                return true;
            };
            if *wall < entry.record.hlc().wall
                && let Some(want) = wants.get_mut(*at)
            {
                *want = false;
            }
            *wall <= entry.record.hlc().wall
        });
    }
}

/// Returns the records that arrived after the peer's cursor, or `None` if the cursor is not valid for this
/// store or there are too many.
fn records_added_since_cursor<'a>(
    store: &Store,
    view: &View<'a>,
    peer_cursor: Option<Mark>,
) -> Option<Vec<&'a Entry>> {
    let (peer_cursor, mark) = (peer_cursor?, store.mark());
    if peer_cursor.store != mark.store || peer_cursor.upto > mark.upto {
        return None;
    }
    let updates: Vec<&Entry> = view.arrived_after(peer_cursor.upto).take(NEWS_MAX + 1).collect();
    (updates.len() <= NEWS_MAX).then_some(updates)
}
