//! Ballots that are far ahead of the clock.
//!
//! A voter refuses them, unless its own clock is ahead too. It cannot take back such a promise once its clock is
//! corrected. It therefore tells the other voters, which then allow ballots that far ahead and repeat the
//! report. A proposer with a correct clock uses them only if no quorum is left otherwise, or to remove a register
//! without a value, which needs all voters.

use super::{PROMISE_AHEAD_MAX_US, Register, Replica, ballot_time_at};
use crate::register::Ballot;
use orbweave_model::{Mono, NodeId, Wall};
use std::time::Duration;

/// The highest promise that another voter can report. It leaves room for all later ballots.
const REPORTED_PROMISE_MAX_US: u64 = 1 << 62;

/// Returns whether a ballot's time is so far ahead that it says nothing about the ballot's age.
pub(crate) fn is_far_ahead(ballot: Ballot, wall: Wall) -> bool {
    ballot.0 > ballot_time_at(wall).saturating_add(PROMISE_AHEAD_MAX_US)
}

impl Register {
    /// Returns the time since the last promise or write. If its ballot is far ahead, counts from the first call.
    pub(super) fn age_at_scan(&mut self, mono: Mono, wall: Wall) -> Duration {
        if !is_far_ahead(self.promised_ballot, wall) {
            return Duration::from_micros(ballot_time_at(wall).saturating_sub(self.promised_ballot.0));
        }
        let now_s = u32::try_from(mono.since(Mono(0)).as_secs()).unwrap_or(u32::MAX);
        self.first_scanned_at_s = self.first_scanned_at_s.min(now_s);
        Duration::from_secs((now_s - self.first_scanned_at_s).into())
    }
}

impl Replica {
    /// Returns whether a ballot is too far ahead to have been chosen by an honest node with a correct clock.
    pub(super) fn is_too_far_ahead(&self, ballot: Ballot, wall: Wall) -> bool {
        let promised = self.highest_possible_promise(wall).0;
        ballot.0 > ballot_time_at(wall).max(promised).saturating_add(PROMISE_AHEAD_MAX_US)
    }

    /// Returns whether `ballot` is far above all earlier promises, after an idle period or with a wrong clock.
    pub fn is_far_above_promises(&self, ballot: Ballot) -> bool {
        ballot.0 > self.highest_promised_ballot.0.saturating_add(PROMISE_AHEAD_MAX_US)
    }

    /// Returns the time of the highest own or reported promise, if it is too far ahead for a correct clock.
    pub fn promise_far_ahead(&self, wall: Wall) -> Option<u64> {
        let highest = self.highest_possible_promise(wall);
        is_far_ahead(highest, wall).then_some(highest.0)
    }

    /// Returns that time if all other voters have reported it too. Those of older releases never do, and would
    /// refuse ballots above it.
    pub fn promise_known_to_all(&mut self, voters: &[NodeId], me: NodeId, wall: Wall) -> Option<u64> {
        self.last_report_us_by_voter.retain(|voter, _| voters.contains(voter));
        let time = self.promise_far_ahead(wall)?;
        let accepts = |voter: &NodeId| {
            self.last_report_us_by_voter.get(voter).is_some_and(|report| time < report + PROMISE_AHEAD_MAX_US)
        };
        voters.iter().filter(|voter| **voter != me).all(accepts).then_some(time)
    }

    /// Allows ballots above a promise that another voter reports. Returns whether they were too far ahead until now.
    pub fn on_reported_promise(&mut self, (voter, time): (NodeId, u64), wall: Wall) -> bool {
        if time > REPORTED_PROMISE_MAX_US {
            return false;
        }
        let was_too_far = self.is_too_far_ahead(Ballot(time, 0), wall);
        self.highest_reported_promise_us = self.highest_reported_promise_us.max(time);
        self.last_report_us_by_voter.insert(voter, time);
        was_too_far
    }

    /// Returns the floor that the clock at startup implies, or none if that clock was far ahead.
    pub(super) fn credible_startup_floor(&self, wall: Wall) -> Ballot {
        let was_clock_wrong = is_far_ahead(self.startup_ballot_floor, wall);
        if was_clock_wrong { Ballot::default() } else { self.startup_ballot_floor }
    }
}
