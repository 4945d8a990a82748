//! Classifies a node on scheduled links as dark, overdue or lost. This is a pure function of when the node
//! was last seen and when it has been in reach since.
//!
//! Satellites are not probed. A satellite shows that it is alive by publishing a new node record at its first
//! contact after [`NEWS_AFTER`], and all nodes receive the record soon afterwards. Until then no update is
//! expected. From then on, all time in reach of a live station counts as silence: [`OVERDUE_AFTER`] of it
//! makes the node overdue, and [`LOST_AFTER`] makes it lost. Time out of reach never counts, so a planned
//! dark period of any length causes no replacement.
//!
//! Time is sampled at intervals of [`SAMPLE`], at the same wall-clock instants on all nodes. Two nodes with
//! the same records and the same live stations reach the same result.
//!
//! Stations are trusted: a few members that claim sites along the whole dark part of an orbit can make a live
//! satellite overdue, and then lost.

use orbweave_contact::{Allocation, REALLOCATION, allocation};
use orbweave_model::Wall;
use std::time::Duration;

/// Interval between checks of whether a node on scheduled links is in reach of a station. It equals the
/// interval at which the node's ground hosts are chosen again.
pub const SAMPLE: Duration = REALLOCATION;
/// Interval between liveness updates. A node on scheduled links republishes its node record at its first
/// contact after this time.
pub const NEWS_AFTER: Duration = Duration::from_secs(20 * 60);
/// Time allowed for the records received during a contact to propagate to all nodes. It equals ten rounds of
/// reconciliation.
pub const TRAVEL: Duration = Duration::from_secs(5 * 60);
/// Total time that a node on scheduled links may be in reach of a station without sending a liveness update
/// before it is considered overdue.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(3 * 60);
/// Total time that a node on scheduled links may be in reach of a station without sending a liveness update
/// before it is considered lost. This equals two to four passes in a low orbit.
pub const LOST_AFTER: Duration = Duration::from_secs(15 * 60);
/// Maximum number of reachability samples that one call to [`Silence::advance`] evaluates. A longer backlog
/// is skipped.
pub const SAMPLES_MAX: u64 = 24 * 240;

/// The health of a node on scheduled links, derived from how long it has been in reach without sending a
/// liveness update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The node is healthy: no liveness update is due, or the node has been silent only briefly.
    Well,
    /// The node has been in reach long enough that an update should have arrived.
    Overdue,
    /// The node has been silent while in reach for so long that it is considered lost.
    Lost,
}

/// A counter of how long a node on scheduled links has been silent. Only time in which the node was in reach
/// of a station and sent no liveness update counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// Time of the node's last liveness update.
    last_seen: Wall,
    /// The wall-clock time of the next reachability sample to evaluate.
    next_sample_at: Wall,
    /// Number of samples in which the node was in reach but silent.
    silent_sample_count: u64,
}

impl Silence {
    /// Creates a counter for a node last seen at `last_seen`. Time before `since` was not observed and does
    /// not count.
    pub fn new(last_seen: Wall, since: Wall) -> Self {
        let update_due = (last_seen + NEWS_AFTER).max(since);
        let Allocation { begins, ends } = allocation(update_due);
        Self {
            last_seen,
            next_sample_at: if begins == update_due { begins } else { ends },
            silent_sample_count: 0,
        }
    }

    /// Returns the time of the node's last liveness update.
    pub fn heard(&self) -> Wall {
        self.last_seen
    }

    /// Returns whether any reachability samples are due to be evaluated by [`Silence::advance`] at `now`.
    pub fn is_due(&self, now: Wall) -> bool {
        self.next_sample_at + TRAVEL <= now
    }

    /// Adds the time in which the node was reachable but silent. Samples `in_reach` at regular intervals up
    /// to `now` minus [`TRAVEL`], the time that a liveness update needs to propagate.
    pub fn advance(&mut self, now: Wall, mut in_reach: impl FnMut(Wall) -> bool) {
        let horizon = Wall(now.0.saturating_sub(TRAVEL.as_millis() as u64));
        let behind = horizon.0.saturating_sub(self.next_sample_at.0) / SAMPLE.as_millis() as u64;
        if behind > SAMPLES_MAX {
            self.next_sample_at = allocation(horizon).begins;
        }
        while self.next_sample_at <= horizon {
            self.silent_sample_count += u64::from(in_reach(self.next_sample_at));
            self.next_sample_at = self.next_sample_at + SAMPLE;
        }
    }

    /// Skips ahead to `now` without counting the elapsed time as silence.
    pub fn skip(&mut self, now: Wall) {
        self.next_sample_at = self.next_sample_at.max(allocation(now).ends);
    }

