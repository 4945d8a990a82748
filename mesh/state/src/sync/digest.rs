//! Short digests and fingerprints, and the wire encoding of offers.

use super::SyncError;
use crate::store::index::{Entry, Key, Total};
use negentropy::{Bound, Item, NegentropyStorageBase};
use orbweave_model::{Hash, Wall};

/// Length of a short digest, in bytes. A collision is harmless, because the fingerprints still differ and the
/// next session uses a different salt.
pub(super) const SHORT_DIGEST_BYTES: usize = 6;
/// Length of a range fingerprint, in bytes.
pub(super) const RANGE_FINGERPRINT_BYTES: usize = 8;
/// Length in bytes of an identity tag: a short, salted hash of a record's ID.
pub(super) const RECORD_ID_HASH_BYTES: usize = 4;

/// Returns the first bytes of a digest.
pub(super) fn digest_prefix(digest: &Hash) -> [u8; SHORT_DIGEST_BYTES] {
    leading_bytes(&digest.0)
}

/// Returns a short digest, salted for one session.
pub(super) fn salted_short_digest(salt: u64, digest: &Hash) -> [u8; SHORT_DIGEST_BYTES] {
    salted_hash(salt, &digest.0)
}

/// Returns the fingerprint of a range, salted for one session.
pub(super) fn range_fingerprint(salt: u64, total: &Total) -> [u8; RANGE_FINGERPRINT_BYTES] {
    let mut message = [0; 40];
    let (sum, count) = message.split_at_mut(32);
    sum.copy_from_slice(&total.sum());
    count.copy_from_slice(&total.count.to_le_bytes());
    salted_hash(salt, &message)
}

/// Returns a short hash of a record's identity, salted for one session.
pub(super) fn salted_record_id_hash(salt: u64, entry: &Entry) -> [u8; RECORD_ID_HASH_BYTES] {
    salted_hash(salt, &entry.record.id_hash().to_le_bytes())
}

fn salted_hash<const N: usize>(salt: u64, message: &[u8]) -> [u8; N] {
    let mut bytes = [0; 48];
    let (head, tail) = bytes.split_at_mut(8);
    head.copy_from_slice(&salt.to_le_bytes());
    for (to, from) in tail.iter_mut().zip(message) {
        *to = *from;
    }
    let hash = Hash::of(&bytes[..8 + message.len().min(40)]);
    leading_bytes(&hash.0)
}

fn leading_bytes<const N: usize>(bytes: &[u8; 32]) -> [u8; N] {
    let mut out = [0; N];
    for (to, from) in out.iter_mut().zip(bytes) {
        *to = *from;
    }
    out
}

/// Returns the fingerprint of all records, as version 1 computes it.
pub(super) fn v1_total_fingerprint(total: &Total) -> Result<[u8; 16], SyncError> {
    /// A negentropy storage that represents all records by a single item: the sum of their digests.
    struct DigestSumStorage(Total);

    impl NegentropyStorageBase for DigestSumStorage {
        fn size(&self) -> Result<usize, negentropy::Error> {
            Ok(self.0.count as usize)
        }
        fn get_item(&self, _: usize) -> Result<Option<Item>, negentropy::Error> {
            Ok(None)
        }
        fn iterate(
            &self,
            _: usize,
            _: usize,
            visit: &mut dyn FnMut(Item, usize) -> Result<bool, negentropy::Error>,
        ) -> Result<(), negentropy::Error> {
            let id = negentropy::Id::from_byte_array(self.0.sum());
            visit(Item::with_timestamp_and_id(0, id), 0).map(drop)
        }
        fn find_lower_bound(&self, first: usize, _: usize, _: &Bound) -> usize {
            first
        }
    }

    let fingerprint =
        DigestSumStorage(*total).fingerprint(0, total.count as usize).map_err(super::map_negentropy_error)?;
    Ok(fingerprint.to_bytes())
}

/// The short digest and wall time of a record that a peer offers to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offered {
    /// The wall time of the offered record.
    pub wall: Wall,
    /// The first bytes of the record's digest.
    pub prefix: [u8; SHORT_DIGEST_BYTES],
    pub(super) salted_record_id_hash: Option<[u8; RECORD_ID_HASH_BYTES]>,
}

/// Encodes an offer of records. If `salt` is given, includes a salted hash of each record's ID.
pub(super) fn encode_record_offer(entries: &[&Entry], salt: Option<u64>) -> Vec<u8> {
    let mut out = vec![u8::from(salt.is_some())];
    let mut last = 0;
    for entry in entries {
        let Key { wall, digest } = entry.key();
        write_varint(&mut out, zigzag(wall.0.wrapping_sub(last)));
        last = wall.0;
        out.extend(digest.0.iter().take(SHORT_DIGEST_BYTES));
        if let Some(salt) = salt {
            out.extend(salted_record_id_hash(salt, entry));
        }
    }
    out
}

/// Re-encodes a decoded offer of records, omitting the hashes of their IDs.
pub(super) fn reencode_without_id_hashes(offers: &[Offered]) -> Vec<u8> {
    let (mut out, mut last) = (vec![0], 0);
    for Offered { wall, prefix, .. } in offers {
        write_varint(&mut out, zigzag(wall.0.wrapping_sub(last)));
        last = wall.0;
        out.extend(prefix);
    }
    out
}

/// Decodes an offer of at most `max` digests.
pub(super) fn decode_record_offer(mut bytes: &[u8], max: usize) -> Result<Vec<Offered>, SyncError> {
    let tagged = match read_array::<1>(&mut bytes)? {
        [0] => false,
        [1] => true,
        [other] => return Err(SyncError::Ranges(format!("unknown format {other} in a record offer"))),
    };
    let (mut offers, mut last) = (Vec::new(), 0_u64);
    while !bytes.is_empty() {
        if offers.len() >= max {
            return Err(SyncError::TooMuch);
        }
        last = last.wrapping_add(unzigzag(read_varint(&mut bytes)?));
        let prefix = read_array(&mut bytes)?;
        let tag = if tagged { Some(read_array(&mut bytes)?) } else { None };
        offers.push(Offered { wall: Wall(last), prefix, salted_record_id_hash: tag });
    }
    Ok(offers)
}

/// Packs booleans into a bitmap.
pub(super) fn encode_bitmap(bits: &[bool]) -> Vec<u8> {
    let byte = |bits: &[bool]| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
    bits.chunks(8).map(byte).collect()
}

/// Returns the items of `all` whose bit is set in `bits`.
pub(super) fn select_by_bits<T: Copy>(all: &[T], bits: &[u8]) -> Vec<T> {
    let bit = |at: usize| bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1);
    all.iter().enumerate().filter(|(at, _)| bit(*at)).map(|(_, item)| *item).collect()
}

pub(super) fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn read_varint(bytes: &mut &[u8]) -> Result<u64, SyncError> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = read_array::<1>(bytes)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(SyncError::Ranges("a varint is too long".to_owned()))
}

pub(super) fn read_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], SyncError> {
    let (head, tail) =
        bytes.split_first_chunk().ok_or_else(|| SyncError::Ranges("unexpected end of data".to_owned()))?;
    *bytes = tail;
    Ok(*head)
}

/// Zigzag-encodes a signed difference, so that small magnitudes become small numbers.
fn zigzag(difference: u64) -> u64 {
    difference << 1 ^ ((difference as i64) >> 63) as u64
}

fn unzigzag(number: u64) -> u64 {
    number >> 1 ^ (number & 1).wrapping_neg()
}
