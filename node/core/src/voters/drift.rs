//! Detects that a voter has missed writes. A write needs only a majority, and is not retried for the other
//! voters.
//!
//! Voters send each other a digest of their registers. A difference that is seen twice in a row starts a
//! catch-up, which compares all keys. Two kinds of difference are harmless, and must not keep a voter busy:
//!
//! - Writes in flight. They make the difference change constantly, so a changing difference triggers a
//!   catch-up less often.
//! - Ballots that no majority holds, which a catch-up does not copy. A difference that remains after a
//!   catch-up is ignored.

use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between digests after the digest has changed. `IDLE_DIGEST_INTERVAL` applies otherwise.
const CHANGED_DIGEST_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_DIGEST_INTERVAL: Duration = Duration::from_secs(15);
/// Number of times that a changed digest is sent at the shorter interval, because datagrams can be lost.
const DIGEST_REPEATS: u8 = 4;
/// Minimum pause between catch-ups: a base duration, and an additional duration per key.
const CATCH_UP_PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(2));
/// Factor applied to the pause between catch-ups while a difference keeps changing.
const CHANGING_PAUSE_FACTOR: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Drift {
    /// The last digest sent, the time it was sent, and the number of quick repeats remaining.
    last_sent: (u64, Mono, u8),
    peers: BTreeMap<NodeId, PeerDrift>,
    caught_up_at: Mono,
}

/// Differences between another voter's digest and the local one.
#[derive(Debug, Default)]
struct PeerDrift {
    /// The difference that remained after a catch-up, and is therefore ignored.
    ignored_difference: u64,
    /// The current unresolved difference, and the time at which it was first seen.
    pending_difference: Option<(u64, Mono)>,
    /// Factor applied to the pause before a catch-up. Set only if the previous digest also differed.
    pause_factor: Option<u32>,
}

impl Drift {
    /// Returns whether to send the local digest now, and if so records it as sent.
    pub fn is_due(&mut self, now: Mono, digest: u64) -> bool {
        let (last, at, repeats) = self.last_sent;
        let repeats = if digest == last { repeats } else { DIGEST_REPEATS };
        let is_due = now >= at + if repeats > 0 { CHANGED_DIGEST_INTERVAL } else { IDLE_DIGEST_INTERVAL };
        if is_due {
            self.last_sent = (digest, now, repeats.saturating_sub(1));
        }
        is_due
    }

    /// Handles a digest received from one of `voters`.
    pub fn on_digest(&mut self, now: Mono, (from, voters): (NodeId, &[NodeId]), theirs: u64, own: u64) {
        let (peer, difference) = (self.peers.entry(from).or_default(), theirs.wrapping_sub(own));
        if difference == 0 {
            *peer = PeerDrift::default();
        } else if difference == peer.ignored_difference {
            (peer.pending_difference, peer.pause_factor) = (None, None);
        } else {
            peer.pause_factor = peer
                .pending_difference
                .map(|(known, _)| if known == difference { 1 } else { CHANGING_PAUSE_FACTOR });
            peer.pending_difference =
                peer.pending_difference.filter(|(known, _)| *known == difference).or(Some((difference, now)));
        }
        self.peers.retain(|node, _| voters.contains(node));
    }

    /// Returns whether this voter, which stores `keys` keys, should catch up now.
    pub fn needs_catch_up(&self, now: Mono, keys: usize) -> bool {
        let pause =
            CATCH_UP_PAUSE.0 + CATCH_UP_PAUSE.1.saturating_mul(u32::try_from(keys).unwrap_or(u32::MAX));
        let factor = self.peers.values().filter_map(|peer| peer.pause_factor).min();
        factor.is_some_and(|factor| now.since(self.caught_up_at) >= pause * factor)
    }

    /// Records the completion of a catch-up that started at or after `started`.
    pub fn on_caught_up(&mut self, now: Mono, started: Mono) {
        self.caught_up_at = now;
        for peer in self.peers.values_mut() {
            if let Some((difference, _)) =
                peer.pending_difference.take().filter(|(_, since)| *since < started)
            {
                peer.ignored_difference = difference;
            }
            peer.pause_factor = None;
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

    fn receive_differing_digest(drift: &mut Drift, seconds: u64, by: u64) {
        drift.on_digest(at(seconds), (PEER, &[PEER]), 100 + by, 100);
    }

    #[test]
    fn only_a_difference_that_is_seen_twice_in_a_row_starts_a_catch_up() {
        let mut drift = Drift::default();
        for (seconds, by, is_needed) in [(20, 1, false), (22, 0, false), (24, 2, false), (26, 2, true)] {
            receive_differing_digest(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_difference_that_keeps_changing_waits_longer() {
        let mut drift = Drift::default();
        receive_differing_digest(&mut drift, 20, 1);
        receive_differing_digest(&mut drift, 22, 2);
        assert!(!drift.needs_catch_up(at(99), 0) && drift.needs_catch_up(at(100), 0));
    }

    #[test]
    fn a_difference_that_outlasts_a_catch_up_is_ignored_until_it_changes() {
        let mut drift = Drift::default();
        receive_differing_digest(&mut drift, 20, 7);
        drift.on_caught_up(at(23), at(22));
        for (seconds, by, is_needed) in [(40, 7, false), (42, 7, false), (44, 8, false), (46, 8, true)] {
            receive_differing_digest(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_write_missed_during_a_catch_up_starts_another_after_a_pause_that_grows_with_the_store() {
        let mut drift = Drift::default();
        receive_differing_digest(&mut drift, 23, 7);
        drift.on_caught_up(at(24), at(22));
        receive_differing_digest(&mut drift, 26, 7);
        receive_differing_digest(&mut drift, 28, 7);
        assert!(!drift.needs_catch_up(at(30), 10) && drift.needs_catch_up(at(35), 10));
        assert!(!drift.needs_catch_up(at(200), 100_000) && drift.needs_catch_up(at(234), 100_000));
    }

    #[test]
    fn a_changed_digest_is_repeated_quickly_and_then_rarely() {
        let mut drift = Drift::default();
        let sent: Vec<u64> = (100..130).filter(|seconds| drift.is_due(at(*seconds), 5)).collect();
        assert_eq!(sent, [100, 102, 104, 106, 121]);
    }
}