    /// Returns the total time for which the node was in reach of a station without sending a liveness update.
    pub fn lasted(&self) -> Duration {
        SAMPLE.saturating_mul(u32::try_from(self.silent_sample_count).unwrap_or(u32::MAX))
    }

    /// Returns whether the node is well, overdue or lost, based on the silent time counted so far.
    pub fn standing(&self) -> Standing {
        match self.lasted() {
            lasted if lasted >= LOST_AFTER => Standing::Lost,
            lasted if lasted >= OVERDUE_AFTER => Standing::Overdue,
            _ => Standing::Well,
        }
    }
}

/// Returns whether a node on scheduled links is well, overdue or lost, assuming that it was last seen at
/// `last_seen` and has been observed continuously since.
pub fn judge(last_seen: Wall, now: Wall, in_reach: impl FnMut(Wall) -> bool) -> Standing {
    let mut silence = Silence::new(last_seen, last_seen);
    silence.advance(now, in_reach);
    silence.standing()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const START: Wall = Wall(1_800_000_000_000);

    /// Generates windows in which the node is in reach, as (offset from the start, length) in seconds.
    fn windows() -> impl Strategy<Value = Vec<(u64, u64)>> {
        prop::collection::vec((0..40_000_u64, 1..900_u64), 0..20)
    }

    fn within(windows: &[(u64, u64)], at: Wall) -> bool {
        let at_s = at.0.saturating_sub(START.0) / 1_000;
        windows.iter().any(|(begin, length)| (*begin..begin + length).contains(&at_s))
    }

    proptest! {
        #[test]
        fn a_node_that_was_never_in_reach_is_not_overdue(now_s in 0..10_000_000_u64) {
            let now = START + Duration::from_secs(now_s);
            prop_assert_eq!(judge(START, now, |_| false), Standing::Well);
        }

        #[test]
        fn no_node_is_overdue_before_an_update_is_due(windows in windows(), now_s in 0..1_660_u64) {
            let now = START + Duration::from_secs(now_s);
            prop_assert_eq!(judge(START, now, |at| within(&windows, at)), Standing::Well);
        }

        #[test]
        fn only_the_time_in_reach_matters(windows in windows(), now_s in 0..60_000_u64) {
            let now = START + Duration::from_secs(now_s);
            let owed = START.0 + NEWS_AFTER.as_millis() as u64;
            let upto = now.0.saturating_sub(TRAVEL.as_millis() as u64);
            // The sample instants shared by all nodes: 3 s before each multiple of 15 s.
            let looks = ((owed + 3_000).next_multiple_of(15_000) - 3_000..=upto).step_by(15_000);
            let reached = looks.filter(|at| within(&windows, Wall(*at))).count();
            let expected = match reached {
                0..12 => Standing::Well,
                12..60 => Standing::Overdue,
                _ => Standing::Lost,
            };
            prop_assert_eq!(judge(START, now, |at| within(&windows, at)), expected);
        }

        #[test]
        fn status_degrades_with_time_and_recovers_on_an_update(windows in windows(), a in 0..50_000_u64, b in 0..50_000_u64) {
            let at = |s| START + Duration::from_secs(s);
            let reach = |at| within(&windows, at);
            prop_assert!(judge(START, at(a.min(b)), reach) <= judge(START, at(a.max(b)), reach));
            prop_assert!(judge(at(a.min(b)), at(b.max(a)), reach) <= judge(START, at(b.max(a)), reach));
        }

        #[test]
        fn many_small_updates_match_one_large_update(windows in windows(), looks in prop::collection::vec(1..900_u64, 1..60)) {
            let reach = |at| within(&windows, at);
            let mut silence = Silence::new(START, START);
            let mut now = START;
            for seconds in looks {
                now = now + Duration::from_secs(seconds);
                silence.advance(now, reach);
            }
            prop_assert_eq!(silence.standing(), judge(START, now, reach));
        }
    }

    #[test]
    fn unobserved_time_does_not_count() {
        let now = START + Duration::from_secs(3 * 3_600);
        assert_eq!(judge(START, now, |_| true), Standing::Lost);
        let mut silence = Silence::new(START, now);
        silence.advance(now + OVERDUE_AFTER, |_| true);
        assert_eq!(silence.standing(), Standing::Well);
        silence.skip(now + LOST_AFTER);
        silence.advance(now + LOST_AFTER + TRAVEL, |_| true);
        assert_eq!(silence.standing(), Standing::Well);
    }

    #[test]
    fn evaluation_is_bounded_for_any_clock_value() {
        let mut samples = 0;
        let mut silence = Silence::new(Wall(0), Wall(0));
        silence.advance(Wall(u64::MAX), |_| {
            samples += 1;
            samples > 2 * SAMPLES_MAX
        });
        assert!(samples <= SAMPLES_MAX + 1, "{samples}");
    }
}
