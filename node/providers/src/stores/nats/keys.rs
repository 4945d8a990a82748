//! Lists the keys of a bucket in order.
//!
//! The names come from the stream's index of subjects, which has a key once while it is being overwritten. A
//! consumer would miss or repeat it. The index includes deleted keys, so each key of a page is then read.

use super::bucket::Bucket;
use crate::limit;
use crate::stores::Cursors;
use futures::TryStreamExt;
use orbweave_wasm::KeyPage;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The memory for the names of all keys, and what each takes beside its bytes.
const NAMES_BYTES_MAX: usize = 128 << 20;
const NAME_BYTES: usize = 48;
/// The index comes in parts by offset. They overlap, because keys that expire meanwhile shift the rest.
const OVERLAP: u64 = 1_000;

#[derive(Default)]
pub(super) struct Lists {
    /// When its list started, and the last key of each page.
    cursors: Cursors<(Instant, String)>,
    /// The newest index, and when it was requested. It serves every list that started before.
    names: Option<(Instant, Arc<BTreeSet<String>>)>,
}

fn lock(lists: &Mutex<Lists>) -> MutexGuard<'_, Lists> {
    lists.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn page(
    bucket: &Bucket,
    lists: &Mutex<Lists>,
    from: Option<u64>,
) -> Result<KeyPage, String> {
    let (started, after) = from.map(|cursor| lock(lists).cursors.get(cursor)).transpose()?.unzip();
    let started = started.unwrap_or_else(Instant::now);
    let known = lock(lists).names.clone().filter(|(requested, _)| *requested >= started);
    let (requested, names) = match known {
        Some(known) => known,
        None => (Instant::now(), Arc::new(all_names(bucket).await?)),
    };
    let mut rest = names.range::<String, _>((after.as_ref().map_or(Unbounded, Excluded), Unbounded));
    let page: Vec<String> = rest.by_ref().take(limit::KEYS_LISTED_MAX).cloned().collect();
    let last = page.last().filter(|_| rest.next().is_some()).cloned();
    let exist: Vec<bool> = bucket.entries(&page).map_ok(|entry| entry.value.is_some()).try_collect().await?;
    let mut lists = lock(lists);
    if lists.names.as_ref().is_none_or(|(other, _)| *other <= requested) {
        // A list that continues without it requests the index again.
        lists.names = last.is_some().then(|| (requested, Arc::clone(&names)));
    }
    let keys = page.into_iter().zip(exist).filter_map(|(key, exists)| exists.then_some(key));
    Ok((keys.collect(), last.map(|last| lists.cursors.keep((started, last)))))
}

async fn all_names(bucket: &Bucket) -> Result<BTreeSet<String>, String> {
    let (prefix, filter) = (bucket.subject(""), bucket.subject(">"));
    let (mut names, mut bytes, mut offset) = (BTreeSet::new(), 0, 0);
    loop {
        let info = bucket.info(&json!({ "subjects_filter": filter, "offset": offset })).await?;
        let subjects = info["state"]["subjects"].as_object();
        for name in
            subjects.iter().flat_map(|all| all.keys()).filter_map(|subject| subject.strip_prefix(&prefix))
        {
            bytes += if names.insert(name.to_owned()) { name.len() + NAME_BYTES } else { 0 };
        }
        if bytes > NAMES_BYTES_MAX {
            return Err(bucket
                .link
                .error("the names of its keys take more than 128 MiB, too much to list them"));
        }
        let count = subjects.map_or(0, |all| all.len() as u64);
        if count <= OVERLAP || offset + count >= info["total"].as_u64().unwrap_or(0) {
            return Ok(names);
        }
        offset += count - OVERLAP;
    }
}
