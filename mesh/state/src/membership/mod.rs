//! Zone membership and failure detection, using SWIM, watchers and self-doubt.
//!
//! The failure detector combines three sources of evidence:
//!
//! - **Watchers.** The next three live nodes on a hash ring receive a node's heartbeats, and probe the node
//!   when the heartbeats stop. Verdicts from two watchers mark it down. This is the fast path.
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

use identity::Identity;
use orbweave_model::{Mono, NodeId, Wall, limit};
use peer::{Peer, Status};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ring::Ring;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use swim::Swim;
use verdict::SelfDoubtState;
use wire::{Frame, Leave};

/// Bytes reserved for the framing that the caller adds to each message.
const FRAMING_BYTES: usize = 16;
/// Maximum size of a message in [`Output::Send`], chosen so that the framed message fits in a datagram.
pub const MESSAGE_BYTES_MAX: usize = limit::DATAGRAM_BYTES_MAX - FRAMING_BYTES;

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
    /// The node has never been seen, or has been forgotten.
    Unknown,
}

/// The reason why a node was declared down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownCause {
    /// The node responded neither to SWIM's probes nor to this node's own.
    Swim,
    /// Enough of the node's watchers reported it as unresponsive.
    Watchers {
        /// The watchers that sent a verdict.
        verdicts: Vec<NodeId>,
    },
}

