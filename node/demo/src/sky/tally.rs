//! Tracks the delivery and latency of each photo. Time spent waiting for a ground station is reported in
//! simulated time, and processing time in real time, so the two are never added.

use super::orbits::SIMULATION_SPEEDUP;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A ship's bounding box: column, row, width and height.
pub type BoundingBox = [u32; 4];

/// The ships detected in a photo, as reported by the `sea-alert` component.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Alert {
    /// The number that identifies the photo, as a decimal string.
    pub image: String,
    /// The photo's width in pixels.
    pub width: u32,
    /// The photo's height in pixels.
    pub height: u32,
    /// Number of ships detected.
    pub count: u32,
    /// Bounding boxes of the detected ships. If there are many ships, only the first are included.
    pub boxes: Vec<BoundingBox>,
}

/// The route by which a photo becomes an alert on the ground.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// The satellite detects the ships and sends only the result.
    OnBoard,
    /// The satellite sends the whole photo, and the ships are detected on the ground.
    BentPipe,
}

/// The progress of one photo on one route. Times are in milliseconds of real time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PhotoDelivery {
    /// Size of the published message in bytes, or `None` until the satellite's node has acknowledged the
    /// message. An acknowledged message must not be lost.
    sent_bytes: Option<u64>,
    /// The alert's latency, once it has arrived.
    arrival_latency: Option<Times>,
}

/// The latency of an alert, split into waiting and processing. Both are in real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// Time that the photo or its alert waited for a ground station, from when the photo was taken until the
    /// contact started.
    pub wait_ms: u64,
    /// Time spent on detection and transmission.
    pub work_ms: u64,
}

impl Times {
    /// Computes an alert's latency. The photo was taken at `taken_ms` and processed on the satellite for
    /// `on_board_ms`. The alert arrived at `arrived_ms`, through the ground station contact that started at
    /// `contact_start_ms`.
    pub fn new(taken_ms: u64, on_board_ms: u64, contact_start_ms: u64, arrived_ms: u64) -> Self {
        let ready_ms = taken_ms + on_board_ms;
        let work_ms = on_board_ms + arrived_ms.saturating_sub(contact_start_ms.max(ready_ms));
        Self { wait_ms: contact_start_ms.saturating_sub(taken_ms), work_ms }
    }
}

/// A satellite photo and the delivery state of its alerts, both for detection on the satellite and for
/// detection on the ground.
#[derive(Debug, Clone)]
pub struct Photo {
    /// Index in `MEMBERS` of the satellite that took the photo.
    pub satellite_index: usize,
    /// Index of the image crop that the photo shows.
    pub image_crop_index: usize,
    /// Time at which the photo was taken, in milliseconds since the demo started.
    pub taken_at_ms: u64,
    /// The result of on-board detection and its duration in milliseconds, once it has run.
    pub on_board_detection: Option<(Alert, u64)>,
    on_board_detection_delivery: PhotoDelivery,
    ground_detection_delivery: PhotoDelivery,
}

/// A record of all photos that the satellites have taken and of their delivery, keyed by photo number.
#[derive(Debug, Default)]
pub struct PhotoDeliveryLog {
    photos_by_number: BTreeMap<u32, Photo>,
}

/// Delivery statistics for one way of detecting ships: on the satellite, or on the ground.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DetectionRouteStats {
    /// Number of photos that took this route.
    pub images: u64,
    /// Number of alerts that reached the ground.
    pub alerts: u64,
    /// Number of messages still in transit.
    pub waiting: u64,
    /// Median wait for a ground station, in simulated time.
    pub wait_p50_ms: Option<u64>,
    /// 95th percentile of the wait for a ground station, in simulated time.
    pub wait_p95_ms: Option<u64>,
    /// Median time for detection and transmission, in real time.
    pub work_p50_ms: Option<u64>,
    /// 95th percentile of the time for detection and transmission, in real time.
    pub work_p95_ms: Option<u64>,
    /// Total size of the messages that reached the ground.
    pub bytes: u64,
}

impl PhotoDeliveryLog {
    /// Records that a satellite took a photo, and returns the photo's number.
    pub fn add_photo(&mut self, satellite: usize, scene: usize, taken_ms: u64) -> u32 {
        let number = self.photos_by_number.last_key_value().map_or(1, |(last, _)| last + 1);
        let (on_board, bent_pipe) = (PhotoDelivery::default(), PhotoDelivery::default());
        self.photos_by_number.insert(
            number,
            Photo {
                satellite_index: satellite,
                image_crop_index: scene,
                taken_at_ms: taken_ms,
                on_board_detection: None,
                on_board_detection_delivery: on_board,
                ground_detection_delivery: bent_pipe,
            },
        );
        number
    }

    /// Returns the photo with this number.
    pub fn photo(&self, number: u32) -> Option<&Photo> {
        self.photos_by_number.get(&number)
    }

    /// Returns the latest photo that has been processed on board, with its number.
    pub fn latest_processed_photo(&self) -> Option<(u32, &Photo)> {
        self.photos_by_number
            .iter()
            .rfind(|(_, photo)| photo.on_board_detection.is_some())
            .map(|(number, photo)| (*number, photo))
    }

    /// Records that a satellite processed a photo and published the result. The alert may already have
    /// reached the ground.
    pub fn on_detection(&mut self, number: u32, alert: Alert, took_ms: u64, bytes: u64) {
        let Some(photo) = self.photos_by_number.get_mut(&number) else { return };
        if alert.count > 0 {
            photo.on_board_detection_delivery.sent_bytes = Some(bytes);
        }
        photo.on_board_detection = Some((alert, took_ms));
    }

