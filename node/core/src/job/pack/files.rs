//! The archive of the files that a task returns. It is a field of the task's entry in its batch's output.
//!
//! For each file, the archive has the length of its path (2 bytes), its size (8 bytes), its path and its
//! content. Numbers are big-endian. Paths are relative, in UTF-8, and separated by `/`.

use orbweave_model::wire::WireError;

/// Maximum length of a returned file's path.
pub const PATH_BYTES_MAX: usize = 1_024;
/// Size of the two numbers that precede a file's path.
const NUMBERS_BYTES: usize = 10;

/// Returns whether a task may return a file at `path`. Such a path stays below its directory.
pub fn is_valid_path(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..");
    path.len() <= PATH_BYTES_MAX
        && path.split('/').all(is_name)
        && !path.chars().any(|c| c.is_control() || c == '\\')
}

/// Returns the bytes that precede a file's content, or `None` if the path is invalid.
pub fn encode_header(path: &str, size: u64) -> Option<Vec<u8>> {
    let length = u16::try_from(path.len()).ok().filter(|_| is_valid_path(path))?;
    Some([&length.to_be_bytes()[..], &size.to_be_bytes(), path.as_bytes()].concat())
}

/// An item decoded from an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveItem<'a> {
    /// The start of a file.
    File {
        /// The file's path, for which [`is_valid_path`] holds.
        path: String,
        /// The file's size in bytes.
        size: u64,
    },
    /// The next chunk of the current file.
    Content(&'a [u8]),
}

/// A streaming decoder for an archive. The input may be split at any byte.
#[derive(Debug, Default)]
pub struct ArchiveReader {
    partial_header: Vec<u8>,
    content_bytes_left: u64,
}

impl ArchiveReader {
    /// Decodes the next item, and advances `input` past it. Returns `None` once `input` is used up.
    pub fn next_item<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<ArchiveItem<'a>>, WireError> {
        if self.content_bytes_left > 0 && !input.is_empty() {
            let length = usize::try_from(self.content_bytes_left).unwrap_or(usize::MAX).min(input.len());
            let (chunk, rest) = input.split_at(length);
            *input = rest;
            self.content_bytes_left -= length as u64;
            return Ok(Some(ArchiveItem::Content(chunk)));
        }
        while let Some((byte, rest)) = input.split_first() {
            *input = rest;
            self.partial_header.push(*byte);
            let Some((numbers, path)) = self.partial_header.split_first_chunk::<NUMBERS_BYTES>() else {
                continue;
            };
            let [high, low, size @ ..] = *numbers;
            if path.len() < usize::from(u16::from_be_bytes([high, low])) {
                continue;
            }
            let path = str::from_utf8(path).ok().filter(|path| is_valid_path(path));
            let path = path.ok_or_else(|| malformed_archive_error("a file has an invalid path"))?.to_owned();
            self.partial_header.clear();
            self.content_bytes_left = u64::from_be_bytes(size);
            return Ok(Some(ArchiveItem::File { path, size: self.content_bytes_left }));
        }
        Ok(None)
    }

    /// Checks that the archive did not end within a file.
    pub fn finish(&self) -> Result<(), WireError> {
        let is_complete = self.partial_header.is_empty() && self.content_bytes_left == 0;
        if is_complete { Ok(()) } else { Err(malformed_archive_error("a file is truncated")) }
    }
}

fn malformed_archive_error(why: &str) -> WireError {
    WireError::Malformed { what: "the files of a task", why: why.to_owned() }
}
