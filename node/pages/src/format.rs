//! The keys and values in the store. Each value is a format number, a checksum and a body.

use super::{CHUNK_BYTES, Changes, Failure, Patch};
use minicbor::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The key whose swap commits.
pub const HEAD_KEY: &str = "head";
/// The key that lists the writers that wait for a turn.
pub(crate) const QUEUE_KEY: &str = "queue";
/// Number of chunks in an index.
pub(crate) const INDEX_CHUNKS: usize = 1024;
/// Number of earlier segments that a segment names, and so the number that one request can fetch.
pub(crate) const PREVIOUS_SEGMENTS: usize = 32;
/// Size of the patches at which a segment ends.
pub(crate) const SEGMENT_BYTES: u64 = 256 << 10;
/// Number of writers whose last swap the head records.
pub(crate) const RECEIPTS_MAX: usize = 16;

const FORMAT: u8 = 1;
const BODY_BYTES_MAX: usize = 2 * SEGMENT_BYTES as usize;
/// The largest encoding of a head without its tail, with all receipts.
const HEAD_FIELDS_BYTES_MAX: usize = 640;
const PAGE_COUNT_MAX: u32 = 1 << 24;
const SEGMENT_COUNT_MAX: u64 = 1 << 16;
/// Limit on stored counters, so that adding to them cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

/// The current state of a database.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Head {
    /// Grows with every swap, so that no value recurs.
    #[n(0)]
    pub revision: u64,
    /// The epoch of the blobs to which the next swap may add references.
    #[n(1)]
    pub epoch: u64,
    #[n(2)]
    pub(crate) turn: Option<Turn>,
    /// The last swap of each recent writer, oldest first.
    #[n(3)]
    pub(crate) receipts: Vec<Receipt>,
    #[n(4)]
    pub(crate) root: Option<BlobId>,
    /// The number of the first segment of the log.
    #[n(5)]
    pub(crate) log_start: u64,
    /// The number of the next segment.
    #[n(6)]
    pub(crate) log_end: u64,
    #[n(7)]
    pub(crate) last_segment: Option<BlobId>,
    /// The size of the patches in the segments.
    #[n(8)]
    pub log_bytes: u64,
    /// The changes after the last segment.
    #[n(9)]
    pub(crate) tail: Changes,
    /// The number of pages.
    #[n(10)]
    pub page_count: u32,
    /// A random number that changes with the schema. SQLite's own counter recurs after a failed commit.
    #[n(11)]
    pub(crate) schema_id: u64,
    /// A random number that changes with the contents.
    #[n(12)]
    pub(crate) content_id: u64,
    #[n(13)]
    pub(crate) pass: Option<Pass>,
}

/// The writer that others let work undisturbed. Safety does not depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Turn {
    #[n(0)]
    pub writer: u64,
    /// The previous writer has passed the turn on, and this one has not used it yet.
    #[n(1)]
    pub is_offer: bool,
}

/// Tells a writer whether a swap without a response took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Receipt {
    #[n(0)]
    pub writer: u64,
    /// The writer's own count of its swaps.
    #[n(1)]
    pub swap: u64,
    #[n(2)]
    pub revision: u64,
}

/// The progress of a compaction, which any writer can continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Pass {
    /// The segments before this one are dropped at the end.
    #[n(0)]
    pub log_end: u64,
    /// The size of those segments.
    #[n(1)]
    pub log_bytes: u64,
    #[n(2)]
    pub next_chunk: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Segment {
    /// The segments before this one, newest first.
    #[n(0)]
    pub previous: Vec<BlobId>,
    #[n(1)]
    pub changes: Changes,
}

/// The name of a value that never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(array)]
pub struct BlobId {
    /// The epoch in which it was written.
    #[n(0)]
    pub epoch: u64,
    /// A random number.
    #[n(1)]
    pub nonce: u64,
}

impl Head {
    /// Returns a successor of this head that has no data. It keeps the receipts, so that swaps in doubt resolve.
    pub fn emptied(self) -> Self {
        Self {
            revision: self.revision + 1,
            epoch: self.epoch + 1,
            receipts: self.receipts,
            ..Self::default()
        }
    }

    /// Returns whether no import or compaction lies between two heads.
    pub fn has_same_base(&self, other: &Self) -> bool {
        self.root == other.root
    }

