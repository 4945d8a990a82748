//! Validation and formatting of text that is shown to users.

/// Returns whether `text` has 1 to `bytes_max` bytes and no control characters, which could manipulate a
/// terminal.
pub(crate) fn is_printable(text: &str, bytes_max: usize) -> bool {
    !text.is_empty() && text.len() <= bytes_max && !text.chars().any(char::is_control)
}

/// Serialises bytes as a hexadecimal string, for human-readable formats.
pub(crate) fn serialize_hex<S: serde::Serializer>(bytes: &[u8], s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&data_encoding::HEXLOWER.encode(bytes))
}
