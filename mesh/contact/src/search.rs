//! Precomputes contact windows for many pairs of satellites and stations.
//!
//! The search samples visibility at a coarse step to find windows, then bisects to find their edges. The step
//! is the length of the shortest pass that must not be missed, so every such pass contains a sample. A
//! crosslink can have a gap that is shorter than the step, so it is also sampled where its line is closest to
//! the Earth. Ground passes have no such gaps, because elevation rises and falls only once per pass.

use crate::light::clearance;
use crate::tracker::{GapFinder, Window, WindowTracker};
use crate::{GroundStation, Moment, Satellite, Vec3, line_of_sight};
use orbweave_model::Wall;
use std::time::Duration;
use thiserror::Error;

/// Maximum interval between the visibility samples of a search. A longer interval would make delay ranges
/// less precise.
pub const STEP_MAX: Duration = Duration::from_secs(60);
/// Maximum number of sampling steps in a contact window search.
pub const STEPS_MAX: usize = 1_000_000;
/// Maximum number of windows that a search returns.
pub const WINDOWS_MAX: usize = 4_000_000;

/// A search for contact windows over a time span that is sampled at regular steps.
#[derive(Debug, Clone)]
pub struct Search {
    sample_moments: Vec<Moment>,
}

/// A period in which a satellite is visible from a ground station.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pass {
    /// Index of the satellite in the slice given to [`Search::passes`].
    pub satellite: usize,
    /// Index of the ground station in the slice given to [`Search::passes`].
    pub station: usize,
    /// Time span and delay range of the pass.
    pub window: Window,
}

/// A period in which two satellites have line of sight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Crosslink {
    /// Index of the first satellite in the slice given to [`Search::crosslinks`].
    pub first: usize,
    /// Index of the second satellite in the slice given to [`Search::crosslinks`].
    pub second: usize,
    /// Time span and delay range of the crosslink.
    pub window: Window,
}

impl Search {
    /// Creates a search that starts at `begins`, covers `length`, and finds every pass of at least
    /// `shortest_pass`.
    pub fn new(begins: Wall, length: Duration, shortest_pass: Duration) -> Result<Self, SearchError> {
        if shortest_pass < Duration::from_secs(1) {
            return Err(SearchError::Step { shortest_pass });
        }
        let step = shortest_pass.min(STEP_MAX).as_millis() as usize;
        let ends = begins + length;
        let steps = (ends.0 - begins.0) / step as u64;
        if begins == ends || steps > STEPS_MAX as u64 {
            return Err(SearchError::Length { length, shortest_pass });
        }
        let walls = (begins.0..ends.0).step_by(step).chain([ends.0]);
        Ok(Self { sample_moments: walls.map(|wall| Moment::at(Wall(wall))).collect() })
    }

    /// Returns all passes of the satellites over the stations, sorted by satellite, station and time. A
    /// satellite counts as not visible whenever its position cannot be computed.
    pub fn passes(
        &self,
        satellites: &[Satellite],
        stations: &[GroundStation],
    ) -> Result<Vec<Pass>, SearchError> {
        let mut found = Vec::new();
        let mut trackers = vec![WindowTracker::default(); stations.len()];
        for (i, satellite) in satellites.iter().enumerate() {
            let first = found.len();
            let mut record_pass = |station, window: Option<Window>| {
                found.extend(window.map(|window| Pass { satellite: i, station, window }));
            };
            let mut previous = None;
            for moment in &self.sample_moments {
                let at = moment.wall().0;
                let position = satellite.whereabouts(moment);
                for (j, (station, tracker)) in stations.iter().zip(&mut trackers).enumerate() {
                    let range = position.and_then(|p| station.range_if_seen(p));
                    if range.is_none() && !tracker.is_open() {
                        continue;
                    }
                    let range_at = |wall| station.range_if_seen(satellite.whereabouts(&Moment::at(wall))?);
                    record_pass(j, tracker.process_sample(previous, at, range, range_at));
                }
                previous = Some(at);
            }
            for (j, tracker) in trackers.iter_mut().enumerate() {
                record_pass(j, tracker.close());
            }
            if found.len() > WINDOWS_MAX {
                return Err(SearchError::TooMany);
            }
            if let Some(satellite_passes) = found.get_mut(first..) {
                satellite_passes.sort_unstable();
            }
        }
        Ok(found)
    }

