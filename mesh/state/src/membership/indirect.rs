//! Peers that are provably alive although this node has no usable link to them.
//!
//! The proof is a response that the peer signed and other members forwarded, so it is the peer's own
//! statement and not gossip. While the proof is valid, the peer is reported as a suspect that counts as
//! alive, regardless of its status. Only peers that were seen directly are on the ring of watchers.

use super::identity::SwimIdentity;
use super::peer::PeerStatus;
use super::{DownCause, Event, Membership};
use orbweave_model::{Mono, NodeId};
use std::time::Duration;

/// Validity period of a liveness proof. Proofs arrive every two seconds, so one may be lost.
const LIVENESS_PROOF_TTL: Duration = Duration::from_secs(5);
/// Proofs also stop when the link recovers, so the peer is probed during the last part of its proof's validity.
const OVERDUE_PROOF_PROBE_PERIOD: Duration = Duration::from_millis(2_500);
const OVERDUE_PROOF_PROBE_INTERVAL: Duration = Duration::from_millis(500);

impl Membership {
    /// Records a proof that a peer without a usable link is alive. For five seconds the peer counts as alive
    /// and cannot be declared down. Unknown peers and peers that left are ignored.
    #[doc(hidden)]
    pub fn record_relayed_liveness_proof(&mut self, now: Mono, node: NodeId) {
        if self.has_left || self.peers.get(&node).is_none_or(|peer| peer.status == PeerStatus::Left) {
            return;
        }
        self.advance_time(now);
        let (now, me, window) = (self.now, self.local_id, self.timing.verdict_window);
        let before = self.liveness_proof_expiries.insert(node, Some(now + LIVENESS_PROOF_TTL));
        self.peers_with_renewed_proofs.remove(&node);
        self.must_reevaluate_suspected_peers |= before.flatten().is_none();
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let (generation, is_member) = (peer.generation, peer.is_alive());
        let had_sent_verdict = peer.unresponsive_reports.has_recent_from(me, now, window);
        let is_reported = is_member && std::mem::replace(&mut peer.is_suspect_event_emitted, true);
        // Verdicts older than the proof are wrong.
        peer.unresponsive_reports.clear();
        peer.down_reports.clear();
        if had_sent_verdict {
            self.retract_unresponsive_report(SwimIdentity { node, generation });
        }
        if before.is_none() {
            if is_member {
                // A response to this probe shows that the link works again.
                self.start_probe_round(node);
            } else {
                self.emit_event(Event::Up { node, generation, came: true });
            }
            if !is_reported {
                self.emit_event(Event::Suspect { node });
            }
        }
        self.process_pending_actions_and_timers();
    }

    /// Returns whether a peer counts as alive because of a proof passed to
    /// [`record_relayed_liveness_proof`](Self::record_relayed_liveness_proof).
    #[doc(hidden)]
    pub fn is_seen_indirectly(&self, node: NodeId) -> bool {
        self.liveness_proof_expiries.contains_key(&node)
    }

    /// Returns whether any peer counts as alive through a [relayed liveness proof](Self::is_seen_indirectly).
    #[doc(hidden)]
    pub fn is_any_peer_seen_indirectly(&self) -> bool {
        !self.liveness_proof_expiries.is_empty()
    }

    /// Returns whether a peer counts as alive only because of a liveness proof. No traffic should be routed
    /// to such a peer.
    #[doc(hidden)]
    pub fn is_alive_but_unreachable(&self, node: NodeId) -> bool {
        self.is_seen_indirectly(node)
            && self.peers.get(&node).is_some_and(|peer| !peer.is_alive() || peer.unresponsive_since.is_some())
    }

    pub(super) fn has_valid_liveness_proof(&self, node: NodeId) -> bool {
        self.liveness_proof_expiries.get(&node).is_some_and(Option::is_some)
    }

    /// Returns whether a peer's relayed liveness proof has expired, but the peer has not been declared down
    /// yet. Applies to peers that were seen only through such proofs.
    pub(super) fn has_expired_liveness_proof(&self, node: NodeId) -> bool {
        self.liveness_proof_expiries.get(&node).is_some_and(Option::is_none)
    }

    /// Restarts the validity of proofs, because this node may have to find new paths before it can get the next
    /// ones. Each proof is renewed only once, or a node that freezes often would never declare its peer down.
    pub(super) fn renew_liveness_proofs_after_freeze(&mut self, gap: Duration) {
        let renewed_expiry = self.now + self.timing.thaw_grace + LIVENESS_PROOF_TTL;
        self.next_overdue_proof_probe_at = self.now;
        let renewed_before = std::mem::take(&mut self.peers_with_renewed_proofs);
        for (node, until) in &mut self.liveness_proof_expiries {
            *until = until.map(|at| if renewed_before.contains(node) { at + gap } else { renewed_expiry });
            self.peers_with_renewed_proofs.insert(*node);
        }
    }

    pub(super) fn next_proof_timeout(&self) -> Option<Mono> {
        let expiry = *self.liveness_proof_expiries.values().flatten().min()?;
        let overdue_at = Mono(0) + expiry.since(Mono(0) + OVERDUE_PROOF_PROBE_PERIOD);
        Some(overdue_at.max(self.next_overdue_proof_probe_at).min(expiry))
    }

    pub(super) fn probe_peers_with_overdue_proofs(&mut self) {
        if self.now < self.next_overdue_proof_probe_at {
            return;
        }
        let limit = self.now + OVERDUE_PROOF_PROBE_PERIOD;
        let overdue = self.liveness_proof_expiries.iter().filter(|(_, at)| at.is_some_and(|at| at <= limit));
        for node in overdue.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.next_overdue_proof_probe_at = self.now + OVERDUE_PROOF_PROBE_INTERVAL;
            self.send_probe(node);
        }
    }

    /// Expires the liveness proofs that are due. A peer that is also a live member returns to normal failure
    /// detection. Any other peer counts as lost, and is declared down at the next evaluation.
    pub(super) fn expire_liveness_proofs(&mut self) {
        let now = self.now;
        // Evaluation may have been paused when an earlier proof expired.
        self.must_reevaluate_suspected_peers |= self.liveness_proof_expiries.values().any(Option::is_none);
        let expired =
            self.liveness_proof_expiries.iter().filter(|(_, until)| until.is_some_and(|until| until <= now));
        for node in expired.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.must_reevaluate_suspected_peers = true;
            let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.is_alive()) else {
                self.liveness_proof_expiries.insert(node, None);
                continue;
            };
            self.liveness_proof_expiries.remove(&node);
            if !peer.is_suspect() {
                peer.is_suspect_event_emitted = false;
                let generation = peer.generation;
                self.emit_event(Event::Up { node, generation, came: false });
            }
        }
    }

    /// Declares down all peers whose liveness proofs have expired.
    pub(super) fn declare_down_peers_with_expired_proofs(&mut self) {
        let expired: Vec<_> =
            self.liveness_proof_expiries.extract_if(.., |_, until| until.is_none()).collect();
        for (node, _) in expired {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.clear_suspicion();
            (peer.status, peer.next_probe_at, peer.down_since) = (PeerStatus::Down, None, Some(self.now));
            let generation = peer.generation;
            self.next_down_peer_probe_at =
                self.next_down_peer_probe_at.max(self.now + self.timing.announce_min);
            self.peers_needing_timer_update.push(node);
            self.emit_event(Event::Down { node, generation, cause: DownCause::Swim });
        }
    }
}
