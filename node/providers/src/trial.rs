//! Checks that a bucket is accessible before it becomes the provider of a container.

use crate::blobs::BucketClient;
use crate::connect::AbortOnDropTask;
use orbweave_core::migration::Report;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const BUCKET_CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a failed bucket check is retried, because the secret with the bucket's login may not have reached
/// this node yet.
const BUCKET_CHECK_RETRY_WINDOW: Duration = Duration::from_secs(2);
const BUCKET_CHECK_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(crate) struct BucketAccessCheck {
    migration_id: u64,
    result: Arc<OnceLock<Result<(), String>>>,
    _task: AbortOnDropTask,
}

impl BucketAccessCheck {
    /// Starts a background check that `bucket` is accessible. `bucket` is `None` if this node cannot parse
    /// the bucket's address. Must be called within a tokio runtime.
    pub fn start(id: u64, bucket: Option<BucketClient>) -> Self {
        let result = Arc::new(OnceLock::new());
        let shared = Arc::clone(&result);
        let task = tokio::spawn(async move { shared.set(check_bucket(bucket).await) });
        Self { migration_id: id, result, _task: AbortOnDropTask(task.abort_handle()) }
    }

    pub fn to_report(&self) -> Report {
        let why = self.result.get().and_then(|result| result.clone().err());
        Report {
            id: self.migration_id,
            is_checked: self.result.get() == Some(&Ok(())),
            why,
            ..Report::default()
        }
    }
}

async fn check_bucket(bucket: Option<BucketClient>) -> Result<(), String> {
    let (bucket, started) =
        (bucket.ok_or("this node cannot parse the new bucket's address: upgrade the node")?, Instant::now());
    loop {
        match timeout_at(started + BUCKET_CHECK_TIMEOUT, bucket.check_list_access()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) if started.elapsed() < BUCKET_CHECK_RETRY_WINDOW => {
                sleep(BUCKET_CHECK_RETRY_DELAY).await
            }
            Ok(Err(reason)) => return Err(format!("cannot list the new bucket: {reason}")),
            Err(_) => return Err("the new bucket's server did not respond in time".to_owned()),
        }
    }
}
