//! What became of each photo, and how long it took. Waiting is counted in the time of the sky, work in that of
//! the machine: the two are never added.

use super::heavens::SPEED;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A box around a ship: column, row, width, height.
pub type Rectangle = [u32; 4];

/// What was found on a photo, as the component `sea-alert` says it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Alert {
    /// The photo.
    pub image: String,
    /// Its size.
    pub width: u32,
    /// Its size.
    pub height: u32,
    /// How many ships there are.
    pub count: u32,
    /// Where the first of them are.
    pub boxes: Vec<Rectangle>,
}

/// Where ships are found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// On the satellite, which sends what it found.
    OnBoard,
    /// On the ground: the satellite sends the photo.
    BentPipe,
}

/// One photo on one way. Times are milliseconds of real time since the demo began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Track {
    /// What the satellite's node acknowledged, and so may not lose: bytes.
    sent: Option<u64>,
    /// When the alert came, after which wait for a station, and after how much work.
    arrived: Option<Times>,
}

/// How long an alert took: both in real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// From the photo to the contact in which it went down.
    pub wait_ms: u64,
    /// Finding the ships and sending.
    pub work_ms: u64,
}

impl Times {
    /// Of a photo that was taken at a time, took so long on board, and of which an alert arrived in, or soon after,
    /// a contact that began then.
    pub fn of(taken: u64, on_board_ms: u64, contact_began: u64, arrived: u64) -> Self {
        let left = taken + on_board_ms;
        let work_ms = on_board_ms + arrived.saturating_sub(contact_began.max(left));
        Self { wait_ms: contact_began.saturating_sub(taken), work_ms }
    }
}

/// A photo.
#[derive(Debug, Clone)]
pub struct Photo {
    /// The satellite that took it, by its place in the cast.
    pub satellite: usize,
    /// Which part of the sea it shows.
    pub scene: usize,
    /// When it was taken.
    pub taken: u64,
    /// What the satellite found, once it looked, and how long that took.
    pub found: Option<(Alert, u64)>,
    on_board: Track,
    bent_pipe: Track,
}

/// All photos by their numbers.
#[derive(Debug, Default)]
pub struct Tally {
    photos: BTreeMap<u32, Photo>,
}

/// What one way comes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Figures {
    /// Photos on this way.
    pub images: u64,
    /// Alerts on the ground.
    pub alerts: u64,
    /// What is still on its way.
    pub waiting: u64,
    /// Waiting for a station, in the time of the sky.
    pub wait_p50_ms: Option<u64>,
    /// See `wait_p50_ms`.
    pub wait_p95_ms: Option<u64>,
    /// Finding ships and sending, in real time.
    pub work_p50_ms: Option<u64>,
    /// See `work_p50_ms`.
    pub work_p95_ms: Option<u64>,
    /// Bytes of messages that went down.
    pub bytes: u64,
}

impl Tally {
    /// A satellite takes a photo; gives its number.
    pub fn take(&mut self, satellite: usize, scene: usize, taken: u64) -> u32 {
        let number = self.photos.last_key_value().map_or(1, |(last, _)| last + 1);
        let (on_board, bent_pipe) = (Track::default(), Track::default());
        self.photos.insert(number, Photo { satellite, scene, taken, found: None, on_board, bent_pipe });
        number
    }

    /// A photo.
    pub fn photo(&self, number: u32) -> Option<&Photo> {
        self.photos.get(&number)
    }

    /// The last photo on which the satellite has looked for ships.
    pub fn latest(&self) -> Option<(u32, &Photo)> {
        self.photos.iter().rfind(|(_, photo)| photo.found.is_some()).map(|(number, photo)| (*number, photo))
    }

    /// The satellite looked at its photo, and published what it found. Its alert may be on the ground already.
    pub fn on_found(&mut self, number: u32, alert: Alert, took_ms: u64, bytes: u64) {
        let Some(photo) = self.photos.get_mut(&number) else { return };
        if alert.count > 0 {
            photo.on_board.sent = Some(bytes);
        }
        photo.found = Some((alert, took_ms));
    }

    /// The satellite took the photo itself over to send it.
    pub fn on_sent_whole(&mut self, number: u32, bytes: u64) {
        if let Some(photo) = self.photos.get_mut(&number) {
            photo.bent_pipe.sent = Some(bytes);
        }
    }