    /// Returns the windows in which each pair of satellites has line of sight, sorted by pair and time.
    pub fn crosslinks(
        &self,
        satellites: &[Satellite],
        pairs: &[(usize, usize)],
    ) -> Result<Vec<Crosslink>, SearchError> {
        let satellite_at = |index: usize| satellites.get(index).ok_or(SearchError::NoSuchSatellite { index });
        let endpoints: Vec<_> = pairs
            .iter()
            .map(|&(a, b)| Ok((satellite_at(a)?, satellite_at(b)?)))
            .collect::<Result<_, SearchError>>()?;
        let mut found = Vec::new();
        let mut trackers = vec![WindowTracker::default(); pairs.len()];
        let mut gap_finders = vec![GapFinder::default(); pairs.len()];
        let mut positions: Vec<Option<Vec3>> = Vec::with_capacity(satellites.len());
        let mut previous = None;
        for moment in &self.sample_moments {
            let at = moment.wall().0;
            positions.clear();
            positions.extend(satellites.iter().map(|s| s.whereabouts(moment)));
            let position = |index: usize| positions.get(index).copied().flatten();
            let states = trackers.iter_mut().zip(&mut gap_finders);
            for ((&(first, second), (a, b)), (tracker, gaps)) in pairs.iter().zip(&endpoints).zip(states) {
                let range = range_if_line_of_sight(position(first), position(second));
                let range_at = |wall| {
                    let moment = Moment::at(wall);
                    range_if_line_of_sight(a.whereabouts(&moment), b.whereabouts(&moment))
                };
                let clearance_at = |wall| {
                    let moment = Moment::at(wall);
                    Some(clearance(a.whereabouts(&moment)?, b.whereabouts(&moment)?))
                };
                let current = position(first).zip(position(second)).map(|(a, b)| clearance(a, b));
                let gap = gaps.process_sample(at, current, clearance_at);
                let at_gap = gap.and_then(|gap| tracker.process_sample(previous, gap, None, range_at));
                let at_step = tracker.process_sample(gap.or(previous), at, range, range_at);
                found.extend(at_gap.or(at_step).map(|window| Crosslink { first, second, window }));
            }
            if found.len() > WINDOWS_MAX {
                return Err(SearchError::TooMany);
            }
            previous = Some(at);
        }
        let pair_trackers = pairs.iter().zip(&mut trackers);
        found.extend(pair_trackers.filter_map(|(&(first, second), tracker)| {
            Some(Crosslink { first, second, window: tracker.close()? })
        }));
        found.sort_unstable();
        Ok(found)
    }
}

fn range_if_line_of_sight(a: Option<Vec3>, b: Option<Vec3>) -> Option<f64> {
    let (a, b) = (a?, b?);
    line_of_sight(a, b).then(|| (b - a).norm())
}

/// An error from creating or running a [`Search`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SearchError {
    /// `shortest_pass` is less than one second.
    #[error("the minimum pass length of {shortest_pass:?} is too short; give at least one second")]
    Step {
        /// The requested minimum pass length.
        shortest_pass: Duration,
    },
    /// The time span is empty or needs more than [`STEPS_MAX`] steps.
    #[error(
        "cannot search a period of {length:?} in steps of {shortest_pass:?}: give a period that is longer \
         than zero and needs at most 1,000,000 steps"
    )]
    Length {
        /// The requested time span.
        length: Duration,
        /// The requested minimum pass length.
        shortest_pass: Duration,
    },
    /// A pair contains a satellite index that is out of range.
    #[error("a satellite pair refers to index {index}, which is not in the list of satellites")]
    NoSuchSatellite {
        /// The satellite index that is out of range.
        index: usize,
    },
    /// The search found more than [`WINDOWS_MAX`] windows.
    #[error("the search found more than 4,000,000 windows; search a shorter period or fewer pairs")]
    TooMany,
}
