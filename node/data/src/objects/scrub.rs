//! Reads all objects from time to time, slowly, to find damage before the other copies are damaged too.

use crate::StoreDriver;
use crate::files::Place;
use orbweave_model::UploadId;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const SCRUB_BYTES_PER_S: f64 = (4 << 20) as f64;
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10);
/// Minimum pause between two scrubs. After a long scrub, it is [`SCRUB_PAUSE_FACTOR`] times its duration, up to
/// [`SCRUB_PAUSE_MAX`].
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(60);
const SCRUB_PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
const SCRUB_PAUSE_FACTOR: u32 = 100;

impl StoreDriver {
    /// Scrubs until the node stops. Reading a damaged file removes it, and the next sweep copies the object again.
    #[doc(hidden)]
    pub async fn run_scrubber(self) -> Option<()> {
        sleep(FIRST_SCRUB_DELAY).await;
        loop {
            let started = Instant::now();
            for place in self.files().places() {
                for upload in self.files().uploads(&place) {
                    self.query_node(|_| ()).await?;
                    self.scrub_upload(&place, upload).await;
                }
            }
            self.query_node(|_| ()).await?;
            sleep((started.elapsed() * SCRUB_PAUSE_FACTOR).clamp(SCRUB_PAUSE_MIN, SCRUB_PAUSE_MAX)).await;
        }
    }

    async fn scrub_upload(&self, place: &Place, upload: UploadId) -> Option<()> {
        let reader = self.files().read(place.clone(), upload).await.ok()??;
        reader.drop_cached_pages();
        for index in 0..reader.pieces() {
            let bytes = reader.piece(index).await.ok()?.len();
            sleep(Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_S)).await;
        }
        Some(())
    }
}
