//! Tries a bucket before it becomes the provider of a container.

use crate::blobs::Bucket;
use crate::connect::Driver;
use orbweave_core::migration::Report;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const TIMEOUT: Duration = Duration::from_secs(8);
/// Failures are retried for so long: the login may still be on its way to this node.
const RETRY_FOR: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct BucketTrial {
    id: u64,
    result: Arc<OnceLock<Result<(), String>>>,
    _task: Driver,
}

impl BucketTrial {
    /// Call it within a tokio runtime. `bucket` is None if this node cannot read the address.
    pub fn start(id: u64, bucket: Option<Bucket>) -> Self {
        let result = Arc::new(OnceLock::new());
        let shared = Arc::clone(&result);
        let task = tokio::spawn(async move { shared.set(try_bucket(bucket).await) });
        Self { id, result, _task: Driver(task.abort_handle()) }
    }

    pub fn report(&self) -> Report {
        let why = self.result.get().and_then(|result| result.clone().err());
        Report { id: self.id, is_checked: self.result.get() == Some(&Ok(())), why, ..Report::default() }
    }
}

async fn try_bucket(bucket: Option<Bucket>) -> Result<(), String> {
    let (bucket, started) = (bucket.ok_or("this node cannot read the address: upgrade it")?, Instant::now());
    loop {
        match timeout_at(started + TIMEOUT, bucket.check()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) if started.elapsed() < RETRY_FOR => sleep(RETRY_PAUSE).await,
            Ok(Err(why)) => return Err(format!("cannot list the new bucket: {why}")),
            Err(_) => return Err("the new bucket's server did not answer in time".to_owned()),
        }
    }
}