    /// An alert is on the ground. The same may come again, and counts once. `contact_began` says when the last pass
    /// of a satellite began.
    pub fn on_alert(&mut self, way: Way, number: u32, at: u64, contact_began: impl Fn(usize) -> u64) {
        let Some(photo) = self.photos.get_mut(&number) else { return };
        let on_board_ms = match (way, &photo.found) {
            (Way::OnBoard, Some((_, took_ms))) => *took_ms,
            _ => 0,
        };
        let times = Times::of(photo.taken, on_board_ms, contact_began(photo.satellite), at);
        photo.track_mut(way).arrived.get_or_insert(times);
    }

    /// What one way comes to.
    pub fn figures(&self, way: Way) -> Figures {
        let tracks: Vec<Track> = self.photos.values().map(|photo| photo.track(way)).collect();
        let arrived: Vec<Times> = tracks.iter().filter_map(|track| track.arrived).collect();
        let times = |of: fn(&Times) -> u64| {
            let mut all: Vec<u64> = arrived.iter().map(of).collect();
            all.sort_unstable();
            all
        };
        let (waits, works) = (times(|t| t.wait_ms * SPEED), times(|t| t.work_ms));
        let images = match way {
            Way::OnBoard => self.photos.values().filter(|photo| photo.found.is_some()).count(),
            Way::BentPipe => tracks.iter().filter(|track| track.sent.is_some()).count(),
        };
        Figures {
            images: images as u64,
            alerts: arrived.len() as u64,
            waiting: tracks.iter().filter(|track| track.is_waiting()).count() as u64,
            wait_p50_ms: percentile(&waits, 50),
            wait_p95_ms: percentile(&waits, 95),
            work_p50_ms: percentile(&works, 50),
            work_p95_ms: percentile(&works, 95),
            bytes: tracks.iter().filter(|t| t.arrived.is_some()).filter_map(|t| t.sent).sum(),
        }
    }
}

impl Photo {
    /// Whether an alert of this way is on the ground.
    pub fn has_arrived(&self, way: Way) -> bool {
        self.track(way).arrived.is_some()
    }

    fn track(&self, way: Way) -> Track {
        match way {
            Way::OnBoard => self.on_board,
            Way::BentPipe => self.bent_pipe,
        }
    }

    fn track_mut(&mut self, way: Way) -> &mut Track {
        match way {
            Way::OnBoard => &mut self.on_board,
            Way::BentPipe => &mut self.bent_pipe,
        }
    }
}

impl Track {
    fn is_waiting(&self) -> bool {
        self.sent.is_some() && self.arrived.is_none()
    }
}

/// The smallest value that this share, in percent, of all does not exceed (nearest rank).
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
    fn waiting_for_a_station_is_told_apart_from_work() {
        // It looked for 200 ms in the dark, waited until 30 s, and the alert needed another 400 ms.
        assert_eq!(Times::of(10_000, 200, 30_000, 30_400), Times { wait_ms: 20_000, work_ms: 600 });
        // In reach of a station all is work.
        assert_eq!(Times::of(10_000, 200, 9_000, 10_500), Times { wait_ms: 0, work_ms: 500 });
        // The contact began while it looked.
        assert_eq!(Times::of(10_000, 200, 10_100, 10_500), Times { wait_ms: 100, work_ms: 500 });
    }

    #[test]
    fn an_alert_that_comes_twice_counts_once_and_one_that_was_sent_waits() {
        let mut tally = Tally::default();
        let (first, second) = (tally.take(8, 0, 10_000), tally.take(8, 1, 20_000));
        tally.on_found(first, alert(2), 200, 300);
        tally.on_found(second, alert(0), 200, 300);
        tally.on_sent_whole(first, 90_000);
        assert_eq!(tally.figures(Way::OnBoard).waiting, 1, "no ship, no alert");
        tally.on_alert(Way::OnBoard, first, 30_400, |_| 30_000);
        tally.on_alert(Way::OnBoard, first, 90_000, |_| 80_000);
        let figures = tally.figures(Way::OnBoard);
        assert_eq!((figures.images, figures.alerts, figures.waiting, figures.bytes), (2, 1, 0, 300));
        assert_eq!((figures.wait_p50_ms, figures.work_p95_ms), (Some(1_200_000), Some(600)));
        let pipe = tally.figures(Way::BentPipe);
        assert_eq!((pipe.images, pipe.waiting, pipe.bytes, pipe.wait_p50_ms), (1, 1, 0, None));
    }
}
