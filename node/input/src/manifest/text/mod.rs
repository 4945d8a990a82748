//! Decodes a text file in any Unicode encoding.
//!
//! A byte-order mark determines the encoding. A file in a legacy code page cannot be decoded reliably, so the
//! error names the likely code page and explains how to convert the file.

mod binary;
mod code_page;

use super::error::ManifestError;
use super::tree::Place;
use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use std::borrow::Cow;
use std::str::Utf8Error;

/// Maximum number of bytes that one character takes in any supported encoding. UTF-32 uses four.
pub(super) const BYTES_PER_CHAR_MAX: usize = 4;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// The Unicode encoding of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnicodeEncoding {
    Utf8,
    Utf16(&'static Encoding),
    Utf32 { is_big_endian: bool },
}

/// Decodes the bytes of a text file, and converts all line endings to `\n`.
pub fn decode(bytes: &[u8]) -> Result<String, ManifestError> {
    if let Some(kind) = binary::detect_file_type(bytes) {
        return Err(ManifestError::new(format!("this is {kind}, not a text file"))
            .help(binary::advice_for_file_type(kind)));
    }
    let (file_encoding, bytes) = detect_encoding(bytes);
    let text = match file_encoding {
        UnicodeEncoding::Utf8 => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(error) => return Err(invalid_utf8_error(bytes, &error)),
        },
        UnicodeEncoding::Utf16(encoding) => encoding
            .decode_without_bom_handling_and_without_replacement(bytes)
            .ok_or_else(|| invalid_encoding_error("UTF-16"))?
            .into_owned(),
        UnicodeEncoding::Utf32 { is_big_endian } => {
            decode_utf32(bytes, is_big_endian).ok_or_else(|| invalid_encoding_error("UTF-32"))?
        }
    };
    if let Some((before, _)) = text.split_once('\0') {
        return Err(ManifestError::at_position(
            end_position(before),
            "found a NUL byte, which is not valid in a text file",
        )
        .help("give the path of a text file, or save this file again"));
    }
    Ok(normalize_line_endings(&text).into_owned())
}

/// Detects a file's encoding, and returns it with the bytes after the byte-order mark.
///
/// Without a mark, the zero bytes around the first character determine the encoding. That character is ASCII
/// in all supported file formats.
fn detect_encoding(bytes: &[u8]) -> (UnicodeEncoding, &[u8]) {
    let utf32 = |is_big_endian| UnicodeEncoding::Utf32 { is_big_endian };
    match bytes {
        [0xff, 0xfe, 0, 0, rest @ ..] => (utf32(false), rest),
        [0, 0, 0xfe, 0xff, rest @ ..] => (utf32(true), rest),
        [0xff, 0xfe, rest @ ..] => (UnicodeEncoding::Utf16(UTF_16LE), rest),
        [0xfe, 0xff, rest @ ..] => (UnicodeEncoding::Utf16(UTF_16BE), rest),
        [1..=255, 0, 0, 0, ..] => (utf32(false), bytes),
        [0, 0, 0, 1..=255, ..] => (utf32(true), bytes),
        [1..=255, 0, ..] => (UnicodeEncoding::Utf16(UTF_16LE), bytes),
        [0, 1..=255, ..] => (UnicodeEncoding::Utf16(UTF_16BE), bytes),
        _ => (UnicodeEncoding::Utf8, bytes.strip_prefix(UTF8_BOM).unwrap_or(bytes)),
    }
}

fn decode_utf32(bytes: &[u8], is_big_endian: bool) -> Option<String> {
    let (characters, rest) = bytes.as_chunks::<4>();
    let number = |four: &[u8; 4]| {
        if is_big_endian { u32::from_be_bytes(*four) } else { u32::from_le_bytes(*four) }
    };
    let text: Option<String> = characters.iter().map(|four| char::from_u32(number(four))).collect();
    text.filter(|_| rest.is_empty())
}

fn invalid_encoding_error(encoding: &str) -> ManifestError {
    ManifestError::new(format!("the file starts as {encoding}, but contains invalid data"))
        .help("open the file in an editor and save it again as UTF-8")
}

