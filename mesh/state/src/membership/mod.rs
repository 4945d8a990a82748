//! Zone membership and failure detection, using SWIM and heartbeats. A node that loses contact with most of
//! its peers suspects that it is itself isolated, and delays declaring them down.
//!
//! The failure detector combines three sources of evidence:
//!
//! - **Watchers.** The next three live nodes on a hash ring receive a node's heartbeats, and probe the node
//!   when the heartbeats stop. Reports (*verdicts*) from two watchers that it is unresponsive mark it down.
//!   This is the fast path.
//! - **SWIM** (`foca`): random probes, indirect probes and gossip. SWIM covers the case in which the watchers
//!   fail together with the node that they watch.
//! - **Direct contact.** Any datagram from a peer proves that the peer is alive, and clears all local
//!   suspicion of it.
//!
//! One member's report about another is never trusted alone: gossip only makes this node probe the peer
//! itself. A node's statements about itself are trusted, because the link authenticates them. Down is final
//! for one *generation* of a node. A node that restarts, or learns that it was declared down, moves to the
//! next generation ([`Event::Renewed`]).
//!
//! Usage: call one method that takes `now`, or one mutator; call [`Membership::poll_output`] until it returns
//! `None`; then sleep until [`Membership::next_timeout`].
//!
//! ```
//! use orbweave_model::{Mono, NodeId};
//! use orbweave_state::membership::{Event, Membership, MembershipConfig, Output, Timing};
//!
//! let node = |n: u8| MembershipConfig { me: NodeId([n; 32]), generation: 1, seed: [n; 32], timing: Timing::default() };
//! let now = Mono(0);
//! let (mut a, mut b) = (Membership::new(node(1), now), Membership::new(node(2), now));
//!
//! a.announce(now, NodeId([2; 32]));
//! while let Some(output) = a.poll_output() {
//!     if let Output::Send { bytes, .. } = output {
//!         b.handle_datagram(now, NodeId([1; 32]), &bytes).unwrap();
//!     }
//! }
//! assert!(b.is_alive(NodeId([1; 32])));
//! assert!(matches!(b.poll_output(), Some(Output::Event(Event::Up { .. }))));
//! ```

mod heartbeat;
mod identity;
mod indirect;
mod peer;
mod probe;
mod receive;
mod ring;
mod swim;
mod timing;
mod verdict;
mod wire;

#[cfg(test)]
mod tests;

pub use ring::WATCHERS;
pub use timing::{Timing, WatchTiming};
pub use wire::{DatagramError, LOAD_BYTES_MAX};

use identity::SwimIdentity;
use orbweave_model::{Mono, NodeId, Wall, limit};
use peer::{Peer, PeerStatus};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ring::WatcherRing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use swim::Swim;
use verdict::IsolationState;
use wire::{Frame, LeaveNotice};

/// Bytes reserved in each datagram for the framing that the caller adds around a membership message.
const CALLER_FRAMING_BYTES: usize = 16;
/// Maximum size of a message in [`Output::Send`], chosen so that the framed message fits in a datagram.
pub const MESSAGE_BYTES_MAX: usize = limit::DATAGRAM_BYTES_MAX - CALLER_FRAMING_BYTES;

/// Initial configuration of a [`Membership`].
#[derive(Debug, Clone)]
pub struct MembershipConfig {
    /// ID of this node.
    pub me: NodeId,
    /// Generation of this node, from its signed record. Increases with each start.
    pub generation: u64,
    /// Seed of all random choices.
    pub seed: [u8; 32],
    /// Timeouts and intervals.
    pub timing: Timing,
}

/// The state of a member, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The member has been seen, and has not gone missing since.
    Alive,
    /// The member counts as alive, but does not respond to this node.
    Suspect,
    /// The member is on scheduled links and is between contacts, so it is unreachable as planned.
    Dark {
        /// Start of the member's next contact, if one is due soon.
        until: Option<Wall>,
    },
    /// The member is on scheduled links and was not seen during a planned contact. It still counts as alive.
    Overdue,
    /// The member was declared down. This is final for its generation.
    Down,
    /// The member left deliberately.
    Left,
    /// The node has never been seen, or has been removed from the member table.
    Unknown,
}

