//! Decides when a member is down, based on its watchers' reports that it is unresponsive (verdicts). Also
//! tracks whether this node suspects that it is itself isolated.

use super::identity::SwimIdentity;
use super::peer::{Peer, PeerStatus};
use super::wire::{Frame, UnresponsiveReport};
use super::{DownCause, Event, Membership, Timing};
use foca::State;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId};
use rand::RngExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// Minimum zone size at which this node may suspect that it is itself isolated. With only three members, the
/// other two may really have failed.
const ZONE_SIZE_MIN_TO_SUSPECT_ISOLATION: usize = 4;
/// Minimum interval between connectivity checks, in which this node probes other peers after one has gone
/// missing.
const CONNECTIVITY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Number of other peers that this node probes to check its own connectivity when one peer is missing. If
/// several are missing, all peers are probed.
const CONNECTIVITY_CHECK_PEERS: usize = 16;
/// Time for which a peer counts as recently seen. A connectivity check does not probe such peers.
const RECENTLY_SEEN_WINDOW: Duration = Duration::from_millis(500);
/// Minimum interval at which a watcher repeats its report that a node is unresponsive. The watcher repeats
/// the report after each probe that gets no response.
const UNRESPONSIVE_REPORT_INTERVAL: Duration = Duration::from_millis(900);
/// Number of watchers that must report a member as unresponsive for it to be declared down.
const UNRESPONSIVE_REPORTS_REQUIRED: usize = 2;

/// The state that tracks suspected isolation: whether this node, rather than its peers, may have lost
/// connectivity.
#[derive(Debug, Default)]
pub(super) struct IsolationState {
    isolation_suspected_since: Option<Mono>,
    /// The time at which the last period of suspected isolation timed out. Peers lost up to this time have
    /// been evaluated, and do not count as evidence of isolation again.
    last_suspicion_timed_out_at: Mono,
    /// The end of the pause that follows a process freeze. No member is declared down before this time.
    down_decisions_paused_until: Mono,
    /// Peers that have not yet responded to the current connectivity check.
    peers_yet_to_respond: BTreeSet<NodeId>,
    last_connectivity_check: Option<(Mono, usize)>,
}

impl IsolationState {
    pub(super) fn is_suspected(&self) -> bool {
        self.isolation_suspected_since.is_some()
    }

    pub(super) fn suspicion_deadline(&self, timing: &Timing) -> Option<Mono> {
        self.isolation_suspected_since.map(|since| since + timing.doubt_max)
    }

    pub(super) fn remove_peer(&mut self, node: NodeId) {
        self.peers_yet_to_respond.remove(&node);
    }

    /// Postpones decisions to declare members down until `resume_at`, after the process was frozen for `gap`.
    pub(super) fn pause_down_decisions_until(&mut self, resume_at: Mono, gap: Duration) {
        self.down_decisions_paused_until = resume_at;
        self.peers_yet_to_respond.clear();
        self.isolation_suspected_since = self.isolation_suspected_since.map(|since| since + gap);
    }
}

impl Membership {
    /// Returns whether decisions to declare members down must be postponed.
    pub(super) fn are_down_decisions_paused(&self) -> bool {
        self.isolation.is_suspected()
            || !self.isolation.peers_yet_to_respond.is_empty()
            || self.now < self.isolation.down_decisions_paused_until
    }

