//! Version 1 of the reconciliation protocol: negentropy over a snapshot of the unexpired records, taken when
//! the session starts. Used only with peers of that version.
//!
//! No released node uses it: see [`WireVersion`](super::WireVersion) for why it remains. Version 2 needs only
//! [`encode_full_range`] and [`decode_full_range_fingerprint`], because its hello has the same format.

use super::frame::Frame;
use super::{
    RECORD_BYTES_PER_FRAME_MAX, SESSION_BYTES_MAX, Step, SyncError, into_byte_vecs, map_negentropy_error,
};
use crate::store::Store;
use crate::store::index::Key;
use minicbor::bytes::ByteVec;
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use orbweave_model::{Hash, Wall, limit, wire};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of round trips in a session.
pub(super) const ROUNDS_MAX: u32 = 64;
/// Maximum number of digests that one frame may request.
const REQUESTED_DIGESTS_MAX: usize = limit::RECORDS_MAX;

/// A message with no ranges left to compare. It contains only negentropy's protocol version.
pub(super) const EMPTY_RANGES_MESSAGE: &[u8] = &[0x61];

/// One side of a version 1 session, after the hello.
pub(super) struct Session {
    is_initiator: bool,
    /// Whether the comparison is complete and only the records remain to be exchanged.
    is_awaiting_records: bool,
    round_trip_count: u32,
    negentropy: Negentropy<'static, NegentropyStorageVector>,
    /// The store's records at the start of the session, ordered by digest.
    records_at_start: Vec<(Hash, Arc<[u8]>)>,
    /// Digests of the records that the peer lacks.
    digests_missing_on_peer: Vec<Hash>,
    digests_missing_locally: Vec<Hash>,
}

impl Session {
    /// Creates a session that compares the records that are unexpired at `cutoff`.
    pub fn new(store: &Store, cutoff: Wall, initiator: bool) -> Result<Self, SyncError> {
        let mut storage = NegentropyStorageVector::with_capacity(store.len());
        let (mut snapshot, mut failed) = (Vec::with_capacity(store.len()), None);
        store.live(cutoff).walk(&Key::FIRST, None, &mut |entry| {
            let Key { wall, digest } = entry.key();
            failed = storage.insert(wall.0, Id::from_byte_array(digest.0)).err();
            snapshot.push((digest, entry.record.bytes().clone()));
            failed.is_none()
        });
        if let Some(error) = failed {
            return Err(map_negentropy_error(error));
        }
        storage.seal().map_err(map_negentropy_error)?;
        snapshot.sort_unstable_by_key(|(digest, _)| *digest);
        // No frame limit: one of 16 KiB turns 3 round trips into 57.
        let mut negentropy = Negentropy::owned(storage, 0).map_err(map_negentropy_error)?;
        if initiator {
            negentropy.set_initiator();
        }
        let (peer_lacks, we_lack) = (Vec::new(), Vec::new());
        Ok(Self {
            is_initiator: initiator,
            is_awaiting_records: false,
            round_trip_count: 0,
            negentropy,
            records_at_start: snapshot,
            digests_missing_on_peer: peer_lacks,
            digests_missing_locally: we_lack,
        })
    }

    /// Starts a version 1 session, and returns it with its hello.
    pub fn initiate(store: &Store, now: Wall) -> Result<(Self, Frame), SyncError> {
        let mut session = Self::new(store, now, false)?;
        session.is_initiator = true;
        let ranges = session.negentropy.initiate().map_err(map_negentropy_error)?.into();
        let hello = Frame::Hello {
            version: 1,
            sender_time: now,
            expiry_cutoff: now,
            encoded_ranges: ranges,
            sender_store_position: None,
            merged_position: None,
            salt: None,
            scope: None,
        };
        Ok((session, hello))
    }

    /// Handles any frame from the peer other than the hello.
    pub fn handle_frame(&mut self, now: Wall, frame: Frame) -> Result<Step, SyncError> {
        match (self.is_initiator, self.is_awaiting_records, frame) {
            (true, false, Frame::Ranges { sender_time: peer_now, encoded_ranges: ranges }) => {
                self.handle_ranges_response(now, &ranges, peer_now)
            }
            (false, false, Frame::Ranges { sender_time: peer_now, encoded_ranges: ranges }) => {
                self.respond_to_ranges(now, &ranges, peer_now)
            }
            (false, false, Frame::Records { records, wanted_digests: want, is_last: last }) => {
                let send = if last { self.encode_record_frames(&want, Vec::new()) } else { Vec::new() };
                Ok(Step { send, received: into_byte_vecs(records), finished: last, ..Step::default() })
            }
            (true, true, Frame::Records { records, is_last: last, .. }) => {
                Ok(Step { received: into_byte_vecs(records), finished: last, ..Step::default() })
            }
            _ => Err(SyncError::OutOfTurn),
        }
    }

