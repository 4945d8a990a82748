//! The wall clock used to validate certificates and records: the system clock, corrected by the times that
//! authenticated peers report.
//!
//! There are three sources, and two that agree outvote the third: the system clock, the latest time that this
//! node persisted, and the peers. A single peer has no effect unless the system clock is certainly wrong. So
//! a node that boots in 1970, or an hour ahead, still works, and a time persisted under a wrong clock does
//! not bind it forever.
//!
//! A node reports its system time to peers, not its corrected time. Otherwise nodes would keep confirming one
//! another's corrections after all their clocks were fixed.

use orbweave_model::{Branch, Mono, NodeId, Now, Wall, limit};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum number of peers whose reported times are needed to override the system clock.
const PEERS_TO_OVERRIDE_CLOCK_MIN: usize = 2;
/// Maximum number of peers whose latest clock reading is kept.
const PEER_READINGS_MAX: usize = 16;
/// Tolerated error of one clock, in milliseconds. Two clocks agree if they differ by at most twice this
/// value.
const CLOCK_TOLERANCE_MS: i64 = 5_000;
/// Deviation from the monotonic clock, in milliseconds, above which the wall clock is considered to have been
/// stepped.
const CLOCK_STEP_THRESHOLD_MS: i64 = 2_000;
/// Maximum amount by which a persisted timestamp may plausibly be ahead of the current time. A persisted
/// timestamp can be ahead because it may come from a peer whose clock is slightly fast.
pub(crate) const PERSISTED_TIME_AHEAD_MAX: Duration =
    Duration::from_secs(2 * limit::CLOCK_AHEAD_MAX.as_secs());
/// Maximum age of a peer's clock reading that can still mark the local time as disputed. The age allows for
/// two connection attempts plus a margin.
const DISAGREEING_PEER_READING_TTL: Duration = Duration::from_secs(150);
/// Time for further peers to connect and confirm a persisted time that the first peers have outvoted.
const OUTVOTED_FLOOR_TTL: Duration = Duration::from_secs(60);
/// Maximum offset of a peer's clock from the local one, in milliseconds.
const PEER_OFFSET_MS_MAX: i64 = 200 * 366 * 24 * 3_600_000;

/// The result of comparing the system clock with the clocks of peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Verdict {
    /// The clocks agree, or no peer has reported its time.
    #[default]
    Fine,
    /// The system clock is ahead of the majority by this many milliseconds, or behind it if negative.
    Off(i64),
    /// Only one peer reported its time, and it disagrees with the system clock, so the correct time is
    /// unknown. Holds the peer, and how far its clock is behind in milliseconds (negative if ahead).
    Disputed(NodeId, i64),
}

/// The latest measured offset of a peer's clock from the system clock.
#[derive(Debug, Clone, Copy)]
struct PeerClockReading {
    peer_ahead_ms: i64,
    /// The sequence number of this reading, used to evict the oldest one.
    sequence: u64,
    measured_at: Mono,
}

impl PeerClockReading {
    fn is_recent(&self, now: Mono) -> bool {
        self.measured_at + DISAGREEING_PEER_READING_TTL > now
    }
}

/// The node's corrected wall clock.
#[derive(Debug, Default)]
pub struct Clock {
    persisted_time_floor: Wall,
    /// The floor when the node started, before the current peers could influence it.
    floor_at_start: Wall,
    /// Since when the peers have outvoted `floor_at_start`.
    floor_outvoted_since: Option<Mono>,
    /// When this node became a member. A clock that shows an earlier time is wrong.
    joined_at: Wall,
    readings_by_peer: BTreeMap<NodeId, PeerClockReading>,
    reading_count: u64,
    correction_offset_ms: i64,
    /// Whether the system time is earlier than a time that this node has already persisted.
    is_system_time_before_floor: bool,
    /// The result of the clock comparison when `poll_verdict_change` was last called.
    last_verdict: Verdict,
}

impl Clock {
    /// Creates a clock that never returns a time before `floor`, unless other clocks agree on an earlier
    /// time.
    pub fn new(floor: Wall) -> Self {
        Self { persisted_time_floor: floor, floor_at_start: floor, ..Self::default() }
    }

