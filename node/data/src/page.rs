//! Pages of keys and values, as transferred by the admin API.

use crate::SharedStore;
use futures::future;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::durability::StoreError;
use orbweave_core::register::{ANSWER_BYTES_MAX, VALUE_BYTES_MAX};
use std::time::Duration;

/// Target size of a page of key-value entries. A page ends once its values total this many bytes.
const PAGE_TARGET_BYTES: usize = 4 << 20;
/// Maximum number of keys per read. Keeps a response below its size limit even with the largest values.
const KEYS_PER_READ_MAX: usize = ANSWER_BYTES_MAX / VALUE_BYTES_MAX / 2;
/// Target number of value bytes in flight while a page is read. It determines how many keys are read
/// concurrently. The core retries requests that get no prompt response, so more data in flight would congest
/// a slow link.
const READ_WINDOW_BYTES: usize = 1 << 20;
const READ_WINDOW_KEYS_MIN: usize = 2;
const READ_WINDOW_KEYS_MAX: usize = 128;
const READ_WINDOW_GROWTH_FACTOR_MAX: usize = 4;

/// A page of keys and their values, encoded as CBOR.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Page {
    #[n(0)]
    entries: Vec<(String, ByteVec)>,
    /// The cursor of the next page, if there is one.
    #[n(1)]
    pub next_cursor: Option<String>,
}

impl Page {
    /// Appends an entry.
    pub fn push(&mut self, key: String, value: Vec<u8>) {
        self.entries.push((key, value.into()));
    }

    /// Returns the entries in order.
    pub fn into_entries(self) -> impl Iterator<Item = (String, Vec<u8>)> {
        self.entries.into_iter().map(|(key, value)| (key, value.into()))
    }

    /// Encodes the page as CBOR.
    pub fn to_bytes(&self) -> Vec<u8> {
        orbweave_model::wire::encode(self)
    }

    /// Decodes a page from CBOR.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, minicbor::decode::Error> {
        minicbor::decode(bytes)
    }
}

impl SharedStore {
    /// Reads a page of the entries after `after`. `timeout` applies to each store operation.
    pub async fn read_page(&self, after: Option<String>, timeout: Duration) -> Result<Page, StoreError> {
        let (keys, next) = self.list(after, timeout).await?;
        let mut page = Page { entries: Vec::new(), next_cursor: next };
        let (mut rest, mut window, mut total) = (&keys[..], READ_WINDOW_KEYS_MIN, 0);
        while !rest.is_empty() {
            let batch;
            (batch, rest) = rest.split_at(rest.len().min(window));
            let reads = batch.chunks(KEYS_PER_READ_MAX).map(|keys| self.get_values(keys.to_vec(), timeout));
            let values = future::try_join_all(reads).await?.into_iter().flatten();
            let mut bytes = 0;
            // A key without a value was deleted or has expired since it was listed.
            for (key, value) in batch.iter().zip(values).filter_map(|(key, value)| Some((key, value?))) {
                bytes += value.len();
                page.push(key.clone(), value);
            }
            total += bytes;
            if total >= PAGE_TARGET_BYTES && !rest.is_empty() {
                page.next_cursor = batch.last().cloned();
                break;
            }
            let fitting = batch.len() * READ_WINDOW_BYTES / bytes.max(1);
            window = fitting
                .min(window * READ_WINDOW_GROWTH_FACTOR_MAX)
                .clamp(READ_WINDOW_KEYS_MIN, READ_WINDOW_KEYS_MAX);
        }
        Ok(page)
    }
}
