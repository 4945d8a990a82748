//! The state kept for one peer.

use crate::address::{ShortId, is_placeholder, is_tunnel};
use crate::bucket::TokenBucket;
use crate::session::FrameSession;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_model::{Backoff, Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Number of unanswered packets at which a path's silence timer starts. If the timer expires, the path is
/// suspected to have failed. The threshold is three because the first packet may be ACK-only, and after a
/// loss QUIC sends two more within about one round trip.
const UNANSWERED_PACKETS_THRESHOLD: usize = 3;
pub(crate) const PATH_SILENCE_TIMEOUT_MIN: Duration = Duration::from_millis(150);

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
    pub fn preference_rank(self, hops: u8) -> u8 {
        match self {
            Self::Direct(address) => u8::from(is_tunnel(address)),
            Self::Relay(_) => hops.saturating_add(2),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathHealth {
    Working,
    /// The path may have failed. The first path that responds to a probe replaces it.
    Suspect,
    /// A whole probe round found no working path. Packets are still sent on the most recently used path.
    Lost,
}

/// The path selection state of a peer that is linked, or for which a relay is being searched.
pub(crate) struct Peer {
    pub id: NodeId,
    pub link: Option<Link>,
    /// Addresses from the peer's record or from a dial.
    pub published_addresses: Vec<SocketAddr>,
    /// Addresses learned from the peer's responses and frames, newest first.
    pub learned_addresses: Vec<SocketAddr>,
    pub tunnel_address: Option<SocketAddr>,
    pub tunnel_retry: RetryState,
    pub redial_retry: RetryState,
    /// The time until which the peer is probed while it has no link.
    pub relay_search_until: Mono,
    /// The time until which the peer is redialled after its link was lost. See
    /// [`crate::Paths::handle_link_lost`].
    pub redial_until: Mono,
    /// The relay through which this peer is probed first, because it is the most likely to reach the peer.
    pub preferred_relay: Option<ShortId>,
    /// The peer's last response on a path that forwards probes but not data: the first relay of that path,
    /// and the time of the response.
    pub last_probe_only_response: Option<(NodeId, Mono)>,
    /// The number of peers that this peer is continually probing, according to its last response.
    pub probed_peer_count: u16,
    pub current_probe_round: Option<ProbeRound>,
    /// Number of probe rounds since the path last changed or failed.
    pub probe_round_count: u32,
    pub last_round_started_at: Option<Mono>,
    /// The earliest time at which the peer can again interrupt a probe round by trying another relay.
    pub next_recheck_at: Mono,
    pub next_round_at: Option<Mono>,
    pub pending_probes: Vec<Probe>,
    /// The time of the peer's entry in the timer queue.
    pub timer_due_at: Option<Mono>,
}

/// The path state of an admitted connection.
pub(crate) struct Link {
    pub handshake_address: SocketAddr,
    pub peer_boot_id: u64,
    pub established_at: Mono,
    pub is_incoming: bool,
    /// The keys and counters that authenticate frames on this link. The first session is used for sending; a
    /// second may remain from a simultaneous dial. Empty for peers of older releases.
    pub frame_sessions: Vec<FrameSession>,
    pub peer_is_relay: bool,
    pub is_in_other_zone: bool,
    /// This node's address as observed by the peer.
    pub observed_address: Option<SocketAddr>,
    pub path: Path,
    pub relay_count: u8,
    /// Whether QUIC packets are sent directly to `handshake_address`, without being wrapped in path frames.
    pub sends_plain_quic_packets: bool,
    pub rtt: Duration,
    pub health: PathHealth,
    pub unanswered_packets: usize,
    /// The time at which the path becomes suspect unless a packet arrives.
    pub becomes_suspect_at: Option<Mono>,
    /// The source addresses of the peer's frames, newest first.
    pub frame_source_addresses: Vec<SocketAddr>,
    pub relay_rate_limiter: TokenBucket,
    pub probe_rate_limiter: TokenBucket,
}

/// A probe round, which consists of a few bursts of probes.
#[derive(Debug)]
pub(crate) struct ProbeRound {
    pub bursts_sent: u8,
    pub next_burst_at: Mono,
    /// Whether the peer triggered this probe round. If so, the round's probes do not request a round from the
    /// peer in return.
    pub is_peer_triggered: bool,
    /// Whether a probe of this round got a response on the path in use or, for a peer without a link, on any
    /// path.
    pub is_path_confirmed: bool,
    /// Whether the peer responded on a path that carries only probes.
    pub has_probe_only_response: bool,
    /// Whether QUIC packets arrived during the round.
    pub has_received_quic_packets: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    pub nonce: u64,
    pub path: Path,
    pub sent_at: Mono,
}

/// The state of a retry schedule with exponential back-off.
#[derive(Debug, Default)]
pub(crate) struct RetryState {
    attempt_count: u32,
    next_attempt_at: Mono,
}

impl RetryState {
    pub fn with_first_attempt_at(next: Mono) -> Self {
        Self { attempt_count: 0, next_attempt_at: next }
    }

    /// Returns whether an attempt is due. If so, records the attempt and schedules the next.
    pub fn record_attempt_if_due(&mut self, now: Mono, backoff: Backoff) -> bool {
        let is_due = now >= self.next_attempt_at;
        if is_due {
            self.next_attempt_at = now + backoff.delay_after_failures(self.attempt_count);
            self.attempt_count = self.attempt_count.saturating_add(1);
        }
        is_due
    }
}

impl Peer {
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            link: None,
            published_addresses: Vec::new(),
            learned_addresses: Vec::new(),
            tunnel_address: None,
            tunnel_retry: RetryState::default(),
            redial_retry: RetryState::default(),
            relay_search_until: Mono(0),
            redial_until: Mono(0),
            preferred_relay: None,
            last_probe_only_response: None,
            probed_peer_count: 0,
            current_probe_round: None,
            probe_round_count: 0,
            last_round_started_at: None,
            next_recheck_at: Mono(0),
            next_round_at: None,
            pending_probes: Vec::new(),
            timer_due_at: None,
        }
    }

    /// Records an address of the peer. Returns whether it is new.
    pub fn add_address(&mut self, address: SocketAddr) -> bool {
        if is_tunnel(address) {
            return self.tunnel_address.replace(address) != Some(address);
        }
        let is_new = !self.learned_addresses.contains(&address);
        self.learned_addresses.retain(|known| *known != address);
        self.learned_addresses.insert(0, address);
        self.learned_addresses.truncate(ADDRESSES_MAX);
        is_new
    }

    /// Returns all known UDP addresses of the peer.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let home =
            self.link.as_ref().map(|link| link.handshake_address).filter(|home| !is_placeholder(*home));
        let mut all = Vec::new();
        for address in self.published_addresses.iter().chain(&home).chain(&self.learned_addresses) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }

    pub fn has_search_ended(&self, now: Mono) -> bool {
        self.link.is_none() && now >= self.relay_search_until.max(self.redial_until)
    }

    /// Returns the time of the last response of a peer that responded only to probes, once the search for it has
    /// ended. Such a peer cannot dial this node when it returns, so it is still probed slowly.
    pub fn silent_since(&self, now: Mono) -> Option<Mono> {
        self.last_probe_only_response.filter(|_| self.has_search_ended(now)).map(|(_, at)| at)
    }

    pub fn next_timeout(&self) -> Option<Mono> {
        match &self.current_probe_round {
            Some(round) => Some(round.next_burst_at),
            None => self
                .next_round_at
                .into_iter()
                .chain(self.link.as_ref().and_then(|l| l.becomes_suspect_at))
                .min(),
        }
    }
}

impl Link {
    pub fn has_session(&self) -> bool {
        !self.frame_sessions.is_empty()
    }

    /// Returns the address to which frames for this peer are sent, if the peer is a neighbour (linked without
    /// a relay).
    pub fn neighbour_address(&self) -> Option<SocketAddr> {
        match self.path {
            Path::Direct(address) if self.has_session() && self.health != PathHealth::Lost => Some(address),
            _ => None,
        }
    }

    /// Records packets sent to the peer. Returns whether they started the timer that marks the path as
    /// suspect unless a response arrives.
    pub fn record_sent_packets(&mut self, now: Mono, packets: usize) -> bool {
        self.unanswered_packets = self.unanswered_packets.saturating_add(packets);
        let starts = self.unanswered_packets >= UNANSWERED_PACKETS_THRESHOLD
            && self.becomes_suspect_at.is_none()
            && self.health == PathHealth::Working;
        if starts {
            self.becomes_suspect_at = Some(now + PATH_SILENCE_TIMEOUT_MIN.max(self.rtt.saturating_mul(2)));
        }
        starts
    }

    pub fn reset_silence_timer(&mut self) {
        (self.unanswered_packets, self.becomes_suspect_at) = (0, None);
    }
}
