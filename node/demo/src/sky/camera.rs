//! The cameras: each satellite takes a photo now and then, and hands it to the services of its own node: to the
//! one that looks for ships on board, and to the one that sends it down as it is.

use super::board::Board;
use super::tally::Alert;
use crate::http;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Between two photos of one satellite: ten minutes in the sky.
pub const EVERY: Duration = Duration::from_secs(10);
/// A node that does not answer is asked again: the photo is still in the camera.
const AGAIN: Duration = Duration::from_millis(500);
/// A service that has not answered by then never will.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// A satellite's camera.
pub struct Camera {
    board: Arc<Board>,
    satellite: usize,
    port: u16,
    photos: Arc<Vec<Bytes>>,
    /// Whether its node looks for ships at this moment.
    looks: AtomicBool,
    /// Photos that are not handed over yet.
    left: AtomicUsize,
    enough: AtomicBool,
}

impl Camera {
    /// The camera of a satellite whose services answer at this port.
    pub fn new(board: Arc<Board>, satellite: usize, port: u16, photos: Arc<Vec<Bytes>>) -> Arc<Self> {
        let (looks, left, enough) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicBool::new(false));
        Arc::new(Self { board, satellite, port, photos, looks, left, enough })
    }

    /// Takes photos from now on, the first after a while.
    pub fn begin(self: &Arc<Self>, after: Duration) -> AbortOnDropHandle<()> {
        let camera = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut ticks = interval_at(Instant::now() + after, EVERY);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            for k in 0.. {
                ticks.tick().await;
                // A satellite without power takes none.
                if !camera.enough.load(SeqCst) && camera.board.is_up(camera.satellite) {
                    camera.left.fetch_add(1, SeqCst);
                    camera.photograph(k).await;
                    camera.left.fetch_sub(1, SeqCst);
                }
            }
        }))
    }

    /// The satellite.
    pub fn satellite(&self) -> usize {
        self.satellite
    }

    /// Whether its node is in the middle of a photo.
    pub fn looks(&self) -> bool {
        self.looks.load(SeqCst)
    }

    /// Takes no more photos, or goes on.
    pub fn set_enough(&self, enough: bool) {
        self.enough.store(enough, SeqCst);
    }

    /// Whether all photos so far were handed over.
    pub fn is_idle(&self) -> bool {
        self.left.load(SeqCst) == 0
    }

    async fn photograph(&self, k: usize) {
        let scene = (k + self.satellite) % self.photos.len().max(1);
        let Some(photo) = self.photos.get(scene) else { return };
        let taken = self.board.now();
        let number = self.board.tally(|tally| tally.take(self.satellite, scene, taken));
        let (answer, took_ms) = self.hand_over("ships-on-board.mesh", &format!("/{number}"), photo).await;
        match serde_json::from_slice::<Alert>(&answer) {
            Ok(alert) => {
                let bytes = answer.len() as u64;
                self.board.tally(|tally| tally.on_found(number, alert, took_ms, bytes));
            }
            Err(error) => self.board.line(&format!("photo {number}: the answer is no alert: {error}")),
        }
        self.hand_over("bent-pipe.mesh", &format!("/photos.{number}"), photo).await;
        self.board.tally(|tally| tally.on_sent_whole(number, photo.len() as u64));
    }

    /// Gives a photo to a service until that has it, also over a reboot; and how long the service took in the end.
    async fn hand_over(&self, host: &str, path: &str, photo: &Bytes) -> (Bytes, u64) {
        loop {
            let began = Instant::now();
            self.looks.store(true, SeqCst);
            let answer = timeout(ANSWER_TIME_MAX, http::post(self.port, host, path, photo.clone())).await;
            self.looks.store(false, SeqCst);
            if let Ok(Ok((_, answer))) = answer {
                return (answer, began.elapsed().as_millis() as u64);
            }
            sleep(AGAIN).await;
        }
    }
}