    /// Marks a peer as missing after a whole round of probes got no response.
    pub(super) fn mark_missing(&mut self, node: NodeId) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let is_new_suspect = !std::mem::replace(&mut peer.is_suspect_event_emitted, true);
        let first = peer.unresponsive_since.is_none();
        peer.unresponsive_since.get_or_insert(now);
        self.isolation.peers_yet_to_respond.remove(&node);
        if is_new_suspect {
            self.emit_event(Event::Suspect { node });
        }
        if first {
            let missing = self
                .peers
                .values()
                .filter(|peer| peer.is_alive() && peer.unresponsive_since.is_some())
                .count();
            self.check_own_connectivity(if missing > 1 { usize::MAX } else { CONNECTIVITY_CHECK_PEERS });
        }
        self.update_isolation_suspicion();
        self.probe_other_watchers(node);
        self.must_reevaluate_suspected_peers = true;
    }

    /// Re-evaluates whether this node is isolated, after contact with a peer that may have been missing.
    pub(super) fn update_isolation_on_peer_seen(&mut self, node: NodeId) {
        if self.isolation.peers_yet_to_respond.remove(&node) && self.isolation.peers_yet_to_respond.is_empty()
        {
            self.must_reevaluate_suspected_peers = true;
        }
        if self.isolation.is_suspected() {
            self.update_isolation_suspicion();
        }
    }

    /// Probes up to `peer_limit` peers that were not seen recently, to find out whether this node itself has
    /// lost connectivity.
    fn check_own_connectivity(&mut self, peer_limit: usize) {
        let now = self.now;
        if self
            .isolation
            .last_connectivity_check
            .is_some_and(|(at, last)| now.since(at) < CONNECTIVITY_CHECK_INTERVAL && last >= peer_limit)
        {
            return;
        }
        self.isolation.last_connectivity_check = Some((now, peer_limit));
        let mut live = self.live_peers();
        if !live.is_empty() {
            let first = self.rng.random_range(0..live.len());
            live.rotate_left(first);
        }
        for node in live.into_iter().take(peer_limit) {
            let Some(peer) = self.peers.get(&node) else { continue };
            let recently_seen = peer.last_seen.is_some_and(|at| now.since(at) < RECENTLY_SEEN_WINDOW);
            if peer.unresponsive_since.is_none() && !recently_seen {
                self.isolation.peers_yet_to_respond.insert(node);
                self.start_probe_round(node);
            }
        }
    }

    /// Probes the other watchers of `node`. One watcher's report is not enough to declare `node` down, so
    /// this node must find out whether the other watchers have failed too.
    fn probe_other_watchers(&mut self, node: NodeId) {
        let watchers = self.watcher_ring.watchers_of(node);
        if !watchers.contains(&self.local_id) {
            return;
        }
        for watcher in watchers {
            let Some(peer) = self.peers.get(&watcher) else { continue };
            let recently_seen =
                peer.last_seen.is_some_and(|at| self.now.since(at) < self.timing.lan.patience);
            if peer.is_alive() && peer.unresponsive_since.is_none() && !recently_seen {
                self.start_probe_round(watcher);
            }
        }
    }

    /// Returns the watchers of `node` that recently reported it as unresponsive. Reports from other members
    /// are ignored; otherwise two malicious members could have every node declared down.
    fn watchers_reporting_unresponsive(&self, node: NodeId, peer: &Peer) -> Vec<NodeId> {
        if peer.unresponsive_reports.is_empty() {
            return Vec::new();
        }
        let has_verdict = |watcher: &NodeId| {
            peer.unresponsive_reports.has_recent_from(*watcher, self.now, self.timing.verdict_window)
        };
        self.watcher_ring.watchers_of(node).into_iter().filter(has_verdict).collect()
    }

    /// Returns whether a member is unresponsive, according to either this node's probes or the reports of two
    /// watchers. The reports must count here. Otherwise they could get half the mesh declared down before
    /// this node began to suspect its own isolation.
    fn is_peer_lost(&self, node: NodeId, peer: &Peer) -> bool {
        peer.is_alive()
            && (peer.unresponsive_since.is_some()
                || self.watchers_reporting_unresponsive(node, peer).len() >= UNRESPONSIVE_REPORTS_REQUIRED)
            && !self.is_seen_indirectly(node)
    }

    /// Starts or stops suspecting that this node is isolated, depending on the share of peers that are lost.
    pub(super) fn update_isolation_suspicion(&mut self) {
        let (now, evaluated_until, window) =
            (self.now, self.isolation.last_suspicion_timed_out_at, self.timing.doubt_window);
        let just_lost = |peer: &Peer| {
            peer.status == PeerStatus::Down
                && peer.down_since.is_some_and(|at| at > evaluated_until && now.since(at) <= window)
        };
        let is_counted = |(node, peer): &(&NodeId, &Peer)| {
            peer.is_alive() || just_lost(peer) || self.is_seen_indirectly(**node)
        };
        let others = self.peers.iter().filter(is_counted).count();
        let is_lost = |(node, peer): &(&NodeId, &Peer)| {
            self.is_peer_lost(**node, peer)
                || self.has_expired_liveness_proof(**node)
                || (just_lost(peer) && !self.has_valid_liveness_proof(**node))
        };
        let lost = self.peers.iter().filter(is_lost).count();
        let doubtful = others + 1 >= ZONE_SIZE_MIN_TO_SUSPECT_ISOLATION
            && lost * 2 > others
            && !plant::on(Plant::SelfDoubtOff);
        match (self.isolation.isolation_suspected_since, doubtful) {
            (None, true) => {
                self.isolation.isolation_suspected_since = Some(now);
                self.emit_event(Event::SelfDoubt { on: true });
            }
            (Some(_), false) => {
                self.isolation.isolation_suspected_since = None;
                self.must_reevaluate_suspected_peers = true;
                self.emit_event(Event::SelfDoubt { on: false });
            }
            _ => {}
        }
    }

    /// Ends the period of suspected isolation if it has reached its deadline, and declares down all members
    /// that are still lost.
    pub(super) fn expire_isolation_suspicion(&mut self) {
        if self.isolation.suspicion_deadline(&self.timing).is_none_or(|end| self.now < end) {
            return;
        }
        (self.isolation.isolation_suspected_since, self.isolation.last_suspicion_timed_out_at) =
            (None, self.now);
        self.emit_event(Event::SelfDoubt { on: false });
        let lost = self.peers.iter().filter(|(node, peer)| self.is_peer_lost(**node, peer));
        let lost: Vec<(NodeId, DownCause)> = lost
            .map(|(node, peer)| match peer.unresponsive_since {
                Some(_) => (*node, DownCause::Swim),
                None => (
                    *node,
                    DownCause::Watchers { verdicts: self.watchers_reporting_unresponsive(*node, peer) },
                ),
            })
            .collect();
        for (node, cause) in lost {
            self.declare_down(node, cause);
        }
        self.declare_down_peers_with_expired_proofs();
        self.isolation.last_suspicion_timed_out_at = self.now;
    }

    /// Re-evaluates whether this node is isolated, then decides for each member that is missing or reported
    /// as unresponsive whether it is down.
    pub(super) fn decide_which_suspects_are_down(&mut self) {
        self.update_isolation_suspicion();
        if !self.are_down_decisions_paused() {
            self.declare_down_peers_with_expired_proofs();
        }
        let suspects: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| {
                peer.is_alive()
                    && (peer.unresponsive_since.is_some() || !peer.unresponsive_reports.is_empty())
            })
            .map(|(node, _)| *node)
            .collect();
        for node in suspects {
            self.decide_if_peer_is_down(node);
            if self.must_reevaluate_suspected_peers {
                // Each failure changes the ring, so check for isolation again before evaluating the next
                // suspect.
                return;
            }
        }
    }

    /// Decides whether a member is down. Two colluding watchers can have a live member declared down; the
    /// member then renews its generation and returns shortly afterwards.
    fn decide_if_peer_is_down(&mut self, node: NodeId) {
        if self.are_down_decisions_paused() || self.is_seen_indirectly(node) {
            return;
        }
        let now = self.now;
        let watchers = self.watcher_ring.watchers_of(node);
        let Some(peer) = self.peers.get(&node) else { return };
        if !peer.is_alive() {
            return;
        }
        let missing = peer.unresponsive_since.is_some();
        if missing
            && watchers.contains(&self.local_id)
            && !peer.unresponsive_reports.has_recent_from(self.local_id, now, UNRESPONSIVE_REPORT_INTERVAL)
        {
            self.broadcast_unresponsive_report(node);
        }
        let Some(peer) = self.peers.get(&node) else { return };
        let verdicts = self.watchers_reporting_unresponsive(node, peer);
        let reachable_watchers =
            watchers.iter().filter(|watcher| self.is_watcher_reachable(**watcher)).count();
        // Two verdicts are required. This node's own suffices if no other watcher is reachable.
        let required = if plant::on(Plant::OneVerdictSuffices) { 1 } else { UNRESPONSIVE_REPORTS_REQUIRED };
        if verdicts.len() >= required
            || (reachable_watchers == 1 && missing && verdicts.contains(&self.local_id))
        {
            self.declare_down(node, DownCause::Watchers { verdicts });
        } else if missing {
            // This node's failed probes suffice if a live member also reports the peer as down.
            let reported_down = peer
                .down_reports
                .recent_senders(now, self.timing.verdict_window)
                .any(|member| self.is_alive(member));
            if reported_down {
                self.declare_down(node, DownCause::Swim);
            }
        }
    }

    /// Returns whether a watcher still counts as reachable. A watcher that has been missing for longer than
    /// the grace period must not block the decision forever.
    fn is_watcher_reachable(&self, watcher: NodeId) -> bool {
        let grace = self.timing.unreachable_grace;
        let missing = self.peers.get(&watcher).and_then(|peer| peer.unresponsive_since);
        missing.is_none_or(|since| self.now.since(since) < grace)
    }

    fn broadcast_unresponsive_report(&mut self, node: NodeId) {
        let (now, me, generation) = (self.now, self.local_id, self.generation());
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.unresponsive_reports.record_report(me, now);
        let subject = SwimIdentity { node, generation: peer.generation };
        let frame = Frame::UnresponsiveReport(UnresponsiveReport {
            sender_generation: generation,
            unresponsive_node: subject,
        })
        .encode();
        for to in self.live_peers() {
            if to != node {
                self.send(to, frame.clone());
            }
        }
    }

    /// Retracts this node's report that `subject` is unresponsive. Without retraction, two watchers that lose
    /// contact with a node at different times could together get it declared down.
    ///
    /// A node that is unresponsive to only one watcher at a time is therefore never declared down. Each such
    /// outage costs that watcher two messages to every member.
    pub(super) fn retract_unresponsive_report(&mut self, subject: SwimIdentity) {
        let frame = Frame::ReportRetraction(UnresponsiveReport {
            sender_generation: self.generation(),
            unresponsive_node: subject,
        })
        .encode();
        for to in self.live_peers() {
            if to != subject.node {
                self.send(to, frame.clone());
            }
        }
    }

    fn declare_down(&mut self, node: NodeId, cause: DownCause) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if !peer.is_alive() {
            return;
        }
        peer.clear_suspicion();
        (peer.status, peer.next_probe_at, peer.down_since) = (PeerStatus::Down, None, Some(self.now));
        let generation = peer.generation;
        self.next_down_peer_probe_at = self.next_down_peer_probe_at.max(self.now + self.timing.announce_min);
        self.watcher_ring.remove(node);
        self.isolation.peers_yet_to_respond.remove(&node);
        self.swim.set_member_state(SwimIdentity { node, generation }, 0, State::Down);
        self.peers_needing_timer_update.push(node);
        self.emit_event(Event::Down { node, generation, cause });
        // Notify the node, in case it is still alive.
        self.send_down_notice(node, generation);
        self.update_watchers_and_watched_peers();
        // The node may have been a watcher whose missing verdict blocked the decision on another member.
        self.must_reevaluate_suspected_peers = true;
    }

    /// Declares a member down after SWIM's suspicion timer has expired.
    pub(super) fn handle_swim_down(&mut self, id: SwimIdentity) {
        if self.peers.get(&id.node).is_some_and(|peer| peer.generation == id.generation) {
            self.declare_down(id.node, DownCause::Swim);
        }
    }
}