    /// Sets the time at which this node became a member.
    pub fn set_joined_at(&mut self, joined_at: Wall) {
        self.joined_at = joined_at;
    }

    /// Checks the system time `wall` against the floor, the latest time that this node persisted. If the
    /// system time is well before the floor, one of the two is wrong, so the clock continues from the floor
    /// until a peer corrects it.
    pub fn resume_from_floor_if_behind(&mut self, wall: Wall) {
        if self.persisted_time_floor > self.corrected_time_ignoring_floor(wall) + PERSISTED_TIME_AHEAD_MAX {
            self.correction_offset_ms = difference_ms(self.persisted_time_floor, wall);
            self.is_system_time_before_floor = true;
        }
    }

    /// Returns the corrected time for the system time `wall`.
    pub fn corrected_time(&self, wall: Wall) -> Wall {
        self.corrected_time_ignoring_floor(wall).max(self.persisted_time_floor)
    }

    /// Returns the time to report to peers: the system time, unless it is certainly wrong. Peers count the report
    /// as another clock, so it never repeats a time that this node's disk contradicts.
    pub fn time_for_peers(&self, wall: Wall) -> Wall {
        if wall < self.joined_at { self.corrected_time(wall).max(self.floor_at_start) } else { wall }
    }

    /// Returns the corrected time, even if it is earlier than the latest time that this node persisted.
    fn corrected_time_ignoring_floor(&self, wall: Wall) -> Wall {
        Wall(wall.0.saturating_add_signed(self.correction_offset_ms))
    }

    /// Raises the clock's lower bound to `seen`, a time that was persisted, so that the clock never returns
    /// an earlier time.
    pub fn raise_time_floor(&mut self, seen: Wall) {
        self.persisted_time_floor = self.persisted_time_floor.max(seen);
    }

    /// Handles the passing of time from `before` to `now`. If the wall clock was stepped in between, adjusts
    /// the peers' readings by the same amount.
    pub fn on_time_advanced(&mut self, before: Now, now: Now) {
        let passed = i128::from(now.mono.0.saturating_sub(before.mono.0) / 1_000_000);
        let step = i128::from(now.wall.0) - i128::from(before.wall.0) - passed;
        let step = i64::try_from(step).unwrap_or(0);
        if step.abs() > CLOCK_STEP_THRESHOLD_MS {
            // The time before the step is a source too: together with one agreeing peer, it outvotes the
            // stepped clock.
            let is_confirmed = self
                .readings_by_peer
                .values()
                .any(|reading| self.agrees_with_corrected_time(reading.peer_ahead_ms));
            self.is_system_time_before_floor |= now.wall < self.joined_at;
            for reading in self.readings_by_peer.values_mut() {
                reading.peer_ahead_ms = reading.peer_ahead_ms.saturating_sub(step);
            }
            if self.is_system_time_before_floor
                || is_confirmed
                || self.readings_by_peer.len() >= PEERS_TO_OVERRIDE_CLOCK_MIN
            {
                self.correction_offset_ms = self.correction_offset_ms.saturating_sub(step);
            }
            // If the system clock was behind the floor, trust its new time, provided that time does not go
            // backwards and the peers do not outvote it. A node that is cut off has no better source.
            if self.is_system_time_before_floor && self.correction_offset_ms <= CLOCK_TOLERANCE_MS {
                (self.correction_offset_ms, self.is_system_time_before_floor) = (0, false);
                if self.readings_by_peer.values().any(|reading| reading.is_recent(now.mono)) {
                    self.update_offset(now.wall);
                }
            }
            // A clock stepped to before the floor would otherwise stand still until real time caught up.
            self.resume_from_floor_if_behind(now.wall);
        }
    }

    /// Removes the reading of a peer that has ceased to be a member.
    pub fn remove_peer(&mut self, peer: NodeId) {
        self.readings_by_peer.remove(&peer);
    }

