//! Detects that a voter has missed writes. A write needs only a majority, and is not retried for the other
//! voters.
//!
//! Voters send each other a digest of their registers. A difference that is seen twice in a row starts a
//! catch-up, which compares all keys. Two kinds of difference are harmless, and must not keep a voter busy:
//!
//! - Writes in flight. They make the difference change constantly, so a changing difference triggers a
//!   catch-up less often.
//! - Writes that only this voter has, which its catch-up does not change. A difference that remains after a
//!   catch-up is ignored.

use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which a voter sends its store digest to the other voters after the digest has changed.
/// `IDLE_DIGEST_INTERVAL` applies otherwise.
const CHANGED_DIGEST_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_DIGEST_INTERVAL: Duration = Duration::from_secs(15);
/// Number of times that a voter sends its store digest after a change, `CHANGED_DIGEST_INTERVAL` apart. The
/// digest is repeated because datagrams can be lost.
const CHANGED_DIGEST_SEND_COUNT: u8 = 4;
/// Minimum pause between two checks for missed writes (catch-ups): a base duration, and an additional
/// duration per stored key.
const PAUSE_BETWEEN_CATCH_UPS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(2));
/// Multiplier for the pause between a voter's checks for missed writes. It applies while writes are in
/// flight, as shown by a changing difference between two voters' digests.
const CATCH_UP_PAUSE_FACTOR_DURING_WRITES: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct DataDriftDetector {
    /// Whether this process has compared its copy with those of the other voters.
    has_compared: bool,
    /// The last digest sent, the time at which it was sent, and the number of times that it is still to be
    /// sent at the shorter interval.
    last_sent_digest: (u64, Mono, u8),
    digest_difference_by_peer: BTreeMap<NodeId, PeerDigestDifference>,
    last_caught_up_at: Mono,
}

/// Differences between another voter's digest and the local one.
#[derive(Debug, Default)]
struct PeerDigestDifference {
    /// The difference between the digests that remained after a check for missed writes, and is therefore
    /// ignored.
    ignored_difference: u64,
    /// The current unresolved difference between the digests, and the time at which it was first seen.
    pending_difference: Option<(u64, Mono)>,
    /// Multiplier for the pause before the next check for missed writes, or `None` if no check is needed. It
    /// is set once two consecutive digests from the other voter have differed from the local digest.
    catch_up_pause_factor: Option<u32>,
}

impl super::VoterManager {
    /// Returns whether this process has compared its copy of a workload's stores with those of the other voters.
    pub fn has_compared_copies(&self, name: &orbweave_model::WorkloadName) -> bool {
        self.groups.get(name).is_some_and(|state| state.data_drift_detector.has_compared)
    }
}

impl DataDriftDetector {
    /// Returns whether to send the local digest now, and if so records it as sent.
    pub fn should_send_digest(&mut self, now: Mono, digest: u64) -> bool {
        let (last, at, repeats) = self.last_sent_digest;
        let repeats = if digest == last { repeats } else { CHANGED_DIGEST_SEND_COUNT };
        let is_due = now >= at + if repeats > 0 { CHANGED_DIGEST_INTERVAL } else { IDLE_DIGEST_INTERVAL };
        if is_due {
            self.last_sent_digest = (digest, now, repeats.saturating_sub(1));
        }
        is_due
    }

    /// Handles a digest received from one of `voters`.
    pub fn on_digest(&mut self, now: Mono, (from, voters): (NodeId, &[NodeId]), theirs: u64, own: u64) {
        let (peer, difference) =
            (self.digest_difference_by_peer.entry(from).or_default(), theirs.wrapping_sub(own));
        if difference == 0 {
            *peer = PeerDigestDifference::default();
        } else if difference == peer.ignored_difference {
            (peer.pending_difference, peer.catch_up_pause_factor) = (None, None);
        } else {
            peer.catch_up_pause_factor = peer
                .pending_difference
                .map(|(known, _)| if known == difference { 1 } else { CATCH_UP_PAUSE_FACTOR_DURING_WRITES });
            peer.pending_difference =
                peer.pending_difference.filter(|(known, _)| *known == difference).or(Some((difference, now)));
        }
        self.digest_difference_by_peer.retain(|node, _| voters.contains(node));
    }

    /// Returns whether this voter, which stores `keys` keys, should now check for and fetch writes that it
    /// missed.
    pub fn needs_catch_up(&self, now: Mono, keys: usize) -> bool {
        let pause = PAUSE_BETWEEN_CATCH_UPS.0
            + PAUSE_BETWEEN_CATCH_UPS.1.saturating_mul(u32::try_from(keys).unwrap_or(u32::MAX));
        let factor =
            self.digest_difference_by_peer.values().filter_map(|peer| peer.catch_up_pause_factor).min();
        factor.is_some_and(|factor| now.since(self.last_caught_up_at) >= pause * factor)
    }

    /// Records the completion of a check for missed writes (a catch-up) that started at or after `started`.
    pub fn on_caught_up(&mut self, now: Mono, started: Mono) {
        self.has_compared = true;
        self.last_caught_up_at = now;
        for peer in self.digest_difference_by_peer.values_mut() {
            if let Some((difference, _)) =
                peer.pending_difference.take().filter(|(_, since)| *since < started)
            {
                peer.ignored_difference = difference;
            }
            peer.catch_up_pause_factor = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([2; 32]);

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    fn receive_differing_digest(drift: &mut DataDriftDetector, seconds: u64, by: u64) {
        drift.on_digest(at(seconds), (PEER, &[PEER]), 100 + by, 100);
    }

    #[test]
    fn only_a_difference_that_is_seen_twice_in_a_row_starts_a_catch_up() {
        let mut drift = DataDriftDetector::default();
        for (seconds, by, is_needed) in [(20, 1, false), (22, 0, false), (24, 2, false), (26, 2, true)] {
            receive_differing_digest(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_difference_that_keeps_changing_waits_longer() {
        let mut drift = DataDriftDetector::default();
        receive_differing_digest(&mut drift, 20, 1);
        receive_differing_digest(&mut drift, 22, 2);
        assert!(!drift.needs_catch_up(at(99), 0) && drift.needs_catch_up(at(100), 0));
    }

    #[test]
    fn a_difference_that_outlasts_a_catch_up_is_ignored_until_it_changes() {
        let mut drift = DataDriftDetector::default();
        receive_differing_digest(&mut drift, 20, 7);
        drift.on_caught_up(at(23), at(22));
        for (seconds, by, is_needed) in [(40, 7, false), (42, 7, false), (44, 8, false), (46, 8, true)] {
            receive_differing_digest(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_write_missed_during_a_catch_up_starts_another_after_a_pause_that_grows_with_the_store() {
        let mut drift = DataDriftDetector::default();
        receive_differing_digest(&mut drift, 23, 7);
        drift.on_caught_up(at(24), at(22));
        receive_differing_digest(&mut drift, 26, 7);
        receive_differing_digest(&mut drift, 28, 7);
        assert!(!drift.needs_catch_up(at(30), 10) && drift.needs_catch_up(at(35), 10));
        assert!(!drift.needs_catch_up(at(200), 100_000) && drift.needs_catch_up(at(234), 100_000));
    }

    #[test]
    fn a_changed_digest_is_repeated_quickly_and_then_rarely() {
        let mut drift = DataDriftDetector::default();
        let sent: Vec<u64> = (100..130).filter(|seconds| drift.should_send_digest(at(*seconds), 5)).collect();
        assert_eq!(sent, [100, 102, 104, 106, 121]);
    }
}
