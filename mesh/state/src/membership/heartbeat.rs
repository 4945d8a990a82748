//! Heartbeats, which a node sends to its watchers so that they do not have to probe it.
//!
//! A heartbeat is an unsolicited probe response. It needs half as many datagrams as probing, and watchers of
//! the previous version understand it. A watcher that receives no heartbeat in time sends a probe, so if the
//! two sides disagree about the ring, the only cost is extra traffic.

use super::Membership;
use super::probe::LATE_TIMER_THRESHOLD;
use super::wire::Frame;
use orbweave_model::Mono;

/// The nonce that marks a probe response as a heartbeat. It is not expected to match any probe, because probe
/// nonces start at a random number.
const HEARTBEAT_NONCE: u32 = 0;

impl Membership {
    /// Returns when the next heartbeat is due.
    pub(super) fn next_heartbeat(&self) -> Option<Mono> {
        self.watchers.iter().map(|(_, due)| *due).min()
    }

    /// Recomputes this node's watchers after the ring has changed. New watchers get a heartbeat immediately.
    pub(super) fn update_watchers(&mut self) {
        let before = std::mem::take(&mut self.watchers);
        let due = |node| before.iter().find(|(known, _)| *known == node).map_or(self.now, |(_, due)| *due);
        self.watchers =
            self.watcher_ring.watchers_of(self.local_id).into_iter().map(|node| (node, due(node))).collect();
    }

    /// Sends the heartbeats that are due or nearly due, so that one wake-up serves all watchers.
    pub(super) fn send_heartbeats(&mut self) {
        let Some(due) = self.next_heartbeat().filter(|due| *due <= self.now) else { return };
        if self.now.since(due) <= LATE_TIMER_THRESHOLD {
            // The timer fired on time, so reduce the penalty. Timely probe responses do so too, but a healthy
            // node sends few probes.
            self.local_overload_score = self.local_overload_score.saturating_sub(1);
        }
        for at in 0..self.watchers.len() {
            let (node, due) = self.watchers[at];
            let rtt = self.peers.get(&node).and_then(|peer| peer.rtt);
            let period = self.timing.watch_timing_for_rtt(rtt).heartbeat;
            if due <= self.now + period / 4 {
                self.watchers[at].1 = self.now + period;
                let heartbeat = self.build_probe(node, HEARTBEAT_NONCE);
                self.send(node, Frame::Ack(heartbeat).encode());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MembershipConfig, Output, Timing};
    use super::*;
    use orbweave_model::NodeId;
    use std::time::Duration;

    fn deliver(from: &mut Membership, to: &mut Membership) {
        while let Some(output) = from.poll_output() {
            if let Output::Send { bytes, .. } = output {
                to.handle_datagram(Mono(0), from.local_id, &bytes).expect("a valid datagram");
            }
        }
    }

    fn connected_pair() -> (Membership, Membership) {
        let node = |n: u8| {
            let (me, timing) = (NodeId([n; 32]), Timing::default());
            Membership::new(MembershipConfig { me, generation: 1, seed: [n; 32], timing }, Mono(0))
        };
        let (mut a, mut b) = (node(1), node(2));
        a.announce(Mono(0), b.local_id);
        deliver(&mut a, &mut b);
        deliver(&mut b, &mut a);
        (a, b)
    }

    #[test]
    fn the_health_penalty_returns_to_zero_once_timers_fire_on_time() {
        let (mut a, b) = connected_pair();
        a.local_overload_score = 4;
        let heartbeat = Frame::Ack(super::super::wire::Probe {
            sender_generation: 1,
            nonce: HEARTBEAT_NONCE,
            load_report: None,
        })
        .encode();
        for ms in (0..6_000).step_by(10) {
            let now = Mono(0) + Duration::from_millis(ms);
            a.handle_timeout(now);
            if ms % 500 == 0 {
                a.handle_datagram(now, b.local_id, &heartbeat).expect("a heartbeat");
            }
        }
        assert_eq!(a.local_overload_score, 0);
    }

    #[test]
    fn a_process_freeze_counts_once_however_many_datagrams_are_queued() {
        let (mut a, mut b) = connected_pair();
        let thawed = Mono(0) + Duration::from_secs(30);
        let heartbeat = Frame::Ack(b.build_probe(a.local_id, HEARTBEAT_NONCE)).encode();
        for _ in 0..5 {
            a.handle_datagram(thawed, b.local_id, &heartbeat).expect("a heartbeat");
        }
        let last = a.swim_timers.keys().map(|(at, _)| *at).max().expect("SWIM runs");
        assert!(last <= thawed + a.timing.swim_period, "SWIM resumes too late, at {last:?}");
    }
}
