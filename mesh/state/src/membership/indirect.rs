//! Peers that are provably alive although this node has no usable link to them.
//!
//! The proof is a response that the peer signed and other members passed on, so it is the peer's own
//! statement and not a rumour. While it holds, the peer is reported as a suspect that counts as alive,
//! whatever its status. Only peers that were heard directly are on the ring of watchers.

use super::identity::Identity;
use super::peer::Status;
use super::{DownCause, Event, Membership};
use orbweave_model::{Mono, NodeId};
use std::time::Duration;

/// How long one proof holds. Proofs arrive every two seconds, so one may be lost.
const PROOF_HOLDS: Duration = Duration::from_secs(5);

impl Membership {
    /// Records a proof that a peer is alive and has no usable link. For five seconds the peer counts as
    /// alive and is not judged. Unknown peers and peers that left are ignored.
    #[doc(hidden)]
    pub fn heard_indirectly(&mut self, now: Mono, node: NodeId) {
        if self.left || self.peers.get(&node).is_none_or(|peer| peer.status == Status::Left) {
            return;
        }
        self.wake_up(now);
        let (now, me, window) = (self.now, self.me, self.timing.verdict_window);
        let before = self.indirect.insert(node, Some(now + PROOF_HOLDS));
        self.rejudge |= before.flatten().is_none();
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let (generation, is_member) = (peer.generation, peer.is_alive());
        let was_accused = peer.verdicts.spoke(me, now, window);
        let is_reported = is_member && std::mem::replace(&mut peer.told_suspect, true);
        // Verdicts older than the proof are wrong.
        peer.verdicts.clear();
        peer.claims.clear();
        if was_accused {
            self.retract_verdict(Identity { node, generation });
        }
        if before.is_none() {
            if is_member {
                // A response to this probe shows that the link works again.
                self.begin_round(node);
            } else {
                self.tell(Event::Up { node, generation, came: true });
            }
            if !is_reported {
                self.tell(Event::Suspect { node });
            }
        }
        self.settle();
    }

    /// Whether a peer counts as alive by a proof from [`heard_indirectly`](Self::heard_indirectly).
    #[doc(hidden)]
    pub fn is_heard_indirectly(&self, node: NodeId) -> bool {
        self.indirect.contains_key(&node)
    }

    /// Whether any peer is [heard indirectly](Self::is_heard_indirectly).
    #[doc(hidden)]
    pub fn hears_any_indirectly(&self) -> bool {
        !self.indirect.is_empty()
    }

    /// Whether a peer counts as alive only because of such a proof: nothing should be routed to it.
    #[doc(hidden)]
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.is_heard_indirectly(node)
            && self.peers.get(&node).is_some_and(|peer| !peer.is_alive() || peer.missing_since.is_some())
    }

    pub(super) fn has_proof(&self, node: NodeId) -> bool {
        self.indirect.get(&node).is_some_and(Option::is_some)
    }

    /// Whether a peer that was only heard indirectly has fallen silent, and is yet to be declared down.
    pub(super) fn has_lapsed(&self, node: NodeId) -> bool {
        self.indirect.get(&node).is_some_and(Option::is_none)
    }

    pub(super) fn next_proof_expiry(&self) -> Option<Mono> {
        self.indirect.values().flatten().min().copied()
    }

    /// A member whose proof expired is judged like any other again. Any other peer is lost.
    pub(super) fn expire_proofs(&mut self) {
        let now = self.now;
        // Judging may have been on hold when a proof lapsed.
        self.rejudge |= self.indirect.values().any(Option::is_none);
        let expired = self.indirect.iter().filter(|(_, until)| until.is_some_and(|until| until <= now));
        for node in expired.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.rejudge = true;
            let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.is_alive()) else {
                self.indirect.insert(node, None);
                continue;
            };
            self.indirect.remove(&node);
            if !peer.is_suspect() {
                peer.told_suspect = false;
                let generation = peer.generation;
                self.tell(Event::Up { node, generation, came: false });
            }
        }
    }

    /// Declares the peers down whose proofs lapsed.
    pub(super) fn declare_lapsed_down(&mut self) {
        let lapsed: Vec<_> = self.indirect.extract_if(.., |_, until| until.is_none()).collect();
        for (node, _) in lapsed {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.clear_doubts();
            (peer.status, peer.next_probe, peer.down_at) = (Status::Down, None, Some(self.now));
            let generation = peer.generation;
            self.next_down_probe = self.next_down_probe.max(self.now + self.timing.announce_min);
            self.touched.push(node);
            self.tell(Event::Down { node, generation, cause: DownCause::Swim });
        }
    }
}