/// The reason why a node was declared down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownCause {
    /// The node responded neither to SWIM's probes nor to this node's own.
    Swim,
    /// Enough of the members that monitor the node's heartbeats (its watchers) reported it as unresponsive.
    Watchers {
        /// The watchers that reported the node as unresponsive.
        verdicts: Vec<NodeId>,
    },
}

/// A change in membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node is alive. Emitted in three cases: the node is new, it is no longer suspected, or it has
    /// returned with a higher generation. A higher generation ends the old one without a `Down` event.
    Up {
        /// The node that is alive.
        node: NodeId,
        /// The node's current generation.
        generation: u64,
        /// Whether the node did not count as alive before this event. False if it was merely suspected, or if
        /// a new generation replaced a live one.
        came: bool,
    },
    /// A node does not respond to this node. It still counts as alive.
    Suspect {
        /// The unresponsive node.
        node: NodeId,
    },
    /// A node was declared down. This is final for its generation.
    Down {
        /// The node that is down.
        node: NodeId,
        /// The generation that was declared down.
        generation: u64,
        /// The evidence for the decision.
        cause: DownCause,
    },
    /// A node announced that it is leaving.
    Left {
        /// The node that left.
        node: NodeId,
    },
    /// This node was declared down and moved to a new generation. The caller must publish a new node record
    /// with that generation.
    Renewed {
        /// The new generation of this node.
        generation: u64,
    },
    /// This node started or stopped suspecting that it is itself isolated. It suspects isolation when it
    /// loses contact with more than half of its peers at about the same time, and declares no member down
    /// while in that state.
    SelfDoubt {
        /// True if this node started to suspect that it is isolated, false if the suspicion ended.
        on: bool,
    },
}

/// An action or notification for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// A message to send over the authenticated link to a node. If there is no link, the caller may drop the
    /// message or dial the node.
    Send {
        /// The destination node.
        to: NodeId,
        /// The message, at most [`MESSAGE_BYTES_MAX`] bytes long.
        bytes: Vec<u8>,
    },
    /// A change in membership.
    Event(Event),
}

/// The members of one zone, as seen from one node. See the [module documentation](self).
pub struct Membership {
    timing: Timing,
    now: Mono,
    local_id: NodeId,
    has_left: bool,
    swim: Swim,
    peers: BTreeMap<NodeId, Peer>,
    /// Peers that have been declared down.
    down_peers: BTreeSet<NodeId>,
    /// Expiry times of the [liveness proofs](indirect) of peers without a usable link. A proof is a signed
    /// probe response relayed by other members. The value is `None` once the proof has expired.
    liveness_proof_expiries: BTreeMap<NodeId, Option<Mono>>,
    next_overdue_proof_probe_at: Mono,
    /// The peers whose last proof was already renewed after a freeze.
    peers_with_renewed_proofs: BTreeSet<NodeId>,
    watcher_ring: WatcherRing,
    /// Peers whose heartbeats this node monitors.
    watched_peers: BTreeSet<NodeId>,
    /// The peers that monitor this node's heartbeats, each with the time at which its next heartbeat is due.
    watchers: Vec<(NodeId, Mono)>,
    removed_nodes: BTreeSet<NodeId>,
    rng: Xoshiro256PlusPlus,
    outputs: VecDeque<Output>,
    peer_timers: BTreeSet<(Mono, NodeId)>,
    /// Peers whose timers may have changed. May contain duplicates.
    peers_needing_timer_update: Vec<NodeId>,
    swim_timers: BTreeMap<(Mono, u64), foca::Timer<SwimIdentity>>,
    swim_timer_sequence_number: u64,
    /// SWIM's gossip timer, held here instead of being scheduled while there are no updates to gossip.
    paused_gossip_timer: Option<foca::Timer<SwimIdentity>>,
    indirect_probe_delay: Duration,
    own_load_report: Vec<u8>,
    load_report_version: u64,
    /// A measure of how overloaded this node is, which rises with late timers and late responses. 0 is
    /// healthy; each point lengthens this node's timeouts by 50 %.
    local_overload_score: u32,
    isolation: IsolationState,
    must_reevaluate_suspected_peers: bool,
    peers_reporting_this_node_down: BTreeSet<NodeId>,
    generation_incremented_at: Option<Mono>,
    next_down_peer_probe_at: Mono,
    last_probed_down_peer: Option<NodeId>,
}

