//! The state kept for one peer.

use crate::address::{ShortId, is_placeholder, is_tunnel};
use crate::bucket::TokenBucket;
use crate::session::Session;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{Backoff, Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Number of packets sent without a response before the silence timer starts. The first may be ACK-only;
/// after a loss, QUIC sends two more within about one round trip.
const UNANSWERED_PACKETS: usize = 3;
const SILENCE_TIMEOUT_MIN: Duration = Duration::from_millis(150);

/// A path to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// A direct path to a UDP address or through a tunnel.
    Direct(SocketAddr),
    /// A relayed path, identified by its first relay.
    Relay(ShortId),
}

impl Path {
    pub fn is_udp(self) -> bool {
        matches!(self, Self::Direct(address) if !is_tunnel(address))
    }

    /// Returns the path's preference rank. Lower is better: UDP, then a tunnel, then relayed paths by length.
    pub fn rank(self, hops: u8) -> u8 {
        match self {
            Self::Direct(address) => u8::from(is_tunnel(address)),
            Self::Relay(_) => hops.saturating_add(2),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Working,
    /// The path may have failed. The first path that responds to a probe replaces it.
    Suspect,
    /// A whole probe round found no path. Packets are still sent on the last one.
    Lost,
}

/// The state of a peer that is linked or being searched for.
pub(crate) struct Peer {
    pub id: NodeId,
    pub link: Option<Link>,
    /// Addresses from the peer's record or from a dial.
    pub published: Vec<SocketAddr>,
    /// Addresses learned from the peer's responses and frames, newest first.
    pub learned: Vec<SocketAddr>,
    pub tunnel: Option<SocketAddr>,
    pub tunnel_retry: RetryState,
    pub redial: RetryState,
    /// The time until which the peer is probed while it has no link.
    pub search_until: Mono,
    /// The time until which the peer is redialled after its link was lost. See
    /// [`crate::Paths::handle_link_lost`].
    pub rejoin_until: Mono,
    /// The relay to try first.
    pub relay_hint: Option<ShortId>,
    /// The first relay and the time of the peer's last response on a path that carries only probes.
    pub probe_only_response: Option<(NodeId, Mono)>,
    /// The number of peers that this peer is continually probing, according to its last response.
    pub probed_peers: u16,
    pub round: Option<ProbeRound>,
    /// Number of probe rounds since the path last changed or failed.
    pub rounds: u32,
    pub last_round: Option<Mono>,
    pub next_round: Option<Mono>,
    pub probes: Vec<Probe>,
    /// The time of the peer's entry in the timer queue.
    pub wake_at: Option<Mono>,
}

/// The path state of an admitted connection.
pub(crate) struct Link {
    pub home: SocketAddr,
    pub boot: u64,
    pub established_at: Mono,
    pub accepted: bool,
    /// The frame sessions. The first is used for sending; a second may remain from a simultaneous dial. Empty
    /// for peers of older releases.
    pub sessions: Vec<Session>,
    pub relays: bool,
    pub is_remote: bool,
    /// This node's address as observed by the peer.
    pub observed: Option<SocketAddr>,
    pub path: Path,
    pub hops: u8,
    /// Whether packets are sent to `home` without a frame.
    pub is_plain: bool,
    pub rtt: Duration,
    pub health: Health,
    pub unanswered_packets: usize,
    /// The time at which the path becomes suspect unless a packet arrives.
    pub silence_deadline: Option<Mono>,
    /// The source addresses of the peer's frames, newest first.
    pub sources: Vec<SocketAddr>,
    pub data_budget: TokenBucket,
    pub control_budget: TokenBucket,
}

/// A probe round, which consists of a few bursts of probes.
#[derive(Debug)]
pub(crate) struct ProbeRound {
    pub bursts_sent: u8,
    pub next_burst: Mono,
    /// Whether the peer requested this round. If so, its probes do not request a round in return.
    pub is_reactive: bool,
    /// Whether the path in use responded or, for a peer without a link, whether any path did.
    pub is_confirmed: bool,
    /// Whether the peer responded on a path that carries only probes.
    pub has_probe_only_response: bool,
    /// Whether QUIC packets arrived during the round.
    pub has_traffic: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    pub nonce: u64,
    pub path: Path,
    pub sent: Mono,
}

/// Exponential backoff.
#[derive(Debug, Default)]
pub(crate) struct RetryState {
    attempts: u32,
    next: Mono,
}

impl RetryState {
    pub fn not_before(next: Mono) -> Self {
        Self { attempts: 0, next }
    }

    /// Returns whether an attempt is due. If so, records the attempt and schedules the next.
    pub fn try_attempt(&mut self, now: Mono, backoff: Backoff) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.next = now + backoff.delay(self.attempts);
            self.attempts = self.attempts.saturating_add(1);
        }
        is_due
    }
}

impl Peer {
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            link: None,
            published: Vec::new(),
            learned: Vec::new(),
            tunnel: None,
            tunnel_retry: RetryState::default(),
            redial: RetryState::default(),
            search_until: Mono(0),
            rejoin_until: Mono(0),
            relay_hint: None,
            probe_only_response: None,
            probed_peers: 0,
            round: None,
            rounds: 0,
            last_round: None,
            next_round: None,
            probes: Vec::new(),
            wake_at: None,
        }
    }

    /// Records an address of the peer. Returns whether it is new.
    pub fn add_address(&mut self, address: SocketAddr) -> bool {
        if is_tunnel(address) {
            return self.tunnel.replace(address) != Some(address);
        }
        let is_new = !self.learned.contains(&address);
        self.learned.retain(|known| *known != address);
        self.learned.insert(0, address);
        self.learned.truncate(ADDRESSES_MAX);
        is_new
    }

    /// Returns all known UDP addresses of the peer.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let home = self.link.as_ref().map(|link| link.home).filter(|home| !is_placeholder(*home));
        let mut all = Vec::new();
        for address in self.published.iter().chain(&home).chain(&self.learned) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }

    pub fn next_timeout(&self) -> Option<Mono> {
        match &self.round {
            Some(round) => Some(round.next_burst),
            None => {
                self.next_round.into_iter().chain(self.link.as_ref().and_then(|l| l.silence_deadline)).min()
            }
        }
    }
}

impl Link {
    pub fn has_session(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Returns the address to which frames for this peer are sent, if the peer is a neighbour (linked without
    /// a relay).
    pub fn neighbour_address(&self) -> Option<SocketAddr> {
        match self.path {
            Path::Direct(address) if self.has_session() && self.health != Health::Lost => Some(address),
            _ => None,
        }
    }

    /// Counts sent packets. Returns whether that started the silence timer.
    pub fn count_sent(&mut self, now: Mono, packets: usize) -> bool {
        self.unanswered_packets = self.unanswered_packets.saturating_add(packets);
        let starts = self.unanswered_packets >= UNANSWERED_PACKETS
            && self.silence_deadline.is_none()
            && self.health == Health::Working;
        if starts {
            self.silence_deadline = Some(now + SILENCE_TIMEOUT_MIN.max(self.rtt.saturating_mul(2)));
        }
        starts
    }

    pub fn reset_silence_timer(&mut self) {
        (self.unanswered_packets, self.silence_deadline) = (0, None);
    }
}