    /// Records that a satellite's node accepted a whole photo for sending to the ground.
    pub fn on_photo_sent(&mut self, number: u32, bytes: u64) {
        if let Some(photo) = self.photos_by_number.get_mut(&number) {
            photo.ground_detection_delivery.sent_bytes = Some(bytes);
        }
    }

    /// Records that an alert reached the ground. Duplicates count once. `contact_start` returns the start of
    /// a satellite's last pass.
    pub fn on_alert_arrived(
        &mut self,
        route: Way,
        number: u32,
        at: u64,
        contact_start: impl Fn(usize) -> u64,
    ) {
        let Some(photo) = self.photos_by_number.get_mut(&number) else { return };
        let on_board_ms = match (route, &photo.on_board_detection) {
            (Way::OnBoard, Some((_, took_ms))) => *took_ms,
            _ => 0,
        };
        let times = Times::new(photo.taken_at_ms, on_board_ms, contact_start(photo.satellite_index), at);
        photo.delivery_mut(route).arrival_latency.get_or_insert(times);
    }

    /// Computes the statistics of one route.
    pub fn route_stats(&self, route: Way) -> DetectionRouteStats {
        let tracks: Vec<PhotoDelivery> =
            self.photos_by_number.values().map(|photo| photo.delivery(route)).collect();
        let arrived: Vec<Times> = tracks.iter().filter_map(|track| track.arrival_latency).collect();
        let times = |field: fn(&Times) -> u64| {
            let mut all: Vec<u64> = arrived.iter().map(field).collect();
            all.sort_unstable();
            all
        };
        let (waits, works) = (times(|t| t.wait_ms * SIMULATION_SPEEDUP), times(|t| t.work_ms));
        let images = match route {
            Way::OnBoard => {
                self.photos_by_number.values().filter(|photo| photo.on_board_detection.is_some()).count()
            }
            Way::BentPipe => tracks.iter().filter(|track| track.sent_bytes.is_some()).count(),
        };
        DetectionRouteStats {
            images: images as u64,
            alerts: arrived.len() as u64,
            waiting: tracks.iter().filter(|track| track.is_in_transit()).count() as u64,
            wait_p50_ms: percentile(&waits, 50),
            wait_p95_ms: percentile(&waits, 95),
            work_p50_ms: percentile(&works, 50),
            work_p95_ms: percentile(&works, 95),
            bytes: tracks.iter().filter(|t| t.arrival_latency.is_some()).filter_map(|t| t.sent_bytes).sum(),
        }
    }
}

impl Photo {
    /// Returns whether the photo's alert on this route has reached the ground.
    pub fn has_alert_arrived(&self, route: Way) -> bool {
        self.delivery(route).arrival_latency.is_some()
    }

    fn delivery(&self, route: Way) -> PhotoDelivery {
        match route {
            Way::OnBoard => self.on_board_detection_delivery,
            Way::BentPipe => self.ground_detection_delivery,
        }
    }

    fn delivery_mut(&mut self, route: Way) -> &mut PhotoDelivery {
        match route {
            Way::OnBoard => &mut self.on_board_detection_delivery,
            Way::BentPipe => &mut self.ground_detection_delivery,
        }
    }
}

impl PhotoDelivery {
    fn is_in_transit(&self) -> bool {
        self.sent_bytes.is_some() && self.arrival_latency.is_none()
    }
}

/// Returns the nearest-rank percentile of sorted values, or `None` if there are none.
fn percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(count: u32) -> Alert {
        Alert { image: "1".to_owned(), width: 320, height: 240, count, boxes: vec![[1, 2, 3, 4]] }
    }

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let values: Vec<u64> = (1..=20).collect();
        assert_eq!([50, 95, 100].map(|p| percentile(&values, p)), [Some(10), Some(19), Some(20)]);
        assert_eq!((percentile(&[7], 95), percentile(&[], 50)), (Some(7), None));
    }

    #[test]
    fn waiting_for_a_station_is_separated_from_processing() {
        // Detection took 200 ms between contacts, the next contact started at 30 s, and sending took 400 ms.
        assert_eq!(Times::new(10_000, 200, 30_000, 30_400), Times { wait_ms: 20_000, work_ms: 600 });
        // During a contact, all time counts as processing.
        assert_eq!(Times::new(10_000, 200, 9_000, 10_500), Times { wait_ms: 0, work_ms: 500 });
        // The contact started during detection.
        assert_eq!(Times::new(10_000, 200, 10_100, 10_500), Times { wait_ms: 100, work_ms: 500 });
    }

    #[test]
    fn a_duplicate_alert_counts_once_and_an_undelivered_one_is_waiting() {
        let mut tally = PhotoDeliveryLog::default();
        let (first, second) = (tally.add_photo(8, 0, 10_000), tally.add_photo(8, 1, 20_000));
        tally.on_detection(first, alert(2), 200, 300);
        tally.on_detection(second, alert(0), 200, 300);
        tally.on_photo_sent(first, 90_000);
        assert_eq!(tally.route_stats(Way::OnBoard).waiting, 1, "no ship, no alert");
        tally.on_alert_arrived(Way::OnBoard, first, 30_400, |_| 30_000);
        tally.on_alert_arrived(Way::OnBoard, first, 90_000, |_| 80_000);
        let stats = tally.route_stats(Way::OnBoard);
        assert_eq!((stats.images, stats.alerts, stats.waiting, stats.bytes), (2, 1, 0, 300));
        assert_eq!((stats.wait_p50_ms, stats.work_p95_ms), (Some(1_200_000), Some(600)));
        let pipe = tally.route_stats(Way::BentPipe);
        assert_eq!((pipe.images, pipe.waiting, pipe.bytes, pipe.wait_p50_ms), (1, 1, 0, None));
    }
}