    /// Responds, as the responder, to the ranges in a hello or a later frame.
    pub fn respond_to_ranges(&mut self, now: Wall, query: &[u8], peer_now: Wall) -> Result<Step, SyncError> {
        self.count_round_trip()?;
        let ranges = self.negentropy.reconcile(query).map_err(map_negentropy_error)?;
        let send = vec![wire::encode(&Frame::Ranges { sender_time: now, encoded_ranges: ranges.into() })];
        Ok(Step { send, peer_now: Some(peer_now), ..Step::default() })
    }

    fn handle_ranges_response(
        &mut self,
        now: Wall,
        response: &[u8],
        peer_now: Wall,
    ) -> Result<Step, SyncError> {
        self.count_round_trip()?;
        let (mut have, mut need) = (Vec::new(), Vec::new());
        let open = self
            .negentropy
            .reconcile_with_ids(response, &mut have, &mut need)
            .map_err(map_negentropy_error)?;
        self.digests_missing_on_peer.extend(have.into_iter().map(|id| Hash(id.to_bytes())));
        self.digests_missing_locally.extend(need.into_iter().map(|id| Hash(id.to_bytes())));
        self.digests_missing_locally.truncate(REQUESTED_DIGESTS_MAX);
        let send = match open {
            Some(ranges) => {
                vec![wire::encode(&Frame::Ranges { sender_time: now, encoded_ranges: ranges.into() })]
            }
            None => {
                self.is_awaiting_records = true;
                let (to_send, want) = (
                    std::mem::take(&mut self.digests_missing_on_peer),
                    std::mem::take(&mut self.digests_missing_locally),
                );
                self.encode_record_frames(&to_send, want)
            }
        };
        Ok(Step { send, peer_now: Some(peer_now), ..Step::default() })
    }

    /// Encodes the records with the digests `to_send` as frames of limited size. The last frame requests
    /// `want`.
    fn encode_record_frames(&self, to_send: &[Hash], want: Vec<Hash>) -> Vec<Vec<u8>> {
        let (mut frames, mut records, mut size, mut total) = (Vec::new(), Vec::new(), 0, 0);
        // Send each record once, even if it was requested repeatedly.
        let to_send: BTreeSet<&Hash> = to_send.iter().take(REQUESTED_DIGESTS_MAX).collect();
        let held = to_send.into_iter().filter_map(|digest| {
            let at = self.records_at_start.binary_search_by_key(digest, |(d, _)| *d).ok()?;
            Some(&self.records_at_start[at].1)
        });
        for bytes in held {
            total += bytes.len();
            if total > SESSION_BYTES_MAX {
                break;
            }
            if size + bytes.len() > RECORD_BYTES_PER_FRAME_MAX && !records.is_empty() {
                let records = std::mem::take(&mut records);
                frames.push(wire::encode(&Frame::Records {
                    records,
                    wanted_digests: Vec::new(),
                    is_last: false,
                }));
                size = 0;
            }
            size += bytes.len();
            records.push(ByteVec::from(bytes.to_vec()));
        }
        frames.push(wire::encode(&Frame::Records { records, wanted_digests: want, is_last: true }));
        frames
    }

    fn count_round_trip(&mut self) -> Result<(), SyncError> {
        self.round_trip_count += 1;
        if self.round_trip_count > ROUNDS_MAX { Err(SyncError::Endless) } else { Ok(()) }
    }
}

/// Encodes a single range over all records. The version 2 hello contains it, so that version 1 peers
/// understand the hello too.
pub(super) fn encode_full_range(fingerprint: [u8; 16]) -> Vec<u8> {
    // Protocol version; no upper bound; empty ID prefix; fingerprint mode.
    [&[0x61, 0, 0, 1][..], &fingerprint].concat()
}

/// Extracts the fingerprint from a message encoded by [`encode_full_range`].
pub(super) fn decode_full_range_fingerprint(ranges: &[u8]) -> Option<[u8; 16]> {
    ranges.strip_prefix(&[0x61, 0, 0, 1])?.try_into().ok()
}
