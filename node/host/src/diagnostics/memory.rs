//! Divides the node's memory between stores and guests, and reports when it is short.

use super::Diagnostics;
use orbweave_api::finding::Finding;
use orbweave_core::Node;
use orbweave_input::words;
use orbweave_wasm::Runtime;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a shortage is reported after a call last waited for memory.
const SHORTAGE_TTL: Duration = Duration::from_secs(60);

/// Gives guests the memory that stores leave, until the node stops.
pub async fn monitor(handle: Diagnostics, runtime: Arc<Runtime>) {
    let offered = handle.settings.capacity.memory_bytes;
    let (mut shortages, mut last_shortage_at) = (0, None);
    let measure = |node: &Node| (node.store_memory_bytes(), node.key_memory_base_bytes());
    while let Some(((keys, cached), key_base)) = handle.actor.query_node(measure).await {
        runtime.limit_memory(offered.saturating_sub(keys + cached));
        let count = runtime.memory_shortage_count();
        if std::mem::replace(&mut shortages, count) != count {
            last_shortage_at = Some(Instant::now());
        }
        let is_short = last_shortage_at.is_some_and(|at| at.elapsed() < SHORTAGE_TTL);
        *handle.memory_findings.lock().unwrap_or_else(PoisonError::into_inner) =
            findings(offered, (keys, key_base), is_short);
        if tokio::time::timeout(CHECK_INTERVAL, handle.actor.wait_until_stopped()).await.is_ok() {
            return;
        }
    }
}

fn findings(offered_bytes: u64, (key_bytes, key_base_bytes): (u64, u64), is_short: bool) -> Vec<Finding> {
    let (offered, keys) = (words::bytes(offered_bytes), words::bytes(key_bytes));
    let keys_max = words::bytes(key_base_bytes / 2);
    let shortage = is_short.then(|| {
        Finding::warning(
            "memory-short",
            format!("in the last minute, calls have waited or failed because the node's {offered} of memory were in use"),
            "find the largest workloads with `orbweave top`, and lower their `concurrency`; or start the node with more --memory",
        )
    });
    let large_index = (key_bytes > key_base_bytes / 5 * 2).then(|| {
        Finding::warning(
            "memory-of-stores",
            format!(
                "the keys of stores take {keys} of the node's memory; at {keys_max}, new keys are refused"
            ),
            "delete keys, give them a `ttl`, or start the node with more --memory",
        )
    });
    shortage.into_iter().chain(large_index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_and_keys_near_their_limit_are_reported() {
        let codes = |keys, is_short| {
            findings(50, (keys, 100), is_short).into_iter().map(|of| of.code).collect::<Vec<_>>()
        };
        assert!(codes(40, false).is_empty());
        assert_eq!(codes(41, true), ["memory-short", "memory-of-stores"]);
    }
}
