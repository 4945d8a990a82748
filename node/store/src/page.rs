//! Batches of keys and values, as the admin API transfers them.

use crate::SharedStore;
use futures::future;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::durability::StoreError;
use orbweave_core::register::{ANSWER_BYTES_MAX, VALUE_BYTES_MAX};
use std::time::Duration;

/// A page ends once its values have this many bytes.
const PAGE_BYTES: usize = 4 << 20;
/// Keys of one read. Even the largest values stay below the limit of a response.
const READ_KEYS: usize = ANSWER_BYTES_MAX / VALUE_BYTES_MAX / 2;
/// Concurrent reads. A page starts with one, and doubles that while the values are small.
const READS_MAX: usize = 8;
const SMALL_READS_BYTES: usize = 512 << 10;

/// Keys with their values. Its encoding is CBOR.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Page {
    #[n(0)]
    entries: Vec<(String, ByteVec)>,
    /// The cursor of the next page, if there is one.
    #[n(1)]
    pub next: Option<String>,
}

impl Page {
    /// Appends an entry.
    pub fn push(&mut self, key: String, value: Vec<u8>) {
        self.entries.push((key, value.into()));
    }

    /// The entries, in order.
    pub fn into_entries(self) -> impl Iterator<Item = (String, Vec<u8>)> {
        self.entries.into_iter().map(|(key, value)| (key, value.into()))
    }

    /// Encodes it.
    pub fn to_bytes(&self) -> Vec<u8> {
        orbweave_model::wire::encode(self)
    }

    /// Decodes it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, minicbor::decode::Error> {
        minicbor::decode(bytes)
    }
}

impl SharedStore {
    /// Reads the entries after `after`. `within` is the timeout of each operation.
    pub async fn page(&self, after: Option<String>, within: Duration) -> Result<Page, StoreError> {
        let (keys, next) = self.list(after, within).await?;
        let mut page = Page { entries: Vec::new(), next };
        let (mut rest, mut reads, mut total) = (&keys[..], 1, 0);
        while !rest.is_empty() {
            let batch;
            (batch, rest) = rest.split_at(rest.len().min(reads * READ_KEYS));
            let reading = batch.chunks(READ_KEYS).map(|keys| self.values(keys.to_vec(), within));
            let values = future::try_join_all(reading).await?.into_iter().flatten();
            let mut bytes = 0;
            // A key without a value was deleted or has expired since it was listed.
            for (key, value) in batch.iter().zip(values).filter_map(|(key, value)| Some((key, value?))) {
                bytes += value.len();
                page.push(key.clone(), value);
            }
            total += bytes;
            if total >= PAGE_BYTES && !rest.is_empty() {
                page.next = batch.last().cloned();
                break;
            }
            reads = if bytes < SMALL_READS_BYTES { READS_MAX.min(reads * 2) } else { 1 };
        }
        Ok(page)
    }
}