impl Membership {
    /// Creates the membership state of a node that has no peers yet.
    pub fn new(config: MembershipConfig, now: Mono) -> Self {
        let MembershipConfig { me, generation, seed, timing } = config;
        let derive_rng =
            |purpose: &[u8]| Xoshiro256PlusPlus::from_seed(*blake3::keyed_hash(&seed, purpose).as_bytes());
        let mut ring = WatcherRing::default();
        ring.insert(me);
        Self {
            now,
            local_id: me,
            has_left: false,
            swim: Swim::new(SwimIdentity { node: me, generation }, &timing, derive_rng(b"swim")),
            peers: BTreeMap::new(),
            down_peers: BTreeSet::new(),
            liveness_proof_expiries: BTreeMap::new(),
            next_overdue_proof_probe_at: Mono(0),
            peers_with_renewed_proofs: BTreeSet::new(),
            watcher_ring: ring,
            watched_peers: BTreeSet::new(),
            watchers: Vec::new(),
            removed_nodes: BTreeSet::new(),
            rng: derive_rng(b"membership"),
            outputs: VecDeque::new(),
            peer_timers: BTreeSet::new(),
            peers_needing_timer_update: Vec::new(),
            swim_timers: BTreeMap::new(),
            swim_timer_sequence_number: 0,
            paused_gossip_timer: None,
            indirect_probe_delay: timing.swim_timeout_min,
            own_load_report: Vec::new(),
            load_report_version: 0,
            local_overload_score: 0,
            isolation: IsolationState::default(),
            must_reevaluate_suspected_peers: false,
            peers_reporting_this_node_down: BTreeSet::new(),
            generation_incremented_at: None,
            next_down_peer_probe_at: now + timing.down_probe_period,
            last_probed_down_peer: None,
            timing,
        }
    }

