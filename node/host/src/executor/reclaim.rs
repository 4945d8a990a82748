//! Background tasks that delete unused blobs and compiled components, and fetch the blobs that this node lacks.
//! The core decides which blobs are live.

use crate::disk::check_free_space;
use crate::inbox::ActorHandle;
use crate::ingress::SharedRouteTable;
use orbweave_core::Node;
use orbweave_model::{Backoff, Hash, NodeId};
use orbweave_net::Net;
use orbweave_wasm::Runtime;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Default time for which unreferenced blobs and compiled components stay on disk. `--reclaim-after`
/// overrides it.
pub const UNUSED_BLOB_RETENTION_DEFAULT: Duration = Duration::from_secs(3_600);
/// Minimum and maximum interval between garbage collections.
const GC_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(60));
/// Minimum and maximum interval between checks for missing blobs.
const MISSING_BLOB_CHECK_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(5));
/// Initial and maximum delay before retrying a failed blob fetch. The delay doubles after each failure. If no
/// node in the zone has the blob, the retries continue forever.
const FETCH_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(600) };

/// The handles that the background tasks use to delete unused blobs and to fetch missing blobs.
pub struct BlobMaintenanceContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub routes: SharedRouteTable,
    /// The directory of the blob store.
    pub blob_dir: PathBuf,
}

/// Starts the background tasks that delete unused blobs and fetch missing blobs. The tasks stop with the
/// node.
pub fn spawn_blob_maintenance(handle: BlobMaintenanceContext, runtime: Arc<Runtime>, grace: Duration) {
    tokio::spawn(async move {
        tokio::select! {
            _ = collect_garbage(&handle, runtime, grace) => {}
            _ = fetch_missing_blobs(&handle) => {}
            () = handle.actor.wait_until_stopped() => {}
        }
    });
}

async fn collect_garbage(
    handle: &BlobMaintenanceContext,
    runtime: Arc<Runtime>,
    grace: Duration,
) -> Option<()> {
    let started = Instant::now();
    loop {
        sleep((grace / 4).clamp(GC_INTERVAL_RANGE.0, GC_INTERVAL_RANGE.1)).await;
        let live = handle.actor.query_node(Node::referenced_blobs).await?;
        match handle.net.collect_unused_blobs(&live, grace).await {
            Ok(0) => {}
            Ok(deleted) => tracing::info!(deleted, "deleted unused blobs"),
            Err(error) => tracing::warn!(%error, "cannot delete unused blobs"),
        }
        // After a long stop every compiled component looks unused until its workload has started.
        let unused_for = if started.elapsed() >= grace { grace } else { Duration::MAX };
        let runtime = Arc::clone(&runtime);
        tokio::task::spawn_blocking(move || runtime.prune_code_cache(&live, unused_for)).await.ok()?;
    }
}

/// The retry schedule of a failed fetch.
struct FetchRetry {
    retry_at: Instant,
    delay: Duration,
}

/// Fetches missing blobs one at a time: this node's spare copies of components, and replacements for damaged
/// blobs.
async fn fetch_missing_blobs(handle: &BlobMaintenanceContext) -> Option<()> {
    let mut changes = handle.routes.subscribe();
    let mut retries: BTreeMap<Hash, FetchRetry> = BTreeMap::new();
    let (mut spares, mut providers) = (BTreeMap::new(), Vec::new());
    let mut present: BTreeSet<Hash> = BTreeSet::new();
    changes.mark_changed();
    loop {
        // Routes change with workloads and members, and periodically.
        let wait = if retries.is_empty() { MISSING_BLOB_CHECK_INTERVAL_RANGE.1 } else { Duration::ZERO };
        if timeout(wait, changes.changed()).await.is_ok() {
            let current: Vec<NodeId>;
            (spares, current) = handle
                .actor
                .query_node(|node| (node.spare_component_copies(), node.spare_component_sources()))
                .await?;
            if current.iter().any(|node| !providers.contains(node)) {
                retries.clear();
            }
            providers = current;
        }
        let damaged = handle.net.damaged_blobs().await;
        let mut wanted = damaged.clone();
        wanted.extend(&spares);
        present.retain(|hash| wanted.contains_key(hash) && !damaged.contains_key(hash));
        wanted.retain(|hash, _| !present.contains(hash));
        retries.retain(|hash, _| wanted.contains_key(hash));
        for (hash, size) in wanted {
            if retries.get(&hash).is_some_and(|retry| Instant::now() < retry.retry_at) {
                continue;
            }
            // A damaged blob may have come from another zone.
            let from = if damaged.contains_key(&hash) { handle.net.peers() } else { providers.clone() };
            let failed_before = retries.remove(&hash);
            if let Err(error) = fetch_blob_if_missing(handle, hash, size, &from).await {
                tracing::debug!(error, "cannot fetch blob {}", hash.short());
                let delay = failed_before.map_or(FETCH_RETRY_BACKOFF.initial_delay, |retry| {
                    FETCH_RETRY_BACKOFF.next_delay(retry.delay)
                });
                retries.insert(hash, FetchRetry { retry_at: Instant::now() + delay, delay });
            } else {
                present.insert(hash);
            }
        }
        sleep(MISSING_BLOB_CHECK_INTERVAL_RANGE.0).await;
    }
}

async fn fetch_blob_if_missing(
    handle: &BlobMaintenanceContext,
    hash: Hash,
    size: u64,
    providers: &[NodeId],
) -> Result<(), String> {
    if handle.net.has_blob(hash).await.map_err(|e| e.to_string())? {
        return Ok(());
    }
    check_free_space(&handle.blob_dir, size)?;
    handle.net.fetch_blob(hash, size, providers).await.map_err(|e| e.to_string())
}