    /// Records the time that an authenticated peer reported, and updates the correction.
    pub fn on_peer_time(&mut self, peer: NodeId, now: Now, theirs: Wall) {
        if self.readings_by_peer.len() >= PEER_READINGS_MAX
            && !self.readings_by_peer.contains_key(&peer)
            && let Some(oldest) =
                self.readings_by_peer.iter().min_by_key(|(_, r)| r.sequence).map(|(id, _)| *id)
        {
            self.readings_by_peer.remove(&oldest);
        }
        self.reading_count += 1;
        let ahead_ms = difference_ms(theirs, now.wall).clamp(-PEER_OFFSET_MS_MAX, PEER_OFFSET_MS_MAX);
        self.readings_by_peer.insert(
            peer,
            PeerClockReading { peer_ahead_ms: ahead_ms, sequence: self.reading_count, measured_at: now.mono },
        );
        self.update_offset(now.wall);
        self.expire_outvoted_floor(now);
    }

    fn expire_outvoted_floor(&mut self, now: Now) {
        if self.floor_at_start <= self.corrected_time(now.wall) {
            self.floor_outvoted_since = None;
        } else if now.mono >= *self.floor_outvoted_since.get_or_insert(now.mono) + OUTVOTED_FLOOR_TTL {
            self.floor_at_start = Wall(0);
        }
    }

    /// Computes the clock correction from the largest set of clocks that agree, as NTP does. Wrong clocks are
    /// unlikely to agree with one another.
    ///
    /// If the system clock is certainly wrong, one peer suffices. A lying peer can then cause this node's
    /// records to have future timestamps; other nodes defer such records.
    fn update_offset(&mut self, wall: Wall) {
        let peers: Vec<i64> = self.readings_by_peer.values().map(|reading| reading.peer_ahead_ms).collect();
        // The system clock takes part too, unless it is certainly wrong.
        let mut views: Vec<i64> =
            peers.iter().copied().chain((wall >= self.joined_at).then_some(0)).collect();
        views.sort_unstable();
        // Use the lower median: a jump too far forward cannot be undone.
        let median = views[(views.len() - 1) / 2];
        let support = |view: i64| views.iter().filter(|other| offsets_agree(**other, view)).count();
        // In place of a system clock that is certainly wrong, the persisted time votes for every time that is
        // not before it, and wins a tie. Such a node reports its corrected time, so its error would spread.
        let order = |view: &i64| {
            let time = Wall(wall.0.saturating_add_signed(*view));
            let has_own_vote =
                wall < self.joined_at && self.floor_at_start <= time + PERSISTED_TIME_AHEAD_MAX;
            (support(*view) + usize::from(has_own_vote), has_own_vote, Reverse(view.abs_diff(median)))
        };
        let Some(best) = peers.into_iter().max_by_key(order) else { return };
        if wall >= self.joined_at && support(0) >= support(best).max(2) {
            (self.correction_offset_ms, self.is_system_time_before_floor) = (0, false);
        } else if self.is_system_time_before_floor || support(best) >= 2 {
            self.correction_offset_ms = best;
        }
        self.lower_time_floor(wall);
    }

    /// Lowers the clock's lower bound if two clocks agree on an earlier time, because the bound must then
    /// have been persisted while the clock was wrong.
    fn lower_time_floor(&mut self, wall: Wall) {
        let time = self.corrected_time_ignoring_floor(wall);
        let peers = self
            .readings_by_peer
            .values()
            .filter(|reading| self.agrees_with_corrected_time(reading.peer_ahead_ms))
            .count();
        if self.persisted_time_floor > time + PERSISTED_TIME_AHEAD_MAX
            && peers + usize::from(self.agrees_with_corrected_time(0)) >= 2
        {
            Branch::ClockFloorLowered.mark();
            self.persisted_time_floor = time;
        }
    }

    /// Returns whether a clock that is `peer_ahead_ms` ahead of the system clock agrees with the corrected time.
    fn agrees_with_corrected_time(&self, ahead_ms: i64) -> bool {
        offsets_agree(ahead_ms, self.correction_offset_ms)
    }

    /// Returns whether at least one peer has reported its time, and the time is not disputed.
    pub fn is_confirmed_by_peer(&self, now: Mono) -> bool {
        !self.readings_by_peer.is_empty() && !self.is_disputed(now)
    }

