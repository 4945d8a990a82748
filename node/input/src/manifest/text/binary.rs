//! Recognizes binary files by their magic bytes.

/// The magic bytes and description of each known file type.
const BINARY_FILE_TYPES: &[(&[u8], &str)] = &[
    (b"\0asm\x01\0\0\0", "a WebAssembly module"),
    (b"\0asm", "a WebAssembly component"),
    (b"PK\x03\x04", "a ZIP archive or an office document"),
    (b"\xd0\xcf\x11\xe0", "an office document"),
    (b"{\\rtf", "a formatted document (RTF)"),
    (b"%PDF-", "a PDF"),
    (b"\x1f\x8b", "a gzip-compressed file"),
    (b"\x28\xb5\x2f\xfd", "a zstd-compressed file"),
    (b"\xfd7zXZ\0", "an xz-compressed file"),
    (b"BZh", "a bzip2-compressed file"),
    (b"\x7fELF", "an executable"),
    (b"\x89PNG", "an image"),
    (b"\xff\xd8\xff", "an image"),
];

/// Returns a description of the file's type, if it is a known binary format.
pub(super) fn detect_file_type(bytes: &[u8]) -> Option<&'static str> {
    BINARY_FILE_TYPES.iter().find(|(magic, _)| bytes.starts_with(magic)).map(|(_, kind)| *kind)
}

/// Returns advice for a user who passed a binary file instead of a text file. `kind` is the description of
/// the file's type.
pub(super) fn advice_for_file_type(kind: &str) -> &'static str {
    if kind.contains("WebAssembly") {
        "put the file's path in `spec.component` of a manifest"
    } else if kind.contains("document") {
        "save the document as plain text"
    } else if kind.contains("compressed") || kind.contains("archive") {
        "unpack the file first"
    } else {
        "give the path of a text file"
    }
}
