//! Functions that corrupt bytes.

use crate::cbor::{CborToken, RECORD_BYTES_MIN, tokenize};
use crate::dice::Dice;

/// Length of an Ed25519 signature.
const SIGNATURE_BYTES: u64 = 64;

/// Corrupts bytes with random flips, insertions, deletions and truncations.
pub(crate) fn corrupt_bytes(rng: &mut Dice, bytes: &mut Vec<u8>) {
    for _ in 0..rng.between(1, 4) {
        let index = rng.below(bytes.len().max(1) as u64) as usize;
        match rng.below(4) {
            0 if !bytes.is_empty() => bytes[index] ^= rng.between(1, 255) as u8,
            1 => bytes.insert(index, rng.roll() as u8),
            2 if !bytes.is_empty() => drop(bytes.remove(index)),
            3 => bytes.truncate(index),
            _ => {}
        }
    }
}

/// Alters integers or string bytes in CBOR while keeping it well-formed, so that frames still decode but
/// carry false cursors, fingerprints and bodies.
pub(crate) fn mutate_cbor_values(rng: &mut Dice, bytes: &mut [u8]) {
    let all: Vec<_> =
        tokenize(bytes).filter(|t| !t.argument_range.is_empty() || !t.content_range.is_empty()).collect();
    for _ in 0..rng.between(1, 3) {
        let Some(token) = rng.pick(&all) else { return };
        let range = if token.major_type == 0 { &token.argument_range } else { &token.content_range };
        let index = range.start + rng.below(range.len() as u64) as usize;
        if let Some(byte) = bytes.get_mut(index) {
            *byte ^= rng.between(1, 255) as u8;
        }
    }
}

/// Corrupts the signature of each record in a frame, and nothing else. Returns whether the frame contained
/// any records.
pub(crate) fn corrupt_signatures(rng: &mut Dice, bytes: &mut [u8]) -> bool {
    let long = |token: &CborToken| token.major_type == 2 && token.content_range.len() >= RECORD_BYTES_MIN;
    let records: Vec<_> = tokenize(bytes).filter(long).map(|token| token.content_range).collect();
    for record in &records {
        // The signature is at the end of a record.
        let index = record.end - 1 - rng.below(SIGNATURE_BYTES) as usize;
        bytes[index] ^= rng.between(1, 255) as u8;
    }
    !records.is_empty()
}
