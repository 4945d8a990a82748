//! The backup file format of `orbweave store export`, as specified in `docs/operate/BACKUP.md`.

mod read;
mod summary;
#[cfg(test)]
mod tests;
mod write;

pub use read::Reader;
pub use summary::{BackupSection, SECTIONS_MAX, Summary, entry_quota_usage_bytes, object_quota_usage_bytes};
pub use write::Writer;

/// Magic bytes at the start of a backup file, followed by the format version.
const MAGIC: &[u8; 16] = b"orbweave backup\n";
const BACKUP_FORMAT_VERSION: u32 = 1;
/// Maximum size of a record's payload.
const RECORD_PAYLOAD_BYTES_MAX: usize = 1 << 20;

type Checksum = [u8; 32];

/// Record type tags, stored in the first byte of each record.
mod tag {
    pub const HEADER: u8 = b'H';
    pub const STORE: u8 = b'S';
    pub const ENTRY: u8 = b'K';
    pub const CONTAINER: u8 = b'C';
    pub const OBJECT: u8 = b'O';
    pub const DATA: u8 = b'D';
    pub const END: u8 = b'E';
}

/// One record of a backup file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The header, which is always the first record.
    Header {
        /// Start time of the export, in milliseconds since the Unix epoch.
        created_ms: u64,
        /// The workload that was exported.
        workload_name: String,
    },
    /// Starts the key-value store with the given name.
    Store(String),
    /// A key and its value.
    Entry(String, Vec<u8>),
    /// Starts the container with the given name.
    Container(String),
    /// Starts the object with the given name.
    Object(String),
    /// The next chunk of the current object.
    ObjectChunk(Vec<u8>),
    /// The last record.
    End,
}

/// An error that occurred while reading a backup file.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file does not start with the magic bytes.
    #[error("the file was not created by `orbweave store export`")]
    NotABackup,
    /// The file has an unsupported format version, written by a later release.
    #[error(
        "the file has format version {0}, but this program reads version {BACKUP_FORMAT_VERSION}: use the \
         version of `orbweave` that exported it"
    )]
    UnsupportedVersion(u32),
    /// The file ends before its last record.
    #[error("the file is truncated: the record at byte {0} is incomplete or missing")]
    TruncatedAt(u64),
    /// A record is invalid.
    #[error("the file is damaged at byte {offset}: {reason}")]
    Damaged {
        /// Byte offset of the invalid record.
        offset: u64,
        /// The rule that the record violates.
        reason: &'static str,
    },
    /// An I/O error occurred.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

fn file_preamble() -> Vec<u8> {
    [&MAGIC[..], &BACKUP_FORMAT_VERSION.to_be_bytes()].concat()
}

/// Computes a record's checksum. Each checksum includes the previous record's checksum, and therefore covers
/// all preceding bytes of the file.
fn record_checksum(previous: &Checksum, head: &[u8], payload: &[&[u8]]) -> Checksum {
    let mut hasher = blake3::Hasher::new();
    hasher.update(previous).update(head);
    for part in payload {
        hasher.update(part);
    }
    hasher.finalize().into()
}