    /// Returns the value of the head key. It is padded, so that only a longer tail makes it grow: a full store
    /// must accept the swaps that take the turn and start an epoch, or its strays could never be deleted.
    pub fn to_value(&self) -> Vec<u8> {
        let padded_bytes =
            HEAD_FIELDS_BYTES_MAX + self.tail.values().map(Patch::size_bytes).sum::<u64>() as usize;
        let mut body = encode(self);
        body.resize(body.len().max(padded_bytes), 0);
        seal(0, &body)
    }

    /// Parses the value of the head key. A database without one is empty.
    pub fn from_value(value: Option<&[u8]>) -> Result<Self, Failure> {
        let Some(value) = value else { return Ok(Self::default()) };
        let head = unseal(0, value).and_then(|body| minicbor::decode::<Self>(body).ok());
        head.filter(Self::is_valid).ok_or_else(|| Failure::Unreadable(HEAD_KEY.to_owned()))
    }

    fn is_valid(&self) -> bool {
        let segment_count = self.log_end.checked_sub(self.log_start);
        [self.revision, self.epoch, self.log_end, self.log_bytes].iter().all(|count| *count < COUNTER_MAX)
            && self.page_count <= PAGE_COUNT_MAX
            && segment_count.is_some_and(|count| count <= SEGMENT_COUNT_MAX)
            && self.pass.is_none_or(|pass| (self.log_start..=self.log_end).contains(&pass.log_end))
    }
}

impl BlobId {
    pub(crate) fn random(epoch: u64, rng: &mut fastrand::Rng) -> Self {
        Self { epoch, nonce: rng.u64(..) }
    }

    /// Returns the blob's key, which is also a valid file name.
    pub fn key(self) -> String {
        format!("b{:x}-{:016x}", self.epoch, self.nonce)
    }

    /// Parses a key, if it is that of a blob.
    pub fn from_key(key: &str) -> Option<Self> {
        let (epoch, nonce) = key.strip_prefix('b')?.split_once('-')?;
        let [epoch, nonce] = [epoch, nonce].map(|number| u64::from_str_radix(number, 16).ok());
        Some(Self { epoch: epoch?, nonce: nonce? }).filter(|id| id.key() == key)
    }

    /// Returns whether a value is the undamaged one of this blob.
    pub fn matches(self, value: &[u8]) -> bool {
        unseal(self.nonce, value).is_some()
    }

    /// Returns the pages of the chunk that a value holds.
    pub fn chunk(self, value: Option<&[u8]>) -> Result<Vec<u8>, Failure> {
        let pages = self.body(value, CHUNK_BYTES)?;
        if pages.len() == CHUNK_BYTES { Ok(pages) } else { Err(Failure::Unreadable(self.key())) }
    }

    pub(crate) fn decode<T: for<'b> Decode<'b, ()>>(self, value: Option<&[u8]>) -> Result<T, Failure> {
        minicbor::decode(&self.body(value, BODY_BYTES_MAX)?).map_err(|_| Failure::Unreadable(self.key()))
    }

    /// Returns the change that stores a body under this name.
    pub(crate) fn write(self, body: &[u8]) -> (String, Option<Vec<u8>>) {
        let compressed = zstd::bulk::compress(body, 1).expect("compression into memory cannot fail");
        (self.key(), Some(seal(self.nonce, &compressed)))
    }

    fn body(self, value: Option<&[u8]>, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        let value = value.ok_or_else(|| Failure::Missing(self.key()))?;
        let body = unseal(self.nonce, value).and_then(|body| zstd::bulk::decompress(body, bytes_max).ok());
        body.ok_or_else(|| Failure::Unreadable(self.key()))
    }
}

pub(crate) fn encode_queue(writers: &[u64]) -> Vec<u8> {
    seal(0, &encode(&writers))
}

/// An unreadable queue counts as empty, because its writers add themselves again.
pub(crate) fn decode_queue(value: Option<&[u8]>) -> Vec<u64> {
    value.and_then(|value| minicbor::decode(unseal(0, value)?).ok()).unwrap_or_default()
}

pub(crate) fn encode(value: &impl Encode<()>) -> Vec<u8> {
    minicbor::to_vec(value).expect("encoding into memory cannot fail")
}

fn seal(seed: u64, body: &[u8]) -> Vec<u8> {
    [&[FORMAT][..], &xxh3_64_with_seed(body, seed).to_le_bytes(), body].concat()
}

fn unseal(seed: u64, value: &[u8]) -> Option<&[u8]> {
    let (checksum, body) = value.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    (u64::from_le_bytes(*checksum) == xxh3_64_with_seed(body, seed)).then_some(body)
}
