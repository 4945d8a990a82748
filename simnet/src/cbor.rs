//! A schema-less CBOR tokenizer. Used to inspect frames whose layout is private to their protocol, and to
//! falsify their content while keeping them well-formed.

use std::ops::Range;

/// Minimum length that a CBOR byte string must have to be treated as a possible record. A record's signature
/// alone takes most of this length.
pub(crate) const RECORD_BYTES_MIN: usize = 100;

/// The head of a CBOR item, and its content if it is a string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CborToken {
    /// CBOR major type: 0 is an unsigned integer, 2 bytes, 3 text, 4 an array, 5 a map.
    pub major_type: u8,
    /// Byte range of the head's argument; empty if the argument is encoded in the first byte.
    pub argument_range: Range<usize>,
    /// Byte range of the string's content.
    pub content_range: Range<usize>,
}

/// Iterates over all CBOR items in order, including those nested in arrays and maps, until the input ends or
/// is invalid. The content of byte strings is not parsed.
pub(crate) fn tokenize(bytes: &[u8]) -> impl Iterator<Item = CborToken> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        let token = parse_token(bytes, at)?;
        at = token.content_range.end;
        Some(token)
    })
}

fn parse_token(bytes: &[u8], at: usize) -> Option<CborToken> {
    let first = *bytes.get(at)?;
    let (major, short) = (first >> 5, first & 31);
    let width = match short {
        0..24 | 31 => 0,
        24..28 => 1 << (short - 24),
        _ => return None,
    };
    let argument = at + 1..at + 1 + width;
    let argument_bytes = bytes.get(argument.clone())?;
    let value = match width {
        0 => u64::from(short),
        _ => argument_bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)),
    };
    let length = if matches!(major, 2 | 3) && short != 31 { usize::try_from(value).ok()? } else { 0 };
    let content = argument.end..argument.end.checked_add(length)?;
    bytes.get(content.clone())?;
    Some(CborToken { major_type: major, argument_range: argument, content_range: content })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_strings_are_found() {
        // [1, {0: h'aabb'}, "x", 1000]
        let bytes = [0x84, 1, 0xa1, 0, 0x42, 0xaa, 0xbb, 0x61, b'x', 0x19, 3, 0xe8];
        let all: Vec<CborToken> = tokenize(&bytes).collect();
        assert_eq!(all.iter().map(|t| t.major_type).collect::<Vec<_>>(), [4, 0, 5, 0, 2, 3, 0]);
        assert_eq!(&bytes[all[4].content_range.clone()], [0xaa, 0xbb]);
        assert_eq!(all[6].argument_range, 10..12);
        assert_eq!(tokenize(&[0x58, 200, 1]).count(), 0);
    }
}