    /// Returns whether `node` counts as alive. Suspects count as alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        if node == self.local_id {
            return !self.has_left;
        }
        self.peers.get(&node).is_some_and(Peer::is_alive) || self.is_seen_indirectly(node)
    }

    /// Returns all nodes that count as alive, including this node, ordered by ID.
    pub fn alive(&self) -> impl Iterator<Item = NodeId> {
        let live = |(node, peer): (&NodeId, &Peer)| {
            (peer.is_alive() || self.is_seen_indirectly(*node)).then_some(*node)
        };
        let me = (!self.has_left).then_some(self.local_id);
        self.peers
            .range(..self.local_id)
            .filter_map(live)
            .chain(me)
            .chain(self.peers.range(self.local_id..).filter_map(live))
    }

    /// Returns the state of `node`, as seen from this node.
    pub fn state(&self, node: NodeId) -> MemberState {
        if node == self.local_id {
            return if self.has_left { MemberState::Left } else { MemberState::Alive };
        }
        match self.peers.get(&node) {
            None => MemberState::Unknown,
            Some(_) if self.is_seen_indirectly(node) => MemberState::Suspect,
            Some(peer) => match peer.status {
                PeerStatus::NotYetSeen => MemberState::Unknown,
                PeerStatus::Alive if peer.is_suspect() => MemberState::Suspect,
                PeerStatus::Alive => MemberState::Alive,
                PeerStatus::Down => MemberState::Down,
                PeerStatus::Left => MemberState::Left,
            },
        }
    }

    /// Returns the generation of this node.
    pub fn generation(&self) -> u64 {
        self.swim.local_identity().generation
    }

    /// Returns the latest known generation of `node`.
    pub fn generation_of(&self, node: NodeId) -> Option<u64> {
        if node == self.local_id {
            Some(self.generation())
        } else {
            self.peers.get(&node).map(|peer| peer.generation)
        }
    }

    /// Returns whether this node suspects that it is itself isolated, because it lost contact with most of
    /// its peers. It declares no member down while in that state.
    pub fn in_self_doubt(&self) -> bool {
        self.isolation.is_suspected()
    }

    /// Returns the nodes that monitor the heartbeats of `node`, according to this node's view of the hash
    /// ring.
    pub fn watchers_of(&self, node: NodeId) -> Vec<NodeId> {
        self.watcher_ring.watchers_of(node)
    }

    /// Returns when `node` was last seen.
    pub fn heard_at(&self, node: NodeId) -> Option<Mono> {
        self.peers.get(&node)?.last_seen
    }

    /// Returns the latest load report from `node` and the time of its arrival. Load reports are piggybacked
    /// on heartbeats.
    pub fn load_of(&self, node: NodeId) -> Option<(&[u8], Mono)> {
        self.peers.get(&node)?.load_report.as_deref().map(|(load, at)| (load.as_slice(), *at))
    }

    /// Sets this node's load report. A report longer than [`LOAD_BYTES_MAX`] bytes is ignored.
    pub fn set_load(&mut self, load: Vec<u8>) {
        if load.len() <= LOAD_BYTES_MAX && load != self.own_load_report {
            self.own_load_report = load;
            self.load_report_version += 1;
        }
    }

    /// Sets the round-trip time to `node` from an external measurement, such as the link's.
    pub fn set_rtt(&mut self, node: NodeId, rtt: Duration) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.rtt = Some(rtt);
        }
    }

    /// Announces this node to the node `to`, and retries until that node becomes a member or is removed with
    /// [`forget`](Self::forget).
    pub fn announce(&mut self, now: Mono, to: NodeId) {
        self.set_now(now);
        if to == self.local_id || self.has_left {
            return;
        }
        self.removed_nodes.remove(&to);
        if !self.make_room_in_peer_table(to) {
            return;
        }
        let backoff = self.timing.announce_min;
        let peer = self.peers.entry(to).or_insert_with(|| Peer::new_not_yet_seen(0, backoff));
        match peer.status {
            PeerStatus::NotYetSeen => {
                (peer.needs_announcements, peer.announce_backoff, peer.probe_round) = (true, backoff, None);
                self.probe_not_yet_seen_peer(to);
            }
            PeerStatus::Down => self.send_probe(to),
            PeerStatus::Alive | PeerStatus::Left => {}
        }
        self.process_pending_actions_and_timers();
    }

    /// Records `generation`, taken from the signed record of `node`. This ends any older generation of
    /// `node`; the signature ensures that no other node can forge a newer generation. If `node` is not yet a
    /// member, starts probing it.
    pub fn set_known_generation(&mut self, node: NodeId, generation: u64) {
        if node == self.local_id || self.has_left {
            return;
        }
        self.removed_nodes.remove(&node);
        if !self.make_room_in_peer_table(node) {
            return;
        }
        let backoff = self.timing.announce_min;
        // Many nodes learn of a new node at the same time, so stagger their probes.
        let soon = self.now + self.random_jitter(backoff) + backoff / 4;
        let peer = self.peers.entry(node).or_insert_with(|| Peer::new_not_yet_seen(0, backoff));
        let is_update = generation > peer.highest_signed_generation
            || (peer.status == PeerStatus::NotYetSeen && peer.next_probe_timer_at().is_none());
        peer.highest_signed_generation = peer.highest_signed_generation.max(generation);
        if is_update && peer.status != PeerStatus::Alive && peer.highest_signed_generation >= peer.generation
        {
            if peer.highest_signed_generation > peer.generation {
                (peer.status, peer.generation) = (PeerStatus::NotYetSeen, peer.highest_signed_generation);
            }
            if peer.status == PeerStatus::NotYetSeen {
                let soon = peer.next_probe_at.map_or(soon, |at| at.min(soon));
                (peer.announce_backoff, peer.probe_round, peer.next_probe_at) = (backoff, None, Some(soon));
            }
        } else if peer.is_alive() && peer.highest_signed_generation > peer.generation {
            self.start_probe_round(node);
        }
        self.peers_needing_timer_update.push(node);
        self.process_pending_actions_and_timers();
    }

    /// Removes a node that was revoked or evicted. Its datagrams are rejected until it is passed to
    /// [`announce`](Self::announce) or [`set_known_generation`](Self::set_known_generation) again.
    pub fn forget(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.remove(&node) {
            self.down_peers.remove(&node);
            self.liveness_proof_expiries.remove(&node);
            self.peer_timers.retain(|(_, other)| *other != node);
            self.watcher_ring.remove(node);
            self.swim.remove_member(SwimIdentity { node, generation: peer.generation });
            self.isolation.remove_peer(node);
            self.update_watchers_and_watched_peers();
        }
        if node != self.local_id && self.removed_nodes.len() < limit::MEMBERS_MAX {
            self.removed_nodes.insert(node);
        }
        self.process_pending_actions_and_timers();
    }

    /// Notifies all live peers that this node is leaving, and stops all further activity.
    pub fn leave(&mut self, now: Mono) {
        self.set_now(now);
        let frame = Frame::Leave(LeaveNotice { sender_generation: self.generation() }).encode();
        for to in self.live_peers() {
            self.send(to, frame.clone());
        }
        self.has_left = true;
        self.peer_timers.clear();
        self.swim_timers.clear();
    }

    /// Returns the next pending output. Drain the outputs after every mutating call.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    pub fn next_timeout(&self) -> Option<Mono> {
        if self.has_left {
            return None;
        }
        let wake = self.peer_timers.first().map(|(at, _)| *at);
        let swim = self.swim_timers.first_key_value().map(|((at, _), _)| *at);
        let down = (!self.down_peers.is_empty()).then_some(self.next_down_peer_probe_at);
        let parts =
            [wake, swim, down, self.next_heartbeat(), self.isolation.suspicion_deadline(&self.timing)];
        parts.into_iter().flatten().chain(self.next_proof_timeout()).min()
    }

    fn set_now(&mut self, now: Mono) {
        self.now = self.now.max(now);
    }

    fn send(&mut self, to: NodeId, bytes: Vec<u8>) {
        self.outputs.push_back(Output::Send { to, bytes });
    }

    fn emit_event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn live_peers(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_alive()).map(|(node, _)| *node).collect()
    }

    /// Returns a random duration shorter than `span`.
    fn random_jitter(&mut self, span: Duration) -> Duration {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX).max(1);
        Duration::from_nanos(self.rng.random_range(0..nanos))
    }

    /// Returns whether the peer table has space for `node`. If the table is full, evicts the peer that went
    /// down or left the earliest.
    fn make_room_in_peer_table(&mut self, node: NodeId) -> bool {
        if self.peers.len() < limit::MEMBERS_MAX || self.peers.contains_key(&node) {
            return true;
        }
        let is_evictable = |peer: &Peer| matches!(peer.status, PeerStatus::Down | PeerStatus::Left);
        let oldest =
            self.peers.iter().filter(|(_, peer)| is_evictable(peer)).min_by_key(|(_, peer)| peer.down_since);
        let Some(oldest) = oldest.map(|(node, _)| *node) else { return false };
        if let Some(peer) = self.peers.remove(&oldest) {
            self.down_peers.remove(&oldest);
            self.liveness_proof_expiries.remove(&oldest);
            self.peer_timers.retain(|(_, other)| *other != oldest);
            self.swim.remove_member(SwimIdentity { node: oldest, generation: peer.generation });
        }
        true
    }

    /// Recomputes this node's watchers and watched peers after the ring has changed.
    fn update_watchers_and_watched_peers(&mut self) {
        self.update_watchers();
        let targets: BTreeSet<NodeId> =
            self.watcher_ring.nodes_watched_by(self.local_id).into_iter().collect();
        let heartbeat_timeout = self.timing.lan.patience;
        let before = std::mem::take(&mut self.watched_peers);
        for &node in before.symmetric_difference(&targets) {
            let first = self.now + self.random_jitter(heartbeat_timeout);
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.is_watched = targets.contains(&node);
            if peer.is_watched {
                peer.next_probe_at = Some(first);
            } else if peer.is_alive() && peer.unresponsive_since.is_none() {
                peer.next_probe_at = None;
            }
            self.peers_needing_timer_update.push(node);
        }
        self.watched_peers = targets;
    }

    /// Completes the work left pending by a public call: drains SWIM's outputs, re-evaluates suspects if
    /// needed, and reschedules the timers of all affected peers.
    fn process_pending_actions_and_timers(&mut self) {
        loop {
            self.process_swim_actions();
            if !std::mem::take(&mut self.must_reevaluate_suspected_peers) {
                break;
            }
            self.decide_which_suspects_are_down();
        }
        self.peers_needing_timer_update.sort_unstable();
        self.peers_needing_timer_update.dedup();
        for node in self.peers_needing_timer_update.drain(..) {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            if peer.status == PeerStatus::Down {
                self.down_peers.insert(node);
            } else {
                self.down_peers.remove(&node);
            }
            let due = peer.next_probe_timer_at();
            if due != peer.timer_due_at {
                if let Some(wake) = std::mem::replace(&mut peer.timer_due_at, due) {
                    self.peer_timers.remove(&(wake, node));
                }
                if let Some(due) = due {
                    self.peer_timers.insert((due, node));
                }
            }
        }
    }
}