    /// Returns whether the system clock and the only reporting peer disagree, so that the right time is
    /// unknown.
    pub fn is_disputed(&self, now: Mono) -> bool {
        matches!(self.compare_with_peers(now), Verdict::Disputed(..))
    }

    /// Compares the system clock with the peers' clocks, and returns the result if it is a different variant
    /// than at the previous call.
    pub fn poll_verdict_change(&mut self, now: Mono) -> Option<Verdict> {
        let verdict = self.compare_with_peers(now);
        let before = std::mem::replace(&mut self.last_verdict, verdict);
        (std::mem::discriminant(&verdict) != std::mem::discriminant(&before)).then_some(verdict)
    }

    /// Compares the system clock with the peers' readings.
    pub fn compare_with_peers(&self, now: Mono) -> Verdict {
        let tolerated = limit::CLOCK_AHEAD_MAX.as_millis() as i64;
        let mut readings = self.readings_by_peer.iter();
        if let (Some((peer, reading)), None) = (readings.next(), readings.next())
            && !self.is_system_time_before_floor
            && (self.correction_offset_ms == 0 || !self.agrees_with_corrected_time(reading.peer_ahead_ms))
        {
            let is_far = reading.peer_ahead_ms.abs() > tolerated && reading.is_recent(now);
            return if is_far { Verdict::Disputed(*peer, -reading.peer_ahead_ms) } else { Verdict::Fine };
        }
        if self.readings_by_peer.is_empty() || self.correction_offset_ms.abs() <= tolerated {
            Verdict::Fine
        } else {
            Verdict::Off(-self.correction_offset_ms)
        }
    }
}

/// Returns whether two clocks agree, given their offsets from a third.
fn offsets_agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.saturating_sub(other_ms).abs() <= 2 * CLOCK_TOLERANCE_MS
}

