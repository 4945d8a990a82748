//! The state kept for one peer.

use crate::address::{ShortId, is_stand_in, is_tunnel};
use crate::bucket::Bucket;
use crate::session::Session;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{Backoff, Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Packets sent without a response before the silence timer starts. One may be a bare acknowledgement;
/// after a loss QUIC sends two more within a round trip or so.
const UNANSWERED_PACKETS: usize = 3;
const SILENCE_MIN: Duration = Duration::from_millis(150);

/// One way to reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// A UDP address or a tunnel.
    Direct(SocketAddr),
    /// The first relay.
    Relay(ShortId),
}

impl Path {
    pub fn is_udp(self) -> bool {
        matches!(self, Self::Direct(address) if !is_tunnel(address))
    }

    /// Lower is better: UDP, a tunnel, then relayed paths by length.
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
    /// The path is in doubt: the first one that responds replaces it.
    Suspect,
    /// A whole round found no path. Packets still take the last one.
    Lost,
}

/// A peer that is linked or sought.
pub(crate) struct Peer {
    pub id: NodeId,
    pub link: Option<Link>,
    /// Addresses from its record or a dial.
    pub published: Vec<SocketAddr>,
    /// Addresses from its responses and frames, newest first.
    pub learned: Vec<SocketAddr>,
    pub tunnel: Option<SocketAddr>,
    pub tunnel_retry: Retry,
    pub redial: Retry,
    /// Until when a peer without a link is probed.
    pub sought_until: Mono,
    /// Until when it is also dialled: see [`crate::Paths::handle_link_lost`].
    pub rejoin_until: Mono,
    /// The relay to try first.
    pub hint: Option<ShortId>,
    /// The neighbour through which it last responded on a path that carries no data, and when.
    pub refused: Option<(NodeId, Mono)>,
    /// The number of peers that it keeps probing, by its last response.
    pub probed_peers: u16,
    pub round: Option<Round>,
    /// Rounds since the path last changed or failed.
    pub rounds: u32,
    pub last_round: Option<Mono>,
    pub next_round: Option<Mono>,
    pub probes: Vec<Probe>,
    /// Its entry in the timer queue.
    pub wake: Option<Mono>,
}

/// The path of an admitted connection.
pub(crate) struct Link {
    pub home: SocketAddr,
    pub boot: u64,
    pub since: Mono,
    pub accepted: bool,
    /// The first seals. A second remains from a simultaneous dial. Released nodes have none.
    pub sessions: Vec<Session>,
    pub relays: bool,
    pub is_remote: bool,
    /// This node's address as the peer sees it.
    pub observed: Option<SocketAddr>,
    pub path: Path,
    pub hops: u8,
    /// Whether packets travel to `home` without a frame.
    pub is_plain: bool,
    pub rtt: Duration,
    pub health: Health,
    pub unanswered: usize,
    /// When the path becomes suspect unless a packet arrives.
    pub silent_at: Option<Mono>,
    /// Addresses from which its frames came, newest first.
    pub sources: Vec<SocketAddr>,
    pub data_budget: Bucket,
    pub control_budget: Bucket,
}

/// A few volleys of probes.
#[derive(Debug)]
pub(crate) struct Round {
    pub volleys: u8,
    pub next_volley: Mono,
    /// Whether the peer asked for it; it is then not asked in return.
    pub is_reactive: bool,
    /// Whether the path in use responded. For a peer without a link: whether any did.
    pub is_confirmed: bool,
    /// Whether the peer responded on a path that carries no data.
    pub is_heard: bool,
    /// Whether QUIC packets arrived meanwhile.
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
pub(crate) struct Retry {
    attempts: u32,
    next: Mono,
}

impl Retry {
    pub fn not_before(next: Mono) -> Self {
        Self { attempts: 0, next }
    }

    /// Whether an attempt is due. If so, it counts as made.
    pub fn attempt(&mut self, now: Mono, backoff: Backoff) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.next = now + backoff.after(self.attempts);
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
            tunnel_retry: Retry::default(),
            redial: Retry::default(),
            sought_until: Mono(0),
            rejoin_until: Mono(0),
            hint: None,
            refused: None,
            probed_peers: 0,
            round: None,
            rounds: 0,
            last_round: None,
            next_round: None,
            probes: Vec::new(),
            wake: None,
        }
    }

    /// Remembers an address. Returns whether it is new.
    pub fn learn(&mut self, address: SocketAddr) -> bool {
        if is_tunnel(address) {
            return self.tunnel.replace(address) != Some(address);
        }
        let is_new = !self.learned.contains(&address);
        self.learned.retain(|known| *known != address);
        self.learned.insert(0, address);
        self.learned.truncate(ADDRESSES_MAX);
        is_new
    }

    /// Every UDP address at which the peer may be.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let home = self.link.as_ref().map(|link| link.home).filter(|home| !is_stand_in(*home));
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
            Some(round) => Some(round.next_volley),
            None => self.next_round.into_iter().chain(self.link.as_ref().and_then(|l| l.silent_at)).min(),
        }
    }
}

impl Link {
    pub fn has_session(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// The address to which frames for this peer go, if it is a neighbour: linked without a relay.
    pub fn neighbour_address(&self) -> Option<SocketAddr> {
        match self.path {
            Path::Direct(address) if self.has_session() && self.health != Health::Lost => Some(address),
            _ => None,
        }
    }

    /// Counts sent packets. Returns whether that started the silence timer.
    pub fn count_sent(&mut self, now: Mono, packets: usize) -> bool {
        self.unanswered = self.unanswered.saturating_add(packets);
        let starts = self.unanswered >= UNANSWERED_PACKETS
            && self.silent_at.is_none()
            && self.health == Health::Working;
        if starts {
            self.silent_at = Some(now + SILENCE_MIN.max(self.rtt.saturating_mul(2)));
        }
        starts
    }

    pub fn clear_silence(&mut self) {
        (self.unanswered, self.silent_at) = (0, None);
    }
}
