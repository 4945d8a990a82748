//! Deterministic CBOR encoding (RFC 8949, section 4.2.1) for the wire.
//!
//! There are two decoding modes:
//! - An **envelope** is decoded *exactly*: decoding succeeds only if re-encoding yields the same bytes, so no
//!   byte can be changed undetected.
//! - A **body** inside an envelope is *open* to extension: it is stored and hashed as received, so keys added
//!   by a newer version are skipped when decoding but never lost.

use minicbor::{Decode, Encode};

/// An error from decoding bytes that came from a peer or a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The input exceeds its size limit.
    #[error("{what} has {len} bytes, more than the {max} allowed")]
    TooLong {
        /// A description of the value being decoded.
        what: &'static str,
        /// The length of the input in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The input is not the expected CBOR.
    #[error("{what} is malformed: {why}")]
    Malformed {
        /// A description of the value being decoded.
        what: &'static str,
        /// The decoder's error message.
        why: String,
    },
    /// The input was decoded, but is not in the canonical encoding or has trailing bytes.
    #[error("{what} is malformed: it has extra bytes at the end, or is not in its canonical encoding")]
    NotCanonical {
        /// A description of the value being decoded.
        what: &'static str,
    },
}

/// Initial capacity of the encoding buffer. Most messages fit without reallocation.
const INITIAL_CAPACITY_BYTES: usize = 128;

/// Encodes a value as CBOR.
pub fn encode<T: Encode<()>>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY_BYTES);
    // Writing to a Vec cannot fail, and our types have no failing encoders.
    let _ = minicbor::encode(value, &mut bytes);
    bytes
}

/// Decodes a CBOR value of at most `max` bytes. Skips unknown map keys, so that later versions can add
/// fields. Rejects trailing bytes.
pub fn decode_open<'b, T: Decode<'b, ()>>(
    what: &'static str,
    bytes: &'b [u8],
    max: usize,
) -> Result<T, WireError> {
    if bytes.len() > max {
        return Err(WireError::TooLong { what, len: bytes.len(), max });
    }
    let mut decoder = minicbor::Decoder::new(bytes);
    let value = decoder
        .decode()
        .map_err(|e: minicbor::decode::Error| WireError::Malformed { what, why: e.to_string() })?;
    if decoder.position() != bytes.len() {
        return Err(WireError::NotCanonical { what });
    }
    Ok(value)
}

/// Decodes an envelope of at most `max` bytes. Fails unless re-encoding it yields exactly the same bytes.
pub fn decode_exact<'b, T: Decode<'b, ()> + Encode<()>>(
    what: &'static str,
    bytes: &'b [u8],
    max: usize,
) -> Result<T, WireError> {
    let value: T = decode_open(what, bytes, max)?;
    if encode(&value) == bytes { Ok(value) } else { Err(WireError::NotCanonical { what }) }
}

/// Concatenates two encoded CBOR maps into one. The entries of `second` follow those of `first`.
#[doc(hidden)]
pub fn concat_cbor_maps(first: &[u8], second: &[u8]) -> Vec<u8> {
    let entries = |map: &[u8]| {
        let mut decoder = minicbor::Decoder::new(map);
        let count = decoder.map().ok().flatten().unwrap_or(0);
        (count, decoder.position())
    };
    let ((before, start), (after, next)) = (entries(first), entries(second));
    let mut encoder = minicbor::Encoder::new(Vec::with_capacity(first.len() + second.len()));
    // Writing to a Vec cannot fail.
    let _ = encoder.map(before + after);
    let mut bytes = encoder.into_writer();
    bytes.extend_from_slice(&first[start..]);
    bytes.extend_from_slice(&second[next..]);
    bytes
}
