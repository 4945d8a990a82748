//! Recognizes binary files by their magic bytes.

/// The magic bytes and description of each known file type.
const FILE_TYPES: &[(&[u8], &str)] = &[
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
pub(super) fn detect_type(bytes: &[u8]) -> Option<&'static str> {
    FILE_TYPES.iter().find(|(magic, _)| bytes.starts_with(magic)).map(|(_, kind)| *kind)
}

/// Returns advice for a user who passed a file of this type instead of a text file.
pub(super) fn help(kind: &str) -> &'static str {
    if kind.contains("WebAssembly") {
        "put its path in `spec.component` of a manifest"
    } else if kind.contains("document") {
        "save it as plain text"
    } else if kind.contains("compressed") || kind.contains("archive") {
        "unpack it first"
    } else {
        "give the path of a text file"
    }
}
