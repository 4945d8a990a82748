//! A cursor for reading untrusted bytes.

use super::CodecError;

/// Reads encoded values from the front of a byte slice.
pub(crate) struct Reader<'b> {
    unread_bytes: &'b [u8],
}

impl<'b> Reader<'b> {
    pub(crate) fn new(bytes: &'b [u8]) -> Self {
        Self { unread_bytes: bytes }
    }

    /// Returns an error if any bytes remain unread.
    pub(crate) fn finish(self) -> Result<(), CodecError> {
        if self.unread_bytes.is_empty() { Ok(()) } else { Err(CodecError::Trailing(self.unread_bytes.len())) }
    }

    /// Returns the number of unread bytes.
    pub(crate) fn remaining_len(&self) -> usize {
        self.unread_bytes.len()
    }

    pub(crate) fn read_byte(&mut self) -> Result<u8, CodecError> {
        let (&first, rest) = self.unread_bytes.split_first().ok_or(CodecError::Truncated)?;
        self.unread_bytes = rest;
        Ok(first)
    }

    pub(crate) fn read_bytes(&mut self, len: usize) -> Result<&'b [u8], CodecError> {
        let (taken, rest) = self.unread_bytes.split_at_checked(len).ok_or(CodecError::Truncated)?;
        self.unread_bytes = rest;
        Ok(taken)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (taken, rest) = self.unread_bytes.split_first_chunk().ok_or(CodecError::Truncated)?;
        self.unread_bytes = rest;
        Ok(*taken)
    }

    /// Reads an unsigned LEB128 number of at most `bits` bits.
    pub(crate) fn read_unsigned(&mut self, bits: u32) -> Result<u64, CodecError> {
        let mut value = 0_u64;
        let mut shift = 0;
        loop {
            let byte = self.read_byte()?;
            let remaining_bits = bits.saturating_sub(shift);
            if remaining_bits == 0 || (remaining_bits < 7 && byte & 0x7f >= 1 << remaining_bits) {
                return Err(CodecError::Invalid("number for its integer type"));
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
            shift += 7;
        }
    }

    /// Reads a signed LEB128 number of at most `bits` bits.
    pub(crate) fn read_signed(&mut self, bits: u32) -> Result<i64, CodecError> {
        let mut value = 0_i128;
        let mut shift = 0;
        loop {
            let byte = self.read_byte()?;
            if shift >= bits {
                return Err(CodecError::Invalid("number for its integer type"));
            }
            value |= i128::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                if byte & 0x40 != 0 {
                    value -= 1_i128 << shift;
                }
                break;
            }
        }
        let bound = 1_i128 << (bits - 1);
        if (-bound..bound).contains(&value) {
            i64::try_from(value).map_err(|_| CodecError::Invalid("number for its integer type"))
        } else {
            Err(CodecError::Invalid("number for its integer type"))
        }
    }

    /// Reads an unsigned LEB128 number that represents a length or the index of a variant case.
    pub(crate) fn read_length(&mut self) -> Result<usize, CodecError> {
        usize::try_from(self.read_unsigned(32)?).map_err(|_| CodecError::Invalid("length"))
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn read_length_prefixed_bytes(&mut self) -> Result<&'b [u8], CodecError> {
        let len = self.read_length()?;
        self.read_bytes(len)
    }

    pub(crate) fn read_string(&mut self) -> Result<&'b str, CodecError> {
        std::str::from_utf8(self.read_length_prefixed_bytes()?)
            .map_err(|_| CodecError::Invalid("UTF-8 string"))
    }

    pub(crate) fn read_char(&mut self) -> Result<char, CodecError> {
        let len = match self.unread_bytes.first().ok_or(CodecError::Truncated)? {
            0..=0x7f => 1,
            0xc0..=0xdf => 2,
            0xe0..=0xef => 3,
            _ => 4,
        };
        let text = std::str::from_utf8(self.read_bytes(len)?).ok();
        text.and_then(|text| text.chars().next()).ok_or(CodecError::Invalid("character"))
    }
}
