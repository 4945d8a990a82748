//! Detects that a voter has missed writes. A write needs only a majority, and is not repeated for the others.
//!
//! Voters send each other a digest of their registers. A difference that is seen twice in a row starts a
//! catch-up, which compares all keys. Two kinds of difference are harmless, and must not keep a voter busy:
//!
//! - Writes in flight. They make a difference change all the time, so such a one is acted on less often.
//! - Ballots that no majority holds, which a catch-up does not copy. A difference that outlasts one is ignored.

use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Between two digests: after a change, and otherwise.
const AFTER_CHANGE: Duration = Duration::from_secs(2);
const WHILE_IDLE: Duration = Duration::from_secs(15);
/// A changed digest is sent so often at the shorter interval, since datagrams get lost.
const REPEATS: u8 = 4;
/// Between two catch-ups, plus this much for each key.
const PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(2));
/// The pause is so many times longer for a difference that keeps changing.
const WHILE_CHANGING: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Drift {
    /// The last digest that was sent, when, and the quick repeats that are left.
    sent: (u64, Mono, u8),
    peers: BTreeMap<NodeId, Peer>,
    caught_up_at: Mono,
}

/// Differences between another voter's digest and the local one.
#[derive(Debug, Default)]
struct Peer {
    /// The one that outlasted a catch-up.
    ignored: u64,
    /// Any other one, and since when it has had this value.
    open: Option<(u64, Mono)>,
    /// If the previous digest differed too: the factor of the pause before a catch-up.
    pause_factor: Option<u32>,
}

impl Drift {
    /// Whether the local digest is to be sent now.
    pub fn is_due(&mut self, now: Mono, digest: u64) -> bool {
        let (last, at, repeats) = self.sent;
        let repeats = if digest == last { repeats } else { REPEATS };
        let is_due = now >= at + if repeats > 0 { AFTER_CHANGE } else { WHILE_IDLE };
        if is_due {
            self.sent = (digest, now, repeats.saturating_sub(1));
        }
        is_due
    }

    /// A digest from one of `voters`.
    pub fn on_digest(&mut self, now: Mono, (from, voters): (NodeId, &[NodeId]), theirs: u64, own: u64) {
        let (peer, difference) = (self.peers.entry(from).or_default(), theirs.wrapping_sub(own));
        if difference == 0 {
            *peer = Peer::default();
        } else if difference == peer.ignored {
            (peer.open, peer.pause_factor) = (None, None);
        } else {
            peer.pause_factor =
                peer.open.map(|(known, _)| if known == difference { 1 } else { WHILE_CHANGING });
            peer.open = peer.open.filter(|(known, _)| *known == difference).or(Some((difference, now)));
        }
        self.peers.retain(|node, _| voters.contains(node));
    }

    /// Whether a voter with so many keys should catch up now.
    pub fn needs_catch_up(&self, now: Mono, keys: usize) -> bool {
        let pause = PAUSE.0 + PAUSE.1.saturating_mul(u32::try_from(keys).unwrap_or(u32::MAX));
        let factor = self.peers.values().filter_map(|peer| peer.pause_factor).min();
        factor.is_some_and(|factor| now.since(self.caught_up_at) >= pause * factor)
    }

    /// A catch-up that started at or after `started` is over.
    pub fn on_caught_up(&mut self, now: Mono, started: Mono) {
        self.caught_up_at = now;
        for peer in self.peers.values_mut() {
            if let Some((difference, _)) = peer.open.take().filter(|(_, since)| *since < started) {
                peer.ignored = difference;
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

    fn differ(drift: &mut Drift, seconds: u64, by: u64) {
        drift.on_digest(at(seconds), (PEER, &[PEER]), 100 + by, 100);
    }

    #[test]
    fn only_a_difference_that_is_seen_twice_in_a_row_starts_a_catch_up() {
        let mut drift = Drift::default();
        for (seconds, by, is_needed) in [(20, 1, false), (22, 0, false), (24, 2, false), (26, 2, true)] {
            differ(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_difference_that_keeps_changing_waits_longer() {
        let mut drift = Drift::default();
        differ(&mut drift, 20, 1);
        differ(&mut drift, 22, 2);
        assert!(!drift.needs_catch_up(at(99), 0) && drift.needs_catch_up(at(100), 0));
    }

    #[test]
    fn a_difference_that_outlasts_a_catch_up_is_ignored_until_it_changes() {
        let mut drift = Drift::default();
        differ(&mut drift, 20, 7);
        drift.on_caught_up(at(23), at(22));
        for (seconds, by, is_needed) in [(40, 7, false), (42, 7, false), (44, 8, false), (46, 8, true)] {
            differ(&mut drift, seconds, by);
            assert_eq!(drift.needs_catch_up(at(seconds), 10), is_needed, "at {seconds} s");
        }
    }

    #[test]
    fn a_write_missed_during_a_catch_up_starts_another_after_a_pause_that_grows_with_the_store() {
        let mut drift = Drift::default();
        differ(&mut drift, 23, 7);
        drift.on_caught_up(at(24), at(22));
        differ(&mut drift, 26, 7);
        differ(&mut drift, 28, 7);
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
