//! Range-based set reconciliation (after Meyer, "Range-Based Set Reconciliation", 2022) over the store's
//! index. A range whose fingerprints differ is split, or listed as short digests if it is small. The only
//! state kept between messages is the last list, and inspecting a range takes O(log n) time.
//!
//! Unlike in negentropy, the response to a list is not another list, but a bitmap and an offer of the records
//! missing from it. A difference therefore costs about 20 bytes per nearby digest instead of 60.
//!
//! A message is a sequence of contiguous ranges. Each consists of a header byte (the payload kind, and the
//! number of digest bytes in the upper bound), the bound's wall time as a delta, the digest bytes, and a
//! fingerprint or a list.

use super::SyncError;
use super::digest::{
    self, RANGE_FINGERPRINT_BYTES, SHORT_DIGEST_BYTES, read_array, read_varint, write_varint,
};
use crate::store::index::Key;
use crate::store::view::View;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, Wall};
use std::collections::BTreeMap;

/// Maximum number of records in a range that is sent as a list of digests. Larger ranges are split.
const RECORDS_PER_DIGEST_LIST_MAX: u64 = 24;
/// Target number of records per subrange when a range is split.
const RECORDS_PER_SUBRANGE: u64 = 8;
/// Maximum number of subranges per split.
const SUBRANGES_MAX: u64 = 16;
/// Minimum and maximum number of subranges in the first split. A wider first split saves a round trip in
/// large stores.
const FIRST_SPLIT_SUBRANGE_LIMITS: (u64, u64) = (16, 256);
const FIRST_SPLIT_RECORDS_PER_SUBRANGE: u64 = 64;
/// Maximum size of one message. Ranges that do not fit are left to the next session.
const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

const RANGE_KIND_SKIP: u8 = 0;
const RANGE_KIND_FINGERPRINT: u8 = 1;
const RANGE_KIND_LIST: u8 = 2;
/// Value of the digest length field for a range without an upper bound.
const UNBOUNDED_RANGE_MARKER: u8 = 63;

/// The result of comparing the ranges in a message.
#[derive(Debug, Default)]
pub(super) struct RangeComparison {
    /// The response message. Empty if no range is left to compare.
    pub encoded_response: Vec<u8>,
    /// Keys of the records that the response lists, in order.
    pub listed_keys: Vec<Key>,
    /// Keys of local records that the peer lacks.
    pub keys_missing_on_peer: Vec<Key>,
    /// For each digest that the peer listed, whether this store lacks it.
    pub is_missing_locally: Vec<bool>,
    /// Whether some ranges did not fit in the message.
    pub is_truncated: bool,
}

/// Returns the first message of a comparison, which splits the whole key space.
pub(super) fn split_whole_key_space(view: &View, salt: u64) -> RangeComparison {
    let mut writer = RangeWriter::new(view, salt);
    let count = view.total().count;
    writer.write_subranges(
        &Key::FIRST,
        None,
        (count / FIRST_SPLIT_RECORDS_PER_SUBRANGE)
            .clamp(FIRST_SPLIT_SUBRANGE_LIMITS.0, FIRST_SPLIT_SUBRANGE_LIMITS.1),
    );
    writer.comparison
}

/// Compares the ranges in a peer's message with this store.
pub(super) fn compare_ranges(
    view: &View,
    salt: u64,
    mut message: &[u8],
) -> Result<RangeComparison, SyncError> {
    let mut writer = RangeWriter::new(view, salt);
    let (mut low, mut ended) = (Key::FIRST, false);
    while !message.is_empty() {
        if ended {
            return Err(SyncError::Ranges("trailing bytes after the last range".to_owned()));
        }
        let [head] = read_array::<1>(&mut message)?;
        let high = read_upper_bound(&mut message, head >> 2, low)?;
        ended = high.is_none();
        match head & 3 {
            RANGE_KIND_SKIP => {}
            RANGE_KIND_FINGERPRINT => {
                let peer_fingerprint = read_array::<RANGE_FINGERPRINT_BYTES>(&mut message)?;
                let total = view.between(&low, high.as_ref());
                if peer_fingerprint != digest::range_fingerprint(salt, &total) {
                    writer.write_subranges(
                        &low,
                        high,
                        (total.count / RECORDS_PER_SUBRANGE).clamp(2, SUBRANGES_MAX),
                    );
                }
            }
            RANGE_KIND_LIST => {
                let count = read_varint(&mut message)?;
                let bytes =
                    usize::try_from(count).ok().and_then(|count| count.checked_mul(SHORT_DIGEST_BYTES));
                let Some((list, rest)) = bytes.and_then(|bytes| message.split_at_checked(bytes)) else {
                    return Err(SyncError::Ranges("a digest list is truncated".to_owned()));
                };
                message = rest;
                writer.compare_digest_list(&low, high.as_ref(), list);
            }
            other => return Err(SyncError::Ranges(format!("unknown range kind {other}"))),
        }
        if let Some(high) = high {
            low = high;
        }
    }
    Ok(writer.comparison)
}

