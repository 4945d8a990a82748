//! Lists the keys of a NATS bucket in order.
//!
//! Key names come from the stream's subject index, which contains a key exactly once even while the key is
//! being overwritten. A consumer could miss or repeat such a key. The index includes deleted keys, so each
//! key of a page is then read to check that it exists.

use super::bucket::BucketOperation;
use crate::limit;
use crate::stores::Cursors;
use futures::TryStreamExt;
use orbweave_wasm::KeyPage;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Memory limit for the list of all key names in a NATS bucket. Each name counts as its length plus
/// `NAME_OVERHEAD_BYTES`.
const KEY_NAMES_BYTES_MAX: usize = 128 << 20;
const NAME_OVERHEAD_BYTES: usize = 48;
/// Number of entries by which consecutive pages of a NATS stream's subject index overlap. Pages are requested
/// by offset, so without an overlap, entries would be skipped when keys expire between requests.
const SUBJECT_INDEX_PAGE_OVERLAP: u64 = 1_000;

#[derive(Default)]
pub(super) struct KeyListingState {
    /// For each cursor, the start time of its listing and the last key of the previous page.
    cursors: Cursors<(Instant, String)>,
    /// The time of the last request for the bucket's key names, and the names that it returned. Listings that
    /// started before that time reuse these names.
    cached_key_names: Option<(Instant, Arc<BTreeSet<String>>)>,
}

fn lock_listings(listings: &Mutex<KeyListingState>) -> MutexGuard<'_, KeyListingState> {
    listings.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn list_page(
    bucket: &BucketOperation,
    listings: &Mutex<KeyListingState>,
    cursor_id: Option<u64>,
) -> Result<KeyPage, String> {
    let (started, after) =
        cursor_id.map(|cursor| lock_listings(listings).cursors.get(cursor)).transpose()?.unzip();
    let started = started.unwrap_or_else(Instant::now);
    let cached =
        lock_listings(listings).cached_key_names.clone().filter(|(requested, _)| *requested >= started);
    let (requested, names) = match cached {
        Some(cached) => cached,
        None => (Instant::now(), Arc::new(fetch_key_names(bucket).await?)),
    };
    let mut rest = names.range::<String, _>((after.as_ref().map_or(Unbounded, Excluded), Unbounded));
    let page: Vec<String> = rest.by_ref().take(limit::KEYS_LISTED_MAX).cloned().collect();
    let last = page.last().filter(|_| rest.next().is_some()).cloned();
    let exist: Vec<bool> =
        bucket.read_entries(&page).map_ok(|entry| entry.value.is_some()).try_collect().await?;
    let mut listings = lock_listings(listings);
    if listings.cached_key_names.as_ref().is_none_or(|(other, _)| *other <= requested) {
        // If the cached index is dropped, a listing that continues requests it again.
        listings.cached_key_names = last.is_some().then(|| (requested, Arc::clone(&names)));
    }
    let keys = page.into_iter().zip(exist).filter_map(|(key, exists)| exists.then_some(key));
    Ok((keys.collect(), last.map(|last| listings.cursors.keep((started, last)))))
}

async fn fetch_key_names(bucket: &BucketOperation) -> Result<BTreeSet<String>, String> {
    let (prefix, filter) = (bucket.subject_for_key(""), bucket.subject_for_key(">"));
    let (mut names, mut bytes, mut offset) = (BTreeSet::new(), 0, 0);
    loop {
        let info = bucket.fetch_stream_info(&json!({ "subjects_filter": filter, "offset": offset })).await?;
        let subjects = info["state"]["subjects"].as_object();
        for name in
            subjects.iter().flat_map(|all| all.keys()).filter_map(|subject| subject.strip_prefix(&prefix))
        {
            bytes += if names.insert(name.to_owned()) { name.len() + NAME_OVERHEAD_BYTES } else { 0 };
        }
        if bytes > KEY_NAMES_BYTES_MAX {
            return Err(bucket.client.format_error("cannot list the keys: their names exceed 128 MiB"));
        }
        let count = subjects.map_or(0, |all| all.len() as u64);
        if count <= SUBJECT_INDEX_PAGE_OVERLAP || offset + count >= info["total"].as_u64().unwrap_or(0) {
            return Ok(names);
        }
        offset += count - SUBJECT_INDEX_PAGE_OVERLAP;
    }
}