fn difference_ms(time: Wall, from: Wall) -> i64 {
    let difference = i128::from(time.0) - i128::from(from.0);
    i64::try_from(difference).unwrap_or(if difference < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL: Wall = Wall(1_800_000_000_000);

    fn at(ms: u64, wall: u64) -> Now {
        Now { mono: Mono(ms * 1_000_000), wall: Wall(wall) }
    }

    /// Returns the correction, in seconds, after peers report times that are `ahead_s` ahead of [`WALL`].
    fn correction_s(ahead_s: &[i64]) -> i64 {
        let mut clock = Clock::new(Wall(0));
        clock.resume_from_floor_if_behind(WALL);
        for (n, ahead) in (1..).zip(ahead_s) {
            clock.on_peer_time(
                NodeId([n; 32]),
                at(0, WALL.0),
                Wall(WALL.0.saturating_add_signed(ahead * 1_000)),
            );
        }
        (clock.corrected_time(WALL).0 as i64 - WALL.0 as i64) / 1_000
    }

    #[test]
    fn one_wrong_peer_does_not_move_the_clock() {
        assert_eq!(correction_s(&[3_600]), 0, "one peer is not a majority");
        assert_eq!(correction_s(&[3_600, 0]), 0);
        assert_eq!(correction_s(&[0, -3_600]), 0);
        assert_eq!(correction_s(&[0, 1, 3_600]), 0);
        assert_eq!(correction_s(&[0, 0, 3_600, 3_600]), 0, "two of five clocks are not a majority");
    }

    #[test]
    fn clock_that_boots_in_1970_follows_one_peer_or_the_earlier_of_two() {
        let lost = |ahead_s: &[u64]| {
            let mut clock = Clock::new(Wall(1_000_000_000));
            clock.set_joined_at(Wall(900_000_000));
            clock.resume_from_floor_if_behind(Wall(0));
            assert_eq!(
                clock.time_for_peers(Wall(0)),
                Wall(1_000_000_000),
                "the system time would be useless to peers"
            );
            for (n, ahead) in (1..).zip(ahead_s) {
                clock.on_peer_time(NodeId([n; 32]), at(0, 0), Wall(ahead * 1_000));
            }
            clock.corrected_time(Wall(0)).0 / 1_000
        };
        assert_eq!(lost(&[2_000_000]), 2_000_000);
        assert_eq!(lost(&[2_000_000, 9_000_000]), 2_000_000);
        assert_eq!(lost(&[9_000_000, 2_000_000, 2_000_001]), 2_000_001);
        assert_eq!(lost(&[2_000_000, 950_000]), 2_000_000, "the node has persisted a later time");
        assert_eq!(lost(&[2_000_000, 950_000, 950_000]), 2_000_000, "two against two");
        assert_eq!(lost(&[950_000, 950_000, 2_000_000]), 2_000_000, "in any order");
        assert_eq!(lost(&[2_000_000, 950_000, 950_000, 950_000]), 950_000);
    }

    #[test]
    fn clock_stepped_to_before_the_floor_continues_from_the_floor() {
        let mut clock = Clock::new(Wall(0));
        clock.resume_from_floor_if_behind(WALL);
        clock.raise_time_floor(WALL);
        clock.on_time_advanced(at(0, WALL.0), at(1_000, 5_000));
        assert_eq!(clock.corrected_time(Wall(5_000)), WALL);
        assert_eq!(
            clock.corrected_time(Wall(65_000)),
            WALL + Duration::from_secs(60),
            "it does not stand still"
        );
        // The system clock is behind the floor, so one peer suffices.
        clock.on_peer_time(NodeId([1; 32]), at(60_000, 65_000), WALL + Duration::from_secs(600));
        assert_eq!(clock.corrected_time(Wall(65_000)), WALL + Duration::from_secs(600));
    }

    #[test]
    fn peers_outvote_the_step_of_a_clock_that_was_behind_the_floor() {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let time_after_step = |peers: u8, after_ms: u64, to: u64| {
            let (mut clock, before) = (Clock::new(WALL), at(0, WALL.0 - 3_600_000));
            clock.resume_from_floor_if_behind(before.wall);
            (0..peers).for_each(|n| clock.on_peer_time(NodeId([n; 32]), before, WALL));
            clock.on_time_advanced(before, at(after_ms, to));
            clock.corrected_time(Wall(to)).0
        };
        assert_eq!(time_after_step(2, 0, WALL.0 + YEAR_MS), WALL.0);
        assert_eq!(time_after_step(2, 0, WALL.0 + 3_000), WALL.0 + 3_000, "the peers agree");
        assert_eq!(time_after_step(0, 0, WALL.0 + YEAR_MS), WALL.0 + YEAR_MS, "there is no other source");
        assert_eq!(time_after_step(2, 200_000, WALL.0 + YEAR_MS), WALL.0 + YEAR_MS, "the peers are gone");
    }

    #[test]
    fn a_clock_without_peers_can_step_to_before_the_node_joined() {
        let mut clock = Clock::new(Wall(0));
        clock.set_joined_at(WALL);
        clock.on_time_advanced(at(0, WALL.0 - 30_000), at(0, WALL.0 - 27_000));
        assert_eq!(clock.corrected_time(Wall(WALL.0 - 27_000)).0, WALL.0 - 27_000);
    }

    #[test]
    fn small_backward_step_is_accepted() {
        let mut clock = Clock::new(Wall(0));
        clock.raise_time_floor(WALL);
        clock.on_time_advanced(at(0, WALL.0 + 10_000), at(1_000, WALL.0 - 30_000));
        assert_eq!(clock.corrected_time(Wall(WALL.0 + 1)), Wall(WALL.0 + 1));
    }

    #[test]
    fn oldest_reading_is_evicted_and_removed_peers_do_not_count() {
        let mut clock = Clock::new(Wall(0));
        let report = |clock: &mut Clock, n: u8, ahead_s: u64| {
            clock.on_peer_time(NodeId([n; 32]), at(0, WALL.0), Wall(WALL.0 + ahead_s * 1_000));
        };
        (1..=16).for_each(|n| report(&mut clock, n, 0));
        report(&mut clock, 1, 100);
        (17..=23).for_each(|n| report(&mut clock, n, 100));
        // Nine clocks are at 0 and eight at 100: the first peer reported again, so it was not evicted.
        assert_eq!((clock.readings_by_peer.len(), clock.corrected_time(WALL)), (16, WALL));
        report(&mut clock, 24, 100);
        assert_eq!(clock.corrected_time(WALL).0, WALL.0 + 100_000);
        clock.remove_peer(NodeId([24; 32]));
        clock.remove_peer(NodeId([23; 32]));
        report(&mut clock, 22, 100);
        assert_eq!(clock.corrected_time(WALL), WALL);
    }

    #[test]
    fn a_clock_that_two_others_contradict_is_corrected() {
        assert_eq!(correction_s(&[3_600, 3_601]), 3_600);
        assert_eq!(correction_s(&[-3_600, -100]), 0, "the two peers also disagree with each other");
        assert_eq!(correction_s(&[-3_600, -105, -100]), -105);
        assert_eq!(correction_s(&[3_600, 3_600, 3_601]), 3_600);
        assert_eq!(correction_s(&[2, 3]), 0, "within the tolerance");
    }

    /// Nodes that exchange their times. Each has a clock and the offset of its system time, in seconds.
    struct Site(Vec<(Clock, i64)>);

    impl Site {
        fn new(ahead_s: &[i64], written_s: i64) -> Self {
            let site = ahead_s.iter().map(|ahead| {
                let mut clock = Clock::new(Wall(WALL.0.saturating_add_signed(written_s * 1_000)));
                clock.set_joined_at(Wall(WALL.0 - 365 * 24 * 3_600_000));
                clock.resume_from_floor_if_behind(Self::system_time(*ahead));
                (clock, *ahead)
            });
            Self(site.collect())
        }

        fn system_time(ahead_s: i64) -> Wall {
            Wall(WALL.0.saturating_add_signed(ahead_s * 1_000))
        }

        fn exchange_times(&mut self) {
            for from in 0..self.0.len() {
                let (clock, ahead) = &self.0[from];
                let reported = clock.time_for_peers(Self::system_time(*ahead));
                for (_, (clock, ahead)) in self.0.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                    let now = Now { mono: Mono(0), wall: Self::system_time(*ahead) };
                    clock.on_peer_time(NodeId([from as u8; 32]), now, reported);
                }
            }
        }

        /// Sets the system clock of node `i` to the true time.
        fn fix_clock(&mut self, i: usize) {
            let (clock, ahead) = &mut self.0[i];
            let at = |ahead| Now { mono: Mono(0), wall: Self::system_time(ahead) };
            clock.on_time_advanced(at(*ahead), at(0));
            *ahead = 0;
        }

        /// Returns the error of each node's corrected time, in seconds.
        fn errors_s(&self) -> Vec<i64> {
            let off = |(clock, ahead): &(Clock, i64)| {
                (clock.corrected_time(Self::system_time(*ahead)).0 as i64 - WALL.0 as i64) / 1_000
            };
            self.0.iter().map(off).collect()
        }
    }

    #[test]
    fn clocks_that_were_all_wrong_recover_once_they_are_set() {
        for nodes in [2, 3, 5] {
            // Machines without a hardware clock boot hours behind, and synchronize late.
            let mut site = Site::new(&vec![-8 * 3_600; nodes], -9 * 3_600);
            site.exchange_times();
            assert_eq!(site.errors_s(), vec![-8 * 3_600; nodes]);
            for i in 0..nodes {
                site.fix_clock(i);
                site.exchange_times();
            }
            site.exchange_times();
            assert_eq!(site.errors_s(), vec![0; nodes], "{nodes} nodes");
        }
    }

    #[test]
    fn nodes_that_all_persisted_a_future_time_recover_together() {
        for nodes in [2, 3, 5] {
            let mut site = Site::new(&vec![0; nodes], 365 * 24 * 3_600);
            assert_eq!(site.errors_s(), vec![365 * 24 * 3_600; nodes], "the error is not detectable yet");
            site.exchange_times();
            site.exchange_times();
            assert_eq!(site.errors_s(), vec![0; nodes], "{nodes} nodes");
        }
    }

    #[test]
    fn verdict_change_is_reported_once() {
        let mut clock = Clock::new(Wall(0));
        assert_eq!(clock.poll_verdict_change(Mono(0)), None);
        clock.on_peer_time(NodeId([1; 32]), at(0, WALL.0), WALL);
        // This machine's clock is set wrong while it runs.
        clock.on_time_advanced(at(0, WALL.0), at(0, WALL.0 + 3_600_000));
        assert_eq!(
            (clock.poll_verdict_change(Mono(0)), clock.poll_verdict_change(Mono(0))),
            (Some(Verdict::Off(3_600_000)), None)
        );
        assert_eq!(
            clock.corrected_time(Wall(WALL.0 + 3_600_000)),
            WALL,
            "the clock keeps the time that it and its peer agreed on"
        );
        clock.on_time_advanced(at(0, WALL.0 + 3_600_000), at(0, WALL.0));
        assert_eq!(
            (clock.poll_verdict_change(Mono(0)), clock.corrected_time(WALL)),
            (Some(Verdict::Fine), WALL)
        );
    }

    const HOUR: Duration = Duration::from_secs(3_600);

    /// Returns the clock of a node that persisted a time one hour ahead, and restarted with the correct
    /// system time.
    fn clock_with_future_floor() -> Clock {
        let mut clock = Clock::new(WALL + HOUR);
        clock.resume_from_floor_if_behind(WALL);
        assert_eq!(
            clock.corrected_time(WALL),
            WALL + HOUR,
            "it is not yet known which of the two times is wrong"
        );
        clock
    }

    #[test]
    fn wrong_floor_is_outvoted_by_the_system_clock_and_one_peer() {
        let mut clock = clock_with_future_floor();
        clock.on_peer_time(NodeId([1; 32]), at(0, WALL.0), WALL);
        assert_eq!((clock.corrected_time(WALL), clock.compare_with_peers(Mono(0))), (WALL, Verdict::Fine));
    }

    #[test]
    fn wrong_floor_is_outvoted_by_two_peers_if_the_system_clock_is_wrong_too() {
        let mut clock = clock_with_future_floor();
        let day = Duration::from_secs(24 * 3_600);
        let wall = Wall(WALL.0 - day.as_millis() as u64);
        clock.on_peer_time(NodeId([1; 32]), at(0, wall.0), WALL);
        assert_eq!(clock.corrected_time(wall), WALL + HOUR, "one peer alone does not lower the floor");
        clock.on_peer_time(NodeId([2; 32]), at(0, wall.0), WALL);
        assert_eq!(clock.corrected_time(wall), WALL);
    }

    #[test]
    fn outvoted_floor_stops_counting_after_a_boot_in_1970() {
        let mut clock = Clock::new(WALL + HOUR);
        clock.set_joined_at(WALL);
        clock.resume_from_floor_if_behind(Wall(0));
        for (peer, ms) in [(1, 0), (2, 0), (1, 60_000)] {
            clock.on_peer_time(NodeId([peer; 32]), at(ms, ms), Wall(WALL.0 + ms));
        }
        clock.on_peer_time(NodeId([3; 32]), at(60_000, 60_000), WALL + 2 * HOUR);
        assert_eq!(clock.time_for_peers(Wall(60_000)), Wall(WALL.0 + 60_000));
    }

    #[test]
    fn dispute_lasts_until_a_third_clock_reports_or_the_peer_is_silent() {
        let mut clock = Clock::new(Wall(0));
        clock.on_peer_time(NodeId([1; 32]), at(0, WALL.0), Wall(WALL.0 - 3_600_000));
        assert_eq!(clock.compare_with_peers(Mono(0)), Verdict::Disputed(NodeId([1; 32]), 3_600_000));
        assert!(!clock.is_confirmed_by_peer(Mono(0)));
        assert_eq!(
            clock.compare_with_peers(Mono(0) + DISAGREEING_PEER_READING_TTL),
            Verdict::Fine,
            "the peer may be gone"
        );
        clock.on_peer_time(NodeId([2; 32]), at(0, WALL.0), Wall(WALL.0 - 3_600_000));
        assert_eq!(clock.compare_with_peers(Mono(0)), Verdict::Off(3_600_000));
        assert_eq!(clock.corrected_time(WALL).0, WALL.0 - 3_600_000);
    }
}
