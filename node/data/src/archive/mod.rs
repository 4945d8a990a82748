//! The file format of `orbweave store export`. `docs/BACKUP.md` specifies it.

mod read;
mod summary;
#[cfg(test)]
mod tests;
mod write;

pub use read::Reader;
pub use summary::{Section, Summary, entry_cost, object_cost};
pub use write::Writer;

/// The first bytes of a file. The version follows.
const MAGIC: &[u8; 16] = b"orbweave backup\n";
const VERSION: u32 = 1;
/// The limit of a record's payload.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;

type Checksum = [u8; 32];

/// The first byte of a record.
mod tag {
    pub const ORIGIN: u8 = b'H';
    pub const STORE: u8 = b'S';
    pub const ENTRY: u8 = b'K';
    pub const CONTAINER: u8 = b'C';
    pub const OBJECT: u8 = b'O';
    pub const DATA: u8 = b'D';
    pub const END: u8 = b'E';
}

/// One record of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The first record.
    Origin {
        /// The start of the export, in milliseconds since 1970.
        created_ms: u64,
        /// The workload that was exported.
        source: String,
    },
    /// Starts the key-value store of this name.
    Store(String),
    /// A key and its value.
    Entry(String, Vec<u8>),
    /// Starts the container of this name.
    Container(String),
    /// Starts the object of this name.
    Object(String),
    /// The next bytes of the object.
    Data(Vec<u8>),
    /// The last record.
    End,
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// It does not start with the magic bytes.
    #[error("it is not a file of `orbweave store export`")]
    Foreign,
    /// A later release wrote it.
    #[error("it has format version {0}, and this program reads version {VERSION}")]
    Version(u32),
    /// It ends before its last record.
    #[error("it is truncated: the record at byte {0} is incomplete or missing")]
    Truncated(u64),
    /// A record is invalid.
    #[error("it is damaged at byte {offset}: {why}")]
    Damaged {
        /// The start of the record.
        offset: u64,
        /// The rule that it breaks.
        why: &'static str,
    },
    /// The operating system cannot read it.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

fn preamble() -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_be_bytes()].concat()
}

/// The checksum of a record. It covers the previous checksum, and so everything before the record.
fn checksum(previous: &Checksum, head: &[u8], payload: &[&[u8]]) -> Checksum {
    let mut hasher = blake3::Hasher::new();
    hasher.update(previous).update(head);
    for part in payload {
        hasher.update(part);
    }
    hasher.finalize().into()
}
