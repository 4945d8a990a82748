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
/// The number of keys that are read concurrently follows the size of their values. The core repeats requests
/// that are not answered promptly, so many bytes in flight would congest a slow link.
const WINDOW_BYTES: usize = 1 << 20;
const WINDOW_KEYS_MIN: usize = 2;
const WINDOW_KEYS_MAX: usize = 128;
const WINDOW_GROWTH_MAX: usize = 4;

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
        let (mut rest, mut window, mut total) = (&keys[..], WINDOW_KEYS_MIN, 0);
        while !rest.is_empty() {
            let batch;
            (batch, rest) = rest.split_at(rest.len().min(window));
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
            let fitting = batch.len() * WINDOW_BYTES / bytes.max(1);
            window = fitting.min(window * WINDOW_GROWTH_MAX).clamp(WINDOW_KEYS_MIN, WINDOW_KEYS_MAX);
        }
        Ok(page)
    }
}
