//! HTTP health checks. A guest must respond on the configured path before its instance counts as running, and
//! periodically afterwards.

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Empty;
use orbweave_model::WorkloadName;
use orbweave_wasm::Service;
use std::time::Duration;

/// Interval between health checks of a running instance.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of one health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of consecutive failed health checks after which a running instance counts as failed.
const CONSECUTIVE_FAILURES_MAX: u32 = 3;

/// Sends a health check request to a guest, and checks that the response has a status below 400. The check
/// waits for a concurrency permit like any request, and may fail if no permit is available.
pub async fn check(service: &Service, workload: &WorkloadName, path: &str) -> Result<(), String> {
    let request = Request::get(format!("http://{workload}.mesh{path}")).body(Empty::<Bytes>::new());
    let request = request.map_err(|e| format!("the health check {path} is not a valid request: {e}"))?;
    let failed = |why: String| Err(format!("the health check {path} {why}"));
    match tokio::time::timeout(HEALTH_CHECK_TIMEOUT, service.http(request, HEALTH_CHECK_TIMEOUT)).await {
        Ok(Ok(response)) if response.status() < StatusCode::BAD_REQUEST => Ok(()),
        Ok(Ok(response)) => failed(format!("returned {}", response.status())),
        Ok(Err(error)) => failed(format!("failed: {error}")),
        Err(_) => failed(format!("did not respond within {HEALTH_CHECK_TIMEOUT:?}")),
    }
}

/// Runs periodic health checks until the instance counts as failed, and returns the reason.
pub async fn monitor_until_failure(service: &Service, workload: &WorkloadName, path: &str) -> String {
    let mut failures = 0;
    loop {
        tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
        match check(service, workload, path).await {
            Ok(()) => failures = 0,
            Err(why) => {
                failures += 1;
                if failures >= CONSECUTIVE_FAILURES_MAX {
                    return format!("{why}, {failures} times in a row");
                }
            }
        }
    }
}
