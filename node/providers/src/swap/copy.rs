//! Copies keys from one store to another while both are written.

use super::switch::without_ledgers;
use futures::{Stream, stream};
use orbweave_wasm::Store;
use std::time::Duration;

/// What one operation of a migration may take.
pub(super) const OPERATION_TIME: Duration = Duration::from_secs(10);
/// Keys that are copied by one operation.
pub(super) const BATCH_KEYS: usize = 128;

/// What came of copying some keys.
#[derive(Default)]
pub(super) struct Copied {
    /// Those that have a value, and its bytes.
    pub keys: u64,
    pub bytes: u64,
    /// Those that changed meanwhile. The copy may have overwritten a newer one by another node.
    pub changed: Vec<String>,
}

/// Makes these keys the same in `to` as in `from`. A write that fails is not repeated: it may still arrive, over a newer
/// value.
pub(super) async fn copy(from: &dyn Store, to: &dyn Store, keys: &[String]) -> Result<Copied, String> {
    let (mut copied, mut left, mut count) = (Copied::default(), keys, BATCH_KEYS);
    while !left.is_empty() {
        let (batch, rest) = left.split_at(count.min(left.len()));
        let before = match from.get(batch.to_vec(), OPERATION_TIME).await {
            Ok(values) => values,
            Err(why) if count == 1 => {
                return Err(format!("cannot read {:?} from the old provider: {why}", batch[0]));
            }
            // The values may be too large for one answer.
            Err(_) => {
                count = count.div_ceil(4);
                continue;
            }
        };
        let changes = batch.iter().cloned().zip(before.iter().cloned()).collect();
        if let Err(why) = to.set(changes, OPERATION_TIME).await {
            let sizes = before.iter().map(|value| value.as_ref().map_or(0, Vec::len));
            let (bytes, key) = sizes.zip(batch).max().unwrap_or((0, &batch[0]));
            return Err(format!(
                "cannot write to the new provider: {why} (largest of its batch: {key:?}, {bytes} bytes)"
            ));
        }
        let after = from.get(batch.to_vec(), OPERATION_TIME).await.unwrap_or_default();
        for (index, (key, value)) in batch.iter().zip(&before).enumerate() {
            copied.keys += u64::from(value.is_some());
            copied.bytes += value.as_ref().map_or(0, |value| value.len() as u64);
            copied.changed.extend((after.get(index) != Some(value)).then(|| key.clone()));
        }
        left = rest;
    }
    Ok(copied)
}

/// The keys of a store, page by page.
pub(super) fn pages(store: &dyn Store) -> impl Stream<Item = Result<Vec<String>, String>> {
    stream::try_unfold(Some(None), move |cursor| async move {
        let Some(cursor) = cursor else { return Ok(None) };
        let page =
            store.keys(cursor, OPERATION_TIME).await.map_err(|why| format!("cannot list keys: {why}"))?;
        let (keys, next) = without_ledgers(page);
        Ok(Some((keys, next.map(Some))))
    })
}
