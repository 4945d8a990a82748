//! Reads the records of a backup file and verifies each checksum.

use super::{
    ArchiveError, BACKUP_FORMAT_VERSION, Checksum, MAGIC, RECORD_PAYLOAD_BYTES_MAX, Record, file_preamble,
    record_checksum, tag,
};
use orbweave_platform::FileExt;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::sync::Arc;

/// A reader for backup files, positioned between two records. A clone reads independently from the same
/// position.
pub struct Reader {
    file_reader: BufReader<FileCursor>,
    /// Byte offset of the next record.
    offset: u64,
    previous_checksum: Checksum,
}

struct FileCursor {
    file: Arc<File>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Clone for Reader {
    fn clone(&self) -> Self {
        let cursor = FileCursor { file: Arc::clone(&self.file_reader.get_ref().file), offset: self.offset };
        Self {
            file_reader: BufReader::new(cursor),
            offset: self.offset,
            previous_checksum: self.previous_checksum,
        }
    }
}

impl Reader {
    /// Opens a backup file, checking its magic bytes and format version.
    pub fn open(file: File) -> Result<Self, ArchiveError> {
        let mut input = BufReader::new(FileCursor { file: Arc::new(file), offset: 0 });
        let (expected, mut found) = (file_preamble(), Vec::new());
        input.by_ref().take(expected.len() as u64).read_to_end(&mut found)?;
        match found.strip_prefix(MAGIC).and_then(|version| version.try_into().ok()).map(u32::from_be_bytes) {
            Some(BACKUP_FORMAT_VERSION) => Ok(Self {
                file_reader: input,
                offset: found.len() as u64,
                previous_checksum: blake3::hash(&found).into(),
            }),
            Some(version) => Err(ArchiveError::UnsupportedVersion(version)),
            None if expected.starts_with(&found) => Err(ArchiveError::TruncatedAt(0)),
            None => Err(ArchiveError::NotABackup),
        }
    }

    /// Returns the byte offset of the next record.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next record.
    pub fn read_record(&mut self) -> Result<Record, ArchiveError> {
        let offset = self.offset;
        let damaged = |why| ArchiveError::Damaged { offset, reason: why };
        let (mut head, mut stored_checksum) = ([0; 5], Checksum::default());
        self.read_exact(&mut head)?;
        let [tag, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > RECORD_PAYLOAD_BYTES_MAX {
            return Err(damaged("the record is too long"));
        }
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        self.read_exact(&mut stored_checksum)?;
        if record_checksum(&self.previous_checksum, &head, &[&payload]) != stored_checksum {
            return Err(damaged("the checksum does not match"));
        }
        self.offset += (head.len() + length + stored_checksum.len()) as u64;
        self.previous_checksum = stored_checksum;
        let record = parse_record(tag, payload).ok_or(damaged("the record is malformed"))?;
        if record == Record::End && self.file_reader.read(&mut [0])? > 0 {
            return Err(ArchiveError::Damaged {
                offset: self.offset,
                reason: "unexpected bytes after the last record",
            });
        }
        Ok(record)
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), ArchiveError> {
        self.file_reader.read_exact(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => ArchiveError::TruncatedAt(self.offset),
            _ => error.into(),
        })
    }
}

fn parse_record(tag: u8, payload: Vec<u8>) -> Option<Record> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    Some(match tag {
        tag::HEADER => {
            let (time, source) = payload.split_first_chunk()?;
            Record::Header { created_ms: u64::from_be_bytes(*time), workload_name: text(source)? }
        }
        tag::STORE => Record::Store(text(&payload)?),
        tag::ENTRY => {
            let (length, rest) = payload.split_first_chunk()?;
            let (key, value) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
            Record::Entry(text(key)?, value.to_vec())
        }
        tag::CONTAINER => Record::Container(text(&payload)?),
        tag::OBJECT => Record::Object(text(&payload)?),
        tag::DATA => Record::ObjectChunk(payload),
        tag::END if payload.is_empty() => Record::End,
        _ => return None,
    })
}
