//! How version 1 reconciles: negentropy over a copy of the live records, taken when
//! the session begins. Spoken with peers of that version only.
//!
//! No released node uses it: see [`WireVersion`](super::WireVersion) for why it remains. Version 2 needs only
//! [`one_range`] and [`fingerprint_of`], because its hello has the same format.

use super::frame::Frame;
use super::{RECORDS_FRAME_BYTES, SESSION_BYTES_MAX, Step, SyncError, into_bytes, ranges_error};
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
const WANT_MAX: usize = limit::RECORDS_MAX;

/// A message with no ranges left to compare. It contains only negentropy's protocol version.
pub(super) const NO_OPEN_RANGES: &[u8] = &[0x61];

/// One side of a version 1 session, after the hello.
pub(super) struct Session {
    initiator: bool,
    /// Whether the comparison is complete and only the records remain to be exchanged.
    awaiting_records: bool,
    rounds: u32,
    negentropy: Negentropy<'static, NegentropyStorageVector>,
    /// The store's records at the start of the session, ordered by digest.
    snapshot: Vec<(Hash, Arc<[u8]>)>,
    /// Digests of the records that the peer lacks.
    peer_lacks: Vec<Hash>,
    we_lack: Vec<Hash>,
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
            return Err(ranges_error(error));
        }
        storage.seal().map_err(ranges_error)?;
        snapshot.sort_unstable_by_key(|(digest, _)| *digest);
        // No frame limit: one of 16 KiB turns 3 round trips into 57.
        let mut negentropy = Negentropy::owned(storage, 0).map_err(ranges_error)?;
        if initiator {
            negentropy.set_initiator();
        }
        let (peer_lacks, we_lack) = (Vec::new(), Vec::new());
        Ok(Self { initiator, awaiting_records: false, rounds: 0, negentropy, snapshot, peer_lacks, we_lack })
    }

    /// Starts a version 1 session, and returns it with its hello.
    pub fn initiate(store: &Store, now: Wall) -> Result<(Self, Frame), SyncError> {
        let mut session = Self::new(store, now, false)?;
        session.initiator = true;
        let ranges = session.negentropy.initiate().map_err(ranges_error)?.into();
        let hello = Frame::Hello {
            version: 1,
            now,
            cutoff: now,
            ranges,
            mark: None,
            cursor: None,
            salt: None,
            scope: None,
        };
        Ok((session, hello))
    }

    /// Handles any frame from the peer other than the hello.
    pub fn handle_frame(&mut self, now: Wall, frame: Frame) -> Result<Step, SyncError> {
        match (self.initiator, self.awaiting_records, frame) {
            (true, false, Frame::Ranges { now: peer_now, ranges }) => self.compare(now, &ranges, peer_now),
            (false, false, Frame::Ranges { now: peer_now, ranges }) => {
                self.respond_to_ranges(now, &ranges, peer_now)
            }
            (false, false, Frame::Records { records, want, last }) => {
                let send = if last { self.record_frames(&want, Vec::new()) } else { Vec::new() };
                Ok(Step { send, received: into_bytes(records), finished: last, ..Step::default() })
            }
            (true, true, Frame::Records { records, last, .. }) => {
                Ok(Step { received: into_bytes(records), finished: last, ..Step::default() })
            }
            _ => Err(SyncError::OutOfTurn),
        }
    }

    /// Responds, as the responder, to the ranges in a hello or a later frame.
    pub fn respond_to_ranges(&mut self, now: Wall, query: &[u8], peer_now: Wall) -> Result<Step, SyncError> {
        self.count_round()?;
        let ranges = self.negentropy.reconcile(query).map_err(ranges_error)?;
        let send = vec![wire::encode(&Frame::Ranges { now, ranges: ranges.into() })];
        Ok(Step { send, peer_now: Some(peer_now), ..Step::default() })
    }

    fn compare(&mut self, now: Wall, response: &[u8], peer_now: Wall) -> Result<Step, SyncError> {
        self.count_round()?;
        let (mut have, mut need) = (Vec::new(), Vec::new());
        let open =
            self.negentropy.reconcile_with_ids(response, &mut have, &mut need).map_err(ranges_error)?;
        self.peer_lacks.extend(have.into_iter().map(|id| Hash(id.to_bytes())));
        self.we_lack.extend(need.into_iter().map(|id| Hash(id.to_bytes())));
        self.we_lack.truncate(WANT_MAX);
        let send = match open {
            Some(ranges) => vec![wire::encode(&Frame::Ranges { now, ranges: ranges.into() })],
            None => {
                self.awaiting_records = true;
                let (to_send, want) =
                    (std::mem::take(&mut self.peer_lacks), std::mem::take(&mut self.we_lack));
                self.record_frames(&to_send, want)
            }
        };
        Ok(Step { send, peer_now: Some(peer_now), ..Step::default() })
    }

    /// Encodes the records with the digests `to_send` as frames of limited size. The last frame requests
    /// `want`.
    fn record_frames(&self, to_send: &[Hash], want: Vec<Hash>) -> Vec<Vec<u8>> {
        let (mut frames, mut records, mut size, mut total) = (Vec::new(), Vec::new(), 0, 0);
        // Send each record once, even if it was requested repeatedly.
        let to_send: BTreeSet<&Hash> = to_send.iter().take(WANT_MAX).collect();
        let held = to_send.into_iter().filter_map(|digest| {
            let at = self.snapshot.binary_search_by_key(digest, |(d, _)| *d).ok()?;
            Some(&self.snapshot[at].1)
        });
        for bytes in held {
            total += bytes.len();
            if total > SESSION_BYTES_MAX {
                break;
            }
            if size + bytes.len() > RECORDS_FRAME_BYTES && !records.is_empty() {
                let records = std::mem::take(&mut records);
                frames.push(wire::encode(&Frame::Records { records, want: Vec::new(), last: false }));
                size = 0;
            }
            size += bytes.len();
            records.push(ByteVec::from(bytes.to_vec()));
        }
        frames.push(wire::encode(&Frame::Records { records, want, last: true }));
        frames
    }

    fn count_round(&mut self) -> Result<(), SyncError> {
        self.rounds += 1;
        if self.rounds > ROUNDS_MAX { Err(SyncError::Endless) } else { Ok(()) }
    }
}

/// Encodes a single range over all records. The version 2 hello contains it, so that version 1 peers
/// understand the hello too.
pub(super) fn one_range(fingerprint: [u8; 16]) -> Vec<u8> {
    // Protocol version; no upper bound; empty ID prefix; fingerprint mode.
    [&[0x61, 0, 0, 1][..], &fingerprint].concat()
}

/// Extracts the fingerprint from a message encoded by [`one_range`].
pub(super) fn fingerprint_of(ranges: &[u8]) -> Option<[u8; 16]> {
    ranges.strip_prefix(&[0x61, 0, 0, 1])?.try_into().ok()
}