/// A change in membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node is alive. It is new, has returned with a higher generation (which ends the old one without a
    /// `Down` event), or has been cleared of suspicion in the same generation.
    Up {
        /// The node that is alive.
        node: NodeId,
        /// The node's current generation.
        generation: u64,
        /// Whether the node did not count as alive before this event. False if a suspicion ended, or if one
        /// generation replaced another without a `Down` event.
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
    /// Self-doubt started or ended. A node enters self-doubt when it loses contact with more than half of its
    /// peers at about the same time, and declares no member down while in that state.
    SelfDoubt {
        /// True if self-doubt started, false if it ended.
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
    me: NodeId,
    has_left: bool,
    swim: Swim,
    peers: BTreeMap<NodeId, Peer>,
    /// Peers that have been declared down.
    down: BTreeSet<NodeId>,
    /// Peers that are only [seen indirectly](indirect), each with the expiry time of its liveness proof, or
    /// `None` once the proof has expired.
    indirect_proofs: BTreeMap<NodeId, Option<Mono>>,
    ring: Ring,
    /// Peers that this node watches.
    watched_peers: BTreeSet<NodeId>,
    /// Watchers of this node, each with the time of its next heartbeat.
    watchers: Vec<(NodeId, Mono)>,
    forgotten: BTreeSet<NodeId>,
    rng: Xoshiro256PlusPlus,
    outputs: VecDeque<Output>,
    peer_timers: BTreeSet<(Mono, NodeId)>,
    /// Peers whose timers may have changed. May contain duplicates.
    dirty_peers: Vec<NodeId>,
    swim_timers: BTreeMap<(Mono, u64), foca::Timer<Identity>>,
    swim_timer_count: u64,
    /// SWIM's gossip timer, parked here while there are no updates to gossip.
    gossip_timer: Option<foca::Timer<Identity>>,
    indirect_probe_delay: Duration,
    load: Vec<u8>,
    load_version: u64,
    /// Penalty for late timers and late responses. 0 is healthy; each point lengthens this node's timeouts by
    /// 50 %.
    health_penalty: u32,
    doubt: SelfDoubtState,
    needs_evaluation: bool,
    down_notice_senders: BTreeSet<NodeId>,
    renewed_at: Option<Mono>,
    next_down_probe: Mono,
    last_probed_down_peer: Option<NodeId>,
}

impl Membership {
    /// Creates the membership state of a node that has no peers yet.
    pub fn new(config: MembershipConfig, now: Mono) -> Self {
        let MembershipConfig { me, generation, seed, timing } = config;
        let derive_rng =
            |purpose: &[u8]| Xoshiro256PlusPlus::from_seed(*blake3::keyed_hash(&seed, purpose).as_bytes());
        let mut ring = Ring::default();
        ring.insert(me);
        Self {
            now,
            me,
            has_left: false,
            swim: Swim::new(Identity { node: me, generation }, &timing, derive_rng(b"swim")),
            peers: BTreeMap::new(),
            down: BTreeSet::new(),
            indirect_proofs: BTreeMap::new(),
            ring,
            watched_peers: BTreeSet::new(),
            watchers: Vec::new(),
            forgotten: BTreeSet::new(),
            rng: derive_rng(b"membership"),
            outputs: VecDeque::new(),
            peer_timers: BTreeSet::new(),
            dirty_peers: Vec::new(),
            swim_timers: BTreeMap::new(),
            swim_timer_count: 0,
            gossip_timer: None,
            indirect_probe_delay: timing.swim_timeout_min,
            load: Vec::new(),
            load_version: 0,
            health_penalty: 0,
            doubt: SelfDoubtState::default(),
            needs_evaluation: false,
            down_notice_senders: BTreeSet::new(),
            renewed_at: None,
            next_down_probe: now + timing.down_probe_period,
            last_probed_down_peer: None,
            timing,
        }
    }

    /// Returns whether `node` counts as alive. Suspects count as alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        if node == self.me {
            return !self.has_left;
        }
        self.peers.get(&node).is_some_and(Peer::is_alive) || self.is_seen_indirectly(node)
    }

    /// Returns all nodes that count as alive, including this node, ordered by ID.
    pub fn alive(&self) -> impl Iterator<Item = NodeId> {
        let live = |(node, peer): (&NodeId, &Peer)| {
            (peer.is_alive() || self.is_seen_indirectly(*node)).then_some(*node)
        };
        let me = (!self.has_left).then_some(self.me);
        self.peers
            .range(..self.me)
            .filter_map(live)
            .chain(me)
            .chain(self.peers.range(self.me..).filter_map(live))
    }

    /// Returns the state of `node`, as seen from this node.
    pub fn state(&self, node: NodeId) -> MemberState {
        if node == self.me {
            return if self.has_left { MemberState::Left } else { MemberState::Alive };
        }
        match self.peers.get(&node) {
            None => MemberState::Unknown,
            Some(_) if self.is_seen_indirectly(node) => MemberState::Suspect,
            Some(peer) => match peer.status {
                Status::Candidate => MemberState::Unknown,
                Status::Alive if peer.is_suspect() => MemberState::Suspect,
                Status::Alive => MemberState::Alive,
                Status::Down => MemberState::Down,
                Status::Left => MemberState::Left,
            },
        }
    }

    /// Returns the generation of this node.
    pub fn generation(&self) -> u64 {
        self.swim.me().generation
    }

    /// Returns the latest known generation of `node`.
    pub fn generation_of(&self, node: NodeId) -> Option<u64> {
        if node == self.me {
            Some(self.generation())
        } else {
            self.peers.get(&node).map(|peer| peer.generation)
        }
    }

    /// Returns whether this node is in self-doubt, during which it declares no member down.
    pub fn in_self_doubt(&self) -> bool {
        self.doubt.is_active()
    }

    /// Returns the watchers of `node`, according to this node's view of the ring.
    pub fn watchers_of(&self, node: NodeId) -> Vec<NodeId> {
        self.ring.watchers_of(node)
    }

    /// Returns when `node` was last seen.
    pub fn heard_at(&self, node: NodeId) -> Option<Mono> {
        self.peers.get(&node)?.last_seen
    }

    /// Returns the latest load report from `node` and the time of its arrival. Load reports are piggybacked
    /// on heartbeats.
    pub fn load_of(&self, node: NodeId) -> Option<(&[u8], Mono)> {
        self.peers.get(&node)?.load.as_deref().map(|(load, at)| (load.as_slice(), *at))
    }

    /// Sets this node's load report. A report longer than [`LOAD_BYTES_MAX`] bytes is ignored.
    pub fn set_load(&mut self, load: Vec<u8>) {
        if load.len() <= LOAD_BYTES_MAX && load != self.load {
            self.load = load;
            self.load_version += 1;
        }
    }

    /// Sets the round-trip time to `node` from an external measurement, such as the link's.
    pub fn set_rtt(&mut self, node: NodeId, rtt: Duration) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.rtt = Some(rtt);
        }
    }

    /// Announces this node to `to`, and retries until `to` becomes a member or is forgotten.
    pub fn announce(&mut self, now: Mono, to: NodeId) {
        self.set_now(now);
        if to == self.me || self.has_left {
            return;
        }
        self.forgotten.remove(&to);
        if !self.ensure_capacity_for(to) {
            return;
        }
        let backoff = self.timing.announce_min;
        let peer = self.peers.entry(to).or_insert_with(|| Peer::candidate(0, backoff));
        match peer.status {
            Status::Candidate => {
                (peer.should_announce, peer.backoff, peer.round) = (true, backoff, None);
                self.probe_candidate(to);
            }
            Status::Down => self.send_probe(to),
            Status::Alive | Status::Left => {}
        }
        self.process_pending();
    }

    /// Records the generation in the signed record of `node`. This ends any older generation, and no other
    /// node can forge a newer one. If `node` is not yet a member, starts probing it.
    pub fn set_known_generation(&mut self, node: NodeId, generation: u64) {
        if node == self.me || self.has_left {
            return;
        }
        self.forgotten.remove(&node);
        if !self.ensure_capacity_for(node) {
            return;
        }
        let backoff = self.timing.announce_min;
        // Many nodes learn of a new node at the same time, so stagger their probes.
        let soon = self.now + self.jitter(backoff) + backoff / 4;
        let peer = self.peers.entry(node).or_insert_with(|| Peer::candidate(0, backoff));
        let is_update = generation > peer.signed_generation
            || (peer.status == Status::Candidate && peer.next_deadline().is_none());
        peer.signed_generation = peer.signed_generation.max(generation);
        if is_update && peer.status != Status::Alive && peer.signed_generation >= peer.generation {
            if peer.signed_generation > peer.generation {
                (peer.status, peer.generation) = (Status::Candidate, peer.signed_generation);
            }
            if peer.status == Status::Candidate {
                let soon = peer.next_probe.map_or(soon, |at| at.min(soon));
                (peer.backoff, peer.round, peer.next_probe) = (backoff, None, Some(soon));
            }
        } else if peer.is_alive() && peer.signed_generation > peer.generation {
            self.start_probe_round(node);
        }
        self.dirty_peers.push(node);
        self.process_pending();
    }

    /// Removes a node that was revoked or evicted. Its datagrams are rejected until it is passed to
    /// [`announce`](Self::announce) or [`set_known_generation`](Self::set_known_generation) again.
    pub fn forget(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.remove(&node) {
            self.down.remove(&node);
            self.indirect_proofs.remove(&node);
            self.peer_timers.retain(|(_, other)| *other != node);
            self.ring.remove(node);
            self.swim.remove(Identity { node, generation: peer.generation });
            self.doubt.forget(node);
            self.update_watch_sets();
        }
        if node != self.me && self.forgotten.len() < limit::MEMBERS_MAX {
            self.forgotten.insert(node);
        }
        self.process_pending();
    }

    /// Notifies all live peers that this node is leaving, and stops all further activity.
    pub fn leave(&mut self, now: Mono) {
        self.set_now(now);
        let frame = Frame::Leave(Leave { generation: self.generation() }).encode();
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
        let down = (!self.down.is_empty()).then_some(self.next_down_probe);
        let parts = [wake, swim, down, self.next_heartbeat(), self.doubt.deadline(&self.timing)];
        parts.into_iter().flatten().chain(self.next_proof_expiry()).min()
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
    fn jitter(&mut self, span: Duration) -> Duration {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX).max(1);
        Duration::from_nanos(self.rng.random_range(0..nanos))
    }

    /// Returns whether the peer table has space for `node`. If the table is full, evicts the peer that went
    /// down or left the earliest.
    fn ensure_capacity_for(&mut self, node: NodeId) -> bool {
        if self.peers.len() < limit::MEMBERS_MAX || self.peers.contains_key(&node) {
            return true;
        }
        let is_evictable = |peer: &Peer| matches!(peer.status, Status::Down | Status::Left);
        let oldest =
            self.peers.iter().filter(|(_, peer)| is_evictable(peer)).min_by_key(|(_, peer)| peer.down_at);
        let Some(oldest) = oldest.map(|(node, _)| *node) else { return false };
        if let Some(peer) = self.peers.remove(&oldest) {
            self.down.remove(&oldest);
            self.indirect_proofs.remove(&oldest);
            self.peer_timers.retain(|(_, other)| *other != oldest);
            self.swim.remove(Identity { node: oldest, generation: peer.generation });
        }
        true
    }

    /// Recomputes this node's watchers and watched peers after the ring has changed.
    fn update_watch_sets(&mut self) {
        self.update_watchers();
        let targets: BTreeSet<NodeId> = self.ring.watched_by(self.me).into_iter().collect();
        let heartbeat_timeout = self.timing.lan.patience;
        let before = std::mem::take(&mut self.watched_peers);
        for &node in before.symmetric_difference(&targets) {
            let first = self.now + self.jitter(heartbeat_timeout);
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            peer.is_watched = targets.contains(&node);
            if peer.is_watched {
                peer.next_probe = Some(first);
            } else if peer.is_alive() && peer.missing_since.is_none() {
                peer.next_probe = None;
            }
            self.dirty_peers.push(node);
        }
        self.watched_peers = targets;
    }

    /// Runs at the end of every public call: drains SWIM's outputs, re-evaluates suspects if needed, and
    /// reschedules the timers of all affected peers.
    fn process_pending(&mut self) {
        loop {
            self.drain_swim();
            if !std::mem::take(&mut self.needs_evaluation) {
                break;
            }
            self.evaluate_suspects();
        }
        self.dirty_peers.sort_unstable();
        self.dirty_peers.dedup();
        for node in self.dirty_peers.drain(..) {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            if peer.status == Status::Down {
                self.down.insert(node);
            } else {
                self.down.remove(&node);
            }
            let due = peer.next_deadline();
            if due != peer.timer_at {
                if let Some(wake) = std::mem::replace(&mut peer.timer_at, due) {
                    self.peer_timers.remove(&(wake, node));
                }
                if let Some(due) = due {
                    self.peer_timers.insert((due, node));
                }
            }
        }
    }
}
