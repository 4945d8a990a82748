//! Simulated satellite cameras. Each takes photos periodically and posts them to two services on its own
//! node: one detects ships on board, and the other sends the photo to the ground unchanged.

use super::board::StatusBoard;
use super::tally::Alert;
use crate::http;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Interval between two photos of one satellite: ten minutes of simulated time.
pub const PHOTO_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before the camera retries a failed request to a service. The camera keeps the photo until then.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout of a request to a service.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A satellite's camera.
pub struct Camera {
    board: Arc<StatusBoard>,
    satellite_index: usize,
    ingress_port: u16,
    photos: Arc<Vec<Bytes>>,
    /// Whether the satellite's node is currently processing a photo.
    is_processing: AtomicBool,
    /// Number of photos that have not been delivered to the services yet.
    pending_photo_count: AtomicUsize,
    is_paused: AtomicBool,
}

impl Camera {
    /// Creates the camera of a satellite whose ingress listens on `port`.
    pub fn new(board: Arc<StatusBoard>, satellite: usize, port: u16, photos: Arc<Vec<Bytes>>) -> Arc<Self> {
        let (processing, pending_photos, paused) =
            (AtomicBool::new(false), AtomicUsize::new(0), AtomicBool::new(false));
        Arc::new(Self {
            board,
            satellite_index: satellite,
            ingress_port: port,
            photos,
            is_processing: processing,
            pending_photo_count: pending_photos,
            is_paused: paused,
        })
    }

    /// Starts taking photos, the first one after `delay`.
    pub fn start(self: &Arc<Self>, delay: Duration) -> AbortOnDropHandle<()> {
        let camera = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut ticks = interval_at(Instant::now() + delay, PHOTO_INTERVAL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            for k in 0.. {
                ticks.tick().await;
                // A satellite without power takes no photos.
                if !camera.is_paused.load(SeqCst) && camera.board.is_up(camera.satellite_index) {
                    camera.pending_photo_count.fetch_add(1, SeqCst);
                    camera.take_and_post_photo(k).await;
                    camera.pending_photo_count.fetch_sub(1, SeqCst);
                }
            }
        }))
    }

    /// Returns the satellite's index in `MEMBERS`.
    pub fn satellite_index(&self) -> usize {
        self.satellite_index
    }

    /// Returns whether the satellite's node is currently processing a photo.
    pub fn is_processing(&self) -> bool {
        self.is_processing.load(SeqCst)
    }

    /// Pauses or resumes taking photos.
    pub fn set_paused(&self, paused: bool) {
        self.is_paused.store(paused, SeqCst);
    }

    /// Returns whether all photos taken so far have been delivered.
    pub fn has_delivered_all(&self) -> bool {
        self.pending_photo_count.load(SeqCst) == 0
    }

    async fn take_and_post_photo(&self, k: usize) {
        let scene = (k + self.satellite_index) % self.photos.len().max(1);
        let Some(photo) = self.photos.get(scene) else { return };
        let taken_ms = self.board.elapsed_ms();
        let number = self
            .board
            .with_photo_delivery_log(|tally| tally.add_photo(self.satellite_index, scene, taken_ms));
        let (response, took_ms) =
            self.post_with_retry("ships-on-board.mesh", &format!("/{number}"), photo).await;
        match serde_json::from_slice::<Alert>(&response) {
            Ok(alert) => {
                let bytes = response.len() as u64;
                self.board.with_photo_delivery_log(|tally| tally.on_detection(number, alert, took_ms, bytes));
            }
            Err(error) => {
                self.board.log_line(&format!("photo {number}: the response is not a valid alert: {error}"))
            }
        }
        self.post_with_retry("bent-pipe.mesh", &format!("/photos.{number}"), photo).await;
        self.board.with_photo_delivery_log(|tally| tally.on_photo_sent(number, photo.len() as u64));
    }

    /// Posts a photo to a service, retrying until it succeeds, even across a reboot. Returns the response
    /// body and the duration of the last attempt in milliseconds.
    async fn post_with_retry(&self, host: &str, path: &str, photo: &Bytes) -> (Bytes, u64) {
        loop {
            let started = Instant::now();
            self.is_processing.store(true, SeqCst);
            let response =
                timeout(REQUEST_TIMEOUT, http::post(self.ingress_port, host, path, photo.clone())).await;
            self.is_processing.store(false, SeqCst);
            if let Ok(Ok((_, response))) = response {
                return (response, started.elapsed().as_millis() as u64);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