/// Builds the error for invalid UTF-8, with the position of the first invalid byte and the likely cause.
fn invalid_utf8_error(bytes: &[u8], error: &Utf8Error) -> ManifestError {
    let (before, after) = bytes.split_at(error.valid_up_to());
    let before = String::from_utf8_lossy(before);
    let place = end_position(&before);
    // A single trailing byte may instead be a letter in a legacy code page.
    if error.error_len().is_none() && (after.len() > 1 || !before.is_ascii()) {
        return ManifestError::at_position(place, "the file ends in the middle of a character")
            .help("the file was truncated: copy or save it again");
    }
    let byte = after.first().copied().unwrap_or_default();
    let message = format!("the byte 0x{byte:02X} is not valid UTF-8");
    let lossy = String::from_utf8_lossy(bytes);
    let count = |wanted: fn(char) -> bool| lossy.chars().filter(|c| wanted(*c)).count();
    if count(|c| !c.is_ascii() && c != char::REPLACEMENT_CHARACTER)
        > count(|c| c == char::REPLACEMENT_CHARACTER)
    {
        // Converting the whole file would corrupt its valid characters.
        return ManifestError::at_position(place, format!("{message}, though the rest of the file is valid"))
            .help("retype this character, and save the file as UTF-8");
    }
    let page = code_page::guess_code_page(bytes);
    let line_start =
        bytes[..error.valid_up_to()].iter().rposition(|b| matches!(b, b'\n' | b'\r')).map_or(0, |at| at + 1);
    let line = bytes[line_start..].split(|b| matches!(b, b'\n' | b'\r')).next().unwrap_or_default();
    ManifestError::at_position(
        place,
        format!(
            "{message}: the file is probably in {}, in which this line is {:?}",
            page.display_name,
            page.decode_preview(line)
        ),
    )
    .help(format!(
        "save the file as UTF-8 in an editor, or convert it: iconv -f {} -t UTF-8 OLD > NEW",
        page.iconv_name
    ))
}

/// Returns the position just after the end of `text`.
fn end_position(text: &str) -> Place {
    Place { line: 1, column: 1 }.advanced_by(&normalize_line_endings(text))
}

/// Converts all line endings to `\n`.
fn normalize_line_endings(text: &str) -> Cow<'_, str> {
    if !text.contains('\r') {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "kind: Service\nname: Grüße 😀\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn utf32(text: &str, bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().flat_map(|c| bytes(c.into())).collect()
    }

    fn error(bytes: &[u8]) -> String {
        decode(bytes).unwrap_err().to_string()
    }

    #[test]
    fn every_unicode_encoding_decodes_with_and_without_a_bom() {
        let marked = format!("\u{feff}{TEXT}");
        for text in [TEXT, &marked] {
            for bytes in [
                text.as_bytes().to_vec(),
                utf16(text, u16::to_le_bytes),
                utf16(text, u16::to_be_bytes),
                utf32(text, u32::to_le_bytes),
                utf32(text, u32::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes).unwrap(), TEXT, "{:02x?}", &bytes[..8]);
            }
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"a").unwrap(), "a");
    }

    #[test]
    fn crlf_and_cr_line_endings_are_normalized() {
        assert_eq!(decode(b"a\r\nb\rc\n\r\nd").unwrap(), "a\nb\nc\n\nd");
    }

    #[test]
    fn code_page_error_gives_the_position_and_the_decoded_line() {
        let message = error(b"kind: Service\r\n# gr\xfc\xdfe\n");
        assert_eq!(
            message,
            "manifest:2:5: the byte 0xFC is not valid UTF-8: the file is probably in Windows-1252, in which \
             this line is \"# grüße\"; save the file as UTF-8 in an editor, or convert it: iconv -f \
             CP1252 -t UTF-8 OLD > NEW"
        );
    }

    #[test]
    fn conversion_is_not_suggested_for_mostly_valid_utf8() {
        let message = error(
            "a: ü ö é\nb: ".as_bytes().iter().chain(b"\xe9t\xe9\n").copied().collect::<Vec<_>>().as_slice(),
        );
        assert!(
            message.starts_with("manifest:2:4: the byte 0xE9 is not valid UTF-8, though the rest"),
            "{message}"
        );
    }

    #[test]
    fn corrupt_and_truncated_files_are_reported() {
        assert!(
            error("ä: é".as_bytes().split_last().unwrap().1).contains("ends in the middle of a character")
        );
        let mut odd = utf16(TEXT, u16::to_le_bytes);
        odd.push(b'x');
        assert!(error(&odd).contains("UTF-16"), "{}", error(&odd));
        assert!(error(b"a\0\0\0b\0\0").contains("UTF-32"));
        assert!(error(b"ab\0c").starts_with("manifest:1:3: found a NUL byte"));
    }

    #[test]
    fn binary_file_is_reported_with_its_type() {
        assert_eq!(
            error(b"\0asm\x0d\0\x01\0"),
            "manifest: this is a WebAssembly component, not a text file; put the file's path in \
             `spec.component` of a manifest"
        );
        assert!(error(b"PK\x03\x04....").contains("this is a ZIP archive"));
        assert!(error(b"{\\rtf1\\ansi}").contains("save the document as plain text"));
    }
}
