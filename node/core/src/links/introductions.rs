//! Tracks linked peers whose zone is unknown, and decides when to ask them for their node record.
//!
//! Both ends of a new link send their record in a datagram, which may be lost. Reconciliation does not make up for
//! that, because a node record is not shared with other zones.

use crate::common::Backoff;
use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time to wait for a peer's node record before each request. Releases up to 0.3.0 never respond.
const NODE_RECORD_TIMEOUT: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(256) };

#[derive(Debug)]
struct Wait {
    until: Mono,
    timeout_count: u32,
    is_reconnect: bool,
}

/// A peer whose node record has not arrived in time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OverduePeer {
    pub peer: NodeId,
    pub is_first_timeout: bool,
    pub is_reconnect: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Introductions {
    waits: BTreeMap<NodeId, Wait>,
}

impl Introductions {
    /// Starts waiting for a linked peer's node record.
    pub fn start(&mut self, now: Mono, peer: NodeId, is_reconnect: bool) {
        let until = now + NODE_RECORD_TIMEOUT.initial_delay;
        self.waits.insert(peer, Wait { until, timeout_count: 0, is_reconnect });
    }

    /// Stops waiting for a peer. Returns whether its link is a reconnection, or `None` if it was not awaited.
    pub fn finish(&mut self, peer: NodeId) -> Option<bool> {
        self.waits.remove(&peer).map(|wait| wait.is_reconnect)
    }

    /// Like [`Self::finish`], but returns `None` after a timeout.
    pub fn finish_in_time(&mut self, peer: NodeId) -> Option<bool> {
        self.waits.remove(&peer).filter(|wait| wait.timeout_count == 0).map(|wait| wait.is_reconnect)
    }

    /// Returns the peers whose wait has timed out, and starts a longer wait for each.
    pub fn take_overdue(&mut self, now: Mono) -> Vec<OverduePeer> {
        let overdue = self.waits.iter_mut().filter(|(_, wait)| wait.until <= now);
        let restart = |(peer, wait): (&NodeId, &mut Wait)| {
            wait.timeout_count = wait.timeout_count.saturating_add(1);
            wait.until = now + NODE_RECORD_TIMEOUT.delay_after_failures(wait.timeout_count);
            OverduePeer {
                peer: *peer,
                is_first_timeout: wait.timeout_count == 1,
                is_reconnect: wait.is_reconnect,
            }
        };
        overdue.map(restart).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_peer_is_overdue_ever_less_often_until_it_is_known() {
        let (mut introductions, peer) = (Introductions::default(), NodeId([1; 32]));
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        introductions.start(at(0), peer, true);
        let mut timeouts = Vec::new();
        for second in 0..800 {
            for overdue in introductions.take_overdue(at(second)) {
                assert_eq!(overdue, OverduePeer { peer, is_first_timeout: second == 1, is_reconnect: true });
                timeouts.push(second);
            }
        }
        assert_eq!(timeouts, [1, 3, 7, 15, 31, 63, 127, 255, 511, 767]);
        assert_eq!(introductions.finish(peer), Some(true), "a late record still completes the link");
        assert_eq!(introductions.take_overdue(at(2_000)), []);
    }
}