fn read_upper_bound(message: &mut &[u8], digest_bytes: u8, low: Key) -> Result<Option<Key>, SyncError> {
    if digest_bytes == UNBOUNDED_RANGE_MARKER {
        return Ok(None);
    }
    let wall = low.wall.0.checked_add(read_varint(message)?);
    let bytes = message.split_at_checked(usize::from(digest_bytes)).filter(|_| digest_bytes <= 32);
    let (Some(wall), Some((bytes, rest))) = (wall, bytes) else {
        return Err(SyncError::Ranges("invalid range bound".to_owned()));
    };
    *message = rest;
    let mut digest = [0; 32];
    for (to, from) in digest.iter_mut().zip(bytes) {
        *to = *from;
    }
    let high = Key { wall: Wall(wall), digest: Hash(digest) };
    if high < low {
        Err(SyncError::Ranges("range bounds are out of order".to_owned()))
    } else {
        Ok(Some(high))
    }
}

struct RangeWriter<'a> {
    view: &'a View<'a>,
    salt: u64,
    /// Upper bound of the last range written.
    last_upper_bound: Key,
    comparison: RangeComparison,
}

impl<'a> RangeWriter<'a> {
    fn new(view: &'a View<'a>, salt: u64) -> Self {
        Self { view, salt, last_upper_bound: Key::FIRST, comparison: RangeComparison::default() }
    }

    /// Writes the header for a payload that covers `low..high`. A gap after the previous range is written as
    /// skipped.
    fn write_header(&mut self, kind: u8, low: &Key, high: Option<&Key>) {
        if self.last_upper_bound != *low {
            self.write_upper_bound(RANGE_KIND_SKIP, Some(low));
        }
        self.write_upper_bound(kind, high);
    }

    fn write_upper_bound(&mut self, kind: u8, high: Option<&Key>) {
        let out = &mut self.comparison.encoded_response;
        let Some(high) = high else { return out.push(kind | UNBOUNDED_RANGE_MARKER << 2) };
        // Trailing zero bytes of the bound are omitted.
        let bytes = high.digest.0.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        out.push(kind | (bytes as u8) << 2);
        write_varint(out, high.wall.0.saturating_sub(self.last_upper_bound.wall.0));
        out.extend(high.digest.0.iter().take(bytes));
        self.last_upper_bound = *high;
    }

    fn mark_truncated_if_full(&mut self) -> bool {
        let full = self.comparison.encoded_response.len() > MESSAGE_BYTES_MAX;
        self.comparison.is_truncated |= full;
        full
    }

    fn write_subranges(&mut self, low: &Key, high: Option<Key>, subranges: u64) {
        if self.mark_truncated_if_full() {
            return;
        }
        if self.view.between(low, high.as_ref()).count <= RECORDS_PER_DIGEST_LIST_MAX {
            return self.write_digest_list(low, high.as_ref());
        }
        let mut from = *low;
        let last = (!plant::on(Plant::LastRangeDropped)).then_some(high);
        let cuts = self.view.cuts(low, high.as_ref(), subranges);
        for upto in cuts.iter().map(|(before, at)| Some(shortest_separator(before, at))).chain(last) {
            let total = self.view.between(&from, upto.as_ref());
            self.write_header(RANGE_KIND_FINGERPRINT, &from, upto.as_ref());
            self.comparison.encoded_response.extend(digest::range_fingerprint(self.salt, &total));
            if let Some(upto) = upto {
                from = upto;
            }
        }
    }

    fn write_digest_list(&mut self, low: &Key, high: Option<&Key>) {
        let before = self.comparison.listed_keys.len();
        self.view.walk(low, high, &mut |entry| {
            self.comparison.listed_keys.push(entry.key());
            true
        });
        self.write_header(RANGE_KIND_LIST, low, high);
        let Self {
            salt,
            comparison: RangeComparison { encoded_response: ranges, listed_keys: listed, .. },
            ..
        } = self;
        write_varint(ranges, (listed.len() - before) as u64);
        for key in listed.iter().skip(before) {
            ranges.extend(digest::salted_short_digest(*salt, &key.digest));
        }
    }

    fn compare_digest_list(&mut self, low: &Key, high: Option<&Key>, list: &[u8]) {
        let from = self.comparison.is_missing_locally.len();
        let peer_digests = list.as_chunks::<SHORT_DIGEST_BYTES>().0;
        let positions: BTreeMap<[u8; SHORT_DIGEST_BYTES], usize> =
            peer_digests.iter().copied().zip(from..).collect();
        self.comparison.is_missing_locally.resize(from + peer_digests.len(), true);
        let Self { salt, view, comparison, .. } = self;
        view.walk(low, high, &mut |entry| {
            match positions.get(&digest::salted_short_digest(*salt, &entry.record.digest())) {
                Some(position) => {
                    if let Some(lack) = comparison.is_missing_locally.get_mut(*position) {
                        *lack = false;
                    }
                }
                None => comparison.keys_missing_on_peer.push(entry.key()),
            }
            true
        });
    }
}

/// Returns the shortest key that is greater than `before` and not greater than `at`.
fn shortest_separator(before: &Key, at: &Key) -> Key {
    let mut digest = [0; 32];
    if before.wall == at.wall {
        for ((to, from), other) in digest.iter_mut().zip(at.digest.0).zip(before.digest.0) {
            *to = from;
            if from != other {
                break;
            }
        }
    }
    Key { wall: at.wall, digest: Hash(digest) }
}
