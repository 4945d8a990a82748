//! An open-loop load generator: sends requests with the real image at a fixed rate, regardless of responses,
//! and records the results.

use crate::http;
use crate::timeline::{Timeline, now_ms};
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use orbweave_ingress::{ATTEMPTS_HEADER, REPLICA_HEADER};

/// Interval between requests (20 per second), unless the machine is too slow for that rate.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// Number of sequential requests sent to measure the latency.
const CALIBRATION_REQUEST_COUNT: usize = 5;
/// Minimum number of requests to send: 30 s at the full rate.
pub const REQUEST_COUNT_MIN: usize = 600;
/// Client-side timeout of a request. The route's own deadline is shorter.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The timing and result of one request that the load generator sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestRecord {
    /// Time at which the request was sent, in milliseconds since the Unix epoch.
    pub sent_at_ms: u64,
    /// Time at which the request completed, in milliseconds since the Unix epoch.
    pub completed_at_ms: u64,
    /// The response, or the error message.
    pub outcome: Result<Answer, String>,
}

/// A successful (status 200) response from a replica of the demo's image processing service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The short ID of the node that responded.
    pub node: String,
    /// The slot of the replica that responded.
    pub slot: u32,
    /// The number of the ingress attempt that succeeded, starting at 1.
    pub attempt: u32,
    /// Number of targets (bright objects on water) found in the satellite image.
    pub targets: usize,
}

/// A load generator. It sends requests until it is stopped, but never fewer than [`REQUEST_COUNT_MIN`].
pub struct Load {
    image: Bytes,
    ingress_port: AtomicU16,
    completed_requests: Mutex<Vec<RequestRecord>>,
    sent_count: AtomicUsize,
    stop_requested: AtomicBool,
}

impl Load {
    /// Creates a load generator that posts `image` to the ingress on `port`.
    pub fn new(image: Bytes, port: u16) -> Arc<Self> {
        Arc::new(Self {
            image,
            ingress_port: AtomicU16::new(port),
            completed_requests: Mutex::default(),
            sent_count: AtomicUsize::new(0),
            stop_requested: AtomicBool::new(false),
        })
    }

    /// Measures the request latency and returns a request interval that this machine can sustain. A higher
    /// fixed rate would only overload the machine.
    pub async fn calibrate_request_interval(&self) -> Duration {
        let mut latencies = Vec::new();
        for _ in 0..CALIBRATION_REQUEST_COUNT {
            let exchange = self.send_request().await;
            latencies.push(exchange.completed_at_ms - exchange.sent_at_ms);
        }
        latencies.sort_unstable();
        REQUEST_INTERVAL.max(Duration::from_millis(latencies[CALIBRATION_REQUEST_COUNT / 2]))
    }

    /// Starts sending one request per `period`. The returned handle completes once all requests have been
    /// sent and have completed.
    pub fn start(self: &Arc<Self>, period: Duration, timeline: Arc<Timeline>) -> AbortOnDropHandle<()> {
        let load = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let tasks = TaskTracker::new();
            let mut ticks = interval(period);
            // Catch up on missed ticks to keep the announced rate.
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            while load.sent_count() < REQUEST_COUNT_MIN || !load.stop_requested.load(SeqCst) {
                ticks.tick().await;
                let generator = load.clone();
                load.sent_count.fetch_add(1, SeqCst);
                tasks.spawn(async move {
                    let exchange = generator.send_request().await;
                    generator.completed_requests().push(exchange);
                });
                timeline.set_spinner_message(load.format_summary());
            }
            tasks.close();
            tasks.wait().await;
        }))
    }

    /// Stops the load once at least [`REQUEST_COUNT_MIN`] requests have been sent.
    pub fn request_stop(&self) {
        self.stop_requested.store(true, SeqCst);
    }

    /// Sends subsequent requests to the ingress on `port`.
    pub fn set_ingress_port(&self, port: u16) {
        self.ingress_port.store(port, SeqCst);
    }

    /// Returns the number of requests sent so far.
    pub fn sent_count(&self) -> usize {
        self.sent_count.load(SeqCst)
    }

    /// Sends one request without counting or recording it.
    pub async fn send_request(&self) -> RequestRecord {
        let sent_ms = now_ms();
        let outcome =
            timeout(CLIENT_TIMEOUT, post_image(self.ingress_port.load(SeqCst), self.image.clone())).await;
        let outcome = outcome.unwrap_or_else(|_| Err(format!("timed out after {CLIENT_TIMEOUT:?}")));
        RequestRecord { sent_at_ms: sent_ms, completed_at_ms: now_ms(), outcome }
    }

    /// Returns the completed requests, in order of completion.
    pub fn completed_requests(&self) -> MutexGuard<'_, Vec<RequestRecord>> {
        self.completed_requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn format_summary(&self) -> String {
        let exchanges = self.completed_requests();
        let answered = exchanges.iter().filter(|e| e.outcome.is_ok()).count();
        let failed = exchanges.len() - answered;
        format!("{} requests sent, {answered} succeeded, {failed} failed", self.sent_count())
    }
}

/// Sends one request and parses its response.
async fn post_image(port: u16, image: Bytes) -> Result<Answer, String> {
    let (head, body) = http::post(port, super::files::INGRESS_HOST_NAME, "/", image).await?;
    let header = |name: &str| head.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let (node, slot) = header(REPLICA_HEADER)
        .split_once('/')
        .ok_or("the response has no header that identifies the replica")?;
    Ok(Answer {
        node: node.to_owned(),
        slot: slot.parse().map_err(|_| "the slot in the response is not a number".to_owned())?,
        attempt: header(ATTEMPTS_HEADER).parse().unwrap_or(1),
        targets: count_geojson_features(&body)?,
    })
}

/// Returns the number of features in a GeoJSON collection.
fn count_geojson_features(body: &[u8]) -> Result<usize, String> {
    let json: serde_json::Value =
        serde_json::from_slice(body).map_err(|e| format!("the response is not valid JSON: {e}"))?;
    let features = json.get("features").and_then(|f| f.as_array());
    features.map(Vec::len).ok_or_else(|| "the response contains no GeoJSON `features` array".to_owned())
}
