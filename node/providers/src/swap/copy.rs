//! Copies keys from one store to another while both are being written.

use super::switch::remove_ledger_keys;
use futures::{Stream, stream};
use orbweave_wasm::Store;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Timeout for each store operation of a migration.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of keys copied per store operation.
pub(super) const BATCH_KEYS_MAX: usize = 128;
/// Longest pause after one step of bulk work. Other nodes cancel a migration that makes no progress.
const BULK_PAUSE_MAX: Duration = Duration::from_secs(3);

/// The result of copying a set of keys.
#[derive(Default)]
pub(super) struct CopyOutcome {
    /// Number of copied keys that have a value.
    pub key_count: u64,
    pub value_bytes: u64,
    /// Keys that changed during the copy. The copy may have overwritten a newer value written by another
    /// node.
    pub keys_changed_during_copy: Vec<String>,
}

/// Runs one step of copying or deleting a whole store, and then pauses for as long as the step took.
///
/// Without the pauses, bulk work saturates the slower provider or the CPUs, and requests queue until they
/// time out. With them, requests have the full capacity for half of the time, whatever that capacity is.
pub(super) async fn throttled<T>(step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let started = Instant::now();
    let outcome = step.await?;
    sleep(started.elapsed().min(BULK_PAUSE_MAX)).await;
    Ok(outcome)
}

/// Copies `keys` from `from` to `to`, deleting those that are absent in `from`.
///
/// A failed write is not retried, because it may still be applied later and overwrite a newer value.
pub(super) async fn copy_keys(
    from: &dyn Store,
    to: &dyn Store,
    keys: &[String],
) -> Result<CopyOutcome, String> {
    let (mut copied, mut remaining, mut batch_size) = (CopyOutcome::default(), keys, BATCH_KEYS_MAX);
    while !remaining.is_empty() {
        let (batch, rest) = remaining.split_at(batch_size.min(remaining.len()));
        let before = match from.get(batch.to_vec(), OPERATION_TIMEOUT).await {
            Ok(values) => values,
            Err(reason) if batch_size == 1 => {
                return Err(format!("cannot read {:?} from the old provider: {reason}", batch[0]));
            }
            // The values may be too large for one response. Retry with a smaller batch.
            Err(_) => {
                batch_size = batch_size.div_ceil(4);
                continue;
            }
        };
        let changes = batch.iter().cloned().zip(before.iter().cloned()).collect();
        if let Err(reason) = to.set(changes, OPERATION_TIMEOUT).await {
            let sizes = before.iter().map(|value| value.as_ref().map_or(0, Vec::len));
            let (bytes, key) = sizes.zip(batch).max().unwrap_or((0, &batch[0]));
            return Err(format!(
                "cannot write to the new provider: {reason} (largest value in the batch: {key:?}, {bytes} \
                 bytes)"
            ));
        }
        let after = from.get(batch.to_vec(), OPERATION_TIMEOUT).await.unwrap_or_default();
        for (index, (key, value)) in batch.iter().zip(&before).enumerate() {
            copied.key_count += u64::from(value.is_some());
            copied.value_bytes += value.as_ref().map_or(0, |value| value.len() as u64);
            copied.keys_changed_during_copy.extend((after.get(index) != Some(value)).then(|| key.clone()));
        }
        remaining = rest;
    }
    Ok(copied)
}

/// Returns a stream of all keys in a store, one page at a time. Omits the internal keys that hold migration
/// state.
pub(super) fn key_pages(store: &dyn Store) -> impl Stream<Item = Result<Vec<String>, String>> {
    stream::try_unfold(Some(None), move |cursor| async move {
        let Some(cursor) = cursor else { return Ok(None) };
        let page = store
            .keys(cursor, OPERATION_TIMEOUT)
            .await
            .map_err(|reason| format!("cannot list keys: {reason}"))?;
        let (keys, next) = remove_ledger_keys(page);
        Ok(Some((keys, next.map(Some))))
    })
}
