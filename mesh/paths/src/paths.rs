//! The path state machine: tracks links and addresses, and routes each outgoing packet.

mod forwarded_probes;
mod leaves;
pub(crate) mod observed;
mod probing;
mod rejoin;
pub(crate) mod relay;
pub(crate) mod report;
mod responses;

use crate::address::{ShortId, is_placeholder, is_tunnel, is_unicast};
use crate::bucket::TokenBucket;
use crate::frame::{Header, Kind};
use crate::peer::{Link, Path, PathHealth, Peer, RetryState};
use crate::session::FrameSession;
use forwarded_probes::ForwardedProbes;
use orbweave_model::limit::{ADDRESSES_MAX, MEMBERS_MAX};
use orbweave_model::{Mono, NodeId};
use orbweave_trust::SecretKey;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use relay::LearnedRoutes;
use report::PathCounters;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of peers that path selection tracks. It tracks linked peers, and unlinked peers during a
/// search for a relay. Half of this capacity is reserved for linked peers.
const TRACKED_PEERS_MAX: usize = 2 * MEMBERS_MAX;
/// Time for which this node keeps searching for a relay to a peer after dialling it without success. It
/// exceeds the node's longest delay between dials.
pub(crate) const RELAY_SEARCH_DURATION: Duration = Duration::from_secs(75);
/// Maximum number of probes per second that are sent through candidate relays in search of a path. It is also
/// the burst size.
const RELAY_SEARCH_PROBES_PER_S: u64 = 200;

/// The configuration of one node's path selection.
pub struct Config {
    /// The node's key.
    pub node_key: SecretKey,
    /// A random id of this run of the process. Peers receive it as [`LinkInfo::boot_id`].
    pub boot_id: u64,
    /// The random seed for nonces and the choice of relays. Must be unpredictable.
    pub rng_seed: [u8; 32],
    /// The rate limit of the traffic relayed for each neighbour. With `None`, only probes are forwarded.
    pub relay_bytes_per_s: Option<u64>,
}

/// A connection on which both sides admitted each other.
#[derive(Debug, Clone)]
pub struct LinkInfo {
    /// The peer at the other end of the connection.
    pub peer: NodeId,
    /// The id of this run of the peer's process.
    pub boot_id: u64,
    /// The remote address of the connection's handshake, by which QUIC identifies the connection. Also called
    /// its home address.
    pub handshake_address: SocketAddr,
    /// The handshake's round-trip time.
    pub rtt: Duration,
    /// Whether this node accepted the connection, rather than dialled it.
    pub is_incoming: bool,
    /// The parameters for exchanging frames. `None` if the peer does not support path selection, in which
    /// case the link is only monitored for unresponsiveness.
    pub frame_session: Option<FrameSessionInfo>,
}

/// The parameters with which two nodes exchange frames.
#[derive(Debug, Clone)]
pub struct FrameSessionInfo {
    /// A secret shared only by the two ends of this connection.
    pub shared_secret: [u8; 32],
    /// Whether the peer relays data.
    pub peer_is_relay: bool,
    /// Whether the peer is in another zone.
    pub is_in_other_zone: bool,
    /// This node's UDP address as observed by the peer.
    pub observed_address: Option<SocketAddr>,
}

/// An action or notification for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame to a UDP address or a tunnel.
    Send {
        /// The address of the next hop: a UDP address, or the placeholder address of a tunnel.
        to: SocketAddr,
        /// The encoded frame to send.
        frame: Vec<u8>,
    },
    /// Dial the peer, because a relay reaches it or its link is unresponsive. See [`Paths::has_relay_route`].
    Dial(NodeId),
    /// Open a tunnel to one of the peer's [addresses](Paths::addresses_of), then call [`Paths::handle_tunnel_open`].
    OpenTunnel(NodeId),
    /// The link to this peer switched paths or recovered, so its congestion state is stale.
    PathChanged(NodeId),
    /// Close the link to this peer, because another node has taken over the peer's address.
    CloseLink(NodeId),
    /// The peer proved that it is alive, but no path to it carries data.
    PeerAliveWithoutDataPath {
        /// The peer that responded to a probe.
        peer: NodeId,
    },
    /// The result of [`Paths::public_addresses`] may have changed.
    ObservedAddressesChanged,
}

/// The routing decision for outgoing QUIC packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Send the packets unchanged, to the address that QUIC specified.
    Unframed,
    /// Wrap each packet in an authenticated frame with [`Paths::seal_frame`], and send it to the given hop.
    Framed(Hop),
    /// Drop the packets, because there is no path.
    Drop,
}

/// The next hop of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    /// The address to which the frame is sent: a UDP address, or the placeholder address of a tunnel.
    pub to: SocketAddr,
    pub(crate) neighbour: ShortId,
    pub(crate) header: Header,
}

/// The sans-IO state machine that selects the path from one node to each of its peers.
pub struct Paths {
    pub(crate) config: Config,
    pub(crate) node_id: NodeId,
    pub(crate) short_id: ShortId,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) peers: BTreeMap<ShortId, Peer>,
    /// Linked peers, keyed by the remote address of their connection's handshake. Peers whose handshake was
    /// relayed are omitted.
    peer_by_handshake_address: BTreeMap<SocketAddr, ShortId>,
    /// The directly linked peers, keyed by the source addresses of their frames.
    pub(crate) neighbour_by_source_address: BTreeMap<SocketAddr, ShortId>,
    pub(crate) relay_routes: LearnedRoutes,
    forwarded_probes: ForwardedProbes,
    leaf_by_node: BTreeMap<ShortId, usize>,
    pub(crate) own_addresses: Vec<SocketAddr>,
    pub(crate) relay_search_rate_limiter: TokenBucket,
    lost_relay_redials: Option<rejoin::LostRelayRedials>,
    /// The number of peers without a working UDP path at the end of the last probe round.
    pub(crate) probed_peer_count: u16,
    pub(crate) counters: PathCounters,
    pub(crate) peer_timers: BTreeSet<(Mono, ShortId)>,
    pub(crate) outputs: VecDeque<Output>,
}

impl Paths {
    /// Creates the state machine, with no links.
    pub fn new(config: Config) -> Self {
        let id = config.node_key.node_id();
        Self {
            node_id: id,
            short_id: id.into(),
            rng: ChaCha8Rng::from_seed(config.rng_seed),
            config,
            peers: BTreeMap::new(),
            peer_by_handshake_address: BTreeMap::new(),
            neighbour_by_source_address: BTreeMap::new(),
            relay_routes: LearnedRoutes::default(),
            forwarded_probes: ForwardedProbes::default(),
            leaf_by_node: BTreeMap::new(),
            own_addresses: Vec::new(),
            relay_search_rate_limiter: TokenBucket::new(RELAY_SEARCH_PROBES_PER_S, RELAY_SEARCH_PROBES_PER_S),
            lost_relay_redials: None,
            probed_peer_count: 0,
            counters: PathCounters::default(),
            peer_timers: BTreeSet::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles a completed handshake with `peer` at the remote address `home`. Resets the routing for that
    /// address. Otherwise the new connection's hello exchange could be sent along the path of an earlier
    /// connection.
    pub fn handle_handshake(&mut self, now: Mono, peer: NodeId, home: SocketAddr) {
        let Some(owner) = self.peer_by_handshake_address.get(&home).and_then(|id| self.peers.get_mut(id))
        else {
            return;
        };
        if owner.id != peer {
            let owner = owner.id;
            self.outputs.push_back(Output::CloseLink(owner));
            self.handle_link_down(now, owner);
        } else if let Some(link) = &mut owner.link {
            (link.path, link.relay_count, link.sends_plain_quic_packets) = (Path::Direct(home), 0, true);
        }
    }

    /// Registers a connection as the link to its peer, replacing any earlier one.
    pub fn handle_link_up(&mut self, now: Mono, info: LinkInfo) {
        let LinkInfo {
            peer,
            boot_id: boot,
            handshake_address: home,
            rtt,
            is_incoming: accepted,
            frame_session: session,
        } = info;
        self.handle_handshake(now, peer, home);
        let (id, me) = (ShortId::from(peer), self.node_id);
        if self.get_or_insert_peer(peer, TRACKED_PEERS_MAX).is_none() {
            return;
        }
        let old = self.take_link(id).filter(|old| old.peer_boot_id == boot);
        let is_relayed = ShortId::from_placeholder_address(home).is_some();
        let path = match self.relay_routes.get(now, id) {
            Some(route) if is_relayed => Path::Relay(route.via_neighbour),
            _ if is_relayed => Path::Relay(id),
            _ => Path::Direct(home),
        };
        let current = session.as_ref().map(|session| FrameSession::new(&session.shared_secret, me, peer));
        let previous =
            old.and_then(|old| old.frame_sessions.into_iter().next()).filter(|_| current.is_some());
        let link = Link {
            handshake_address: home,
            peer_boot_id: boot,
            established_at: now,
            is_incoming: accepted,
            frame_sessions: current.into_iter().chain(previous).collect(),
            peer_is_relay: session.as_ref().is_some_and(|session| session.peer_is_relay),
            is_in_other_zone: session.as_ref().is_some_and(|session| session.is_in_other_zone),
            observed_address: session
                .and_then(|session| session.observed_address)
                .filter(|address| is_unicast(*address)),
            path,
            relay_count: u8::from(is_relayed),
            sends_plain_quic_packets: !is_relayed,
            rtt,
            health: PathHealth::Working,
            unanswered_packets: 0,
            becomes_suspect_at: None,
            frame_source_addresses: Vec::new(),
            relay_rate_limiter: relay::new_relay_rate_limiter(self.config.relay_bytes_per_s),
            probe_rate_limiter: relay::new_probe_rate_limiter(),
        };
        let is_neighbour = link.neighbour_address().is_some();
        let Some(entry) = self.peers.get_mut(&id) else { return };
        // Delay the first probe round until the peer has registered the link too.
        entry.next_round_at = (!path.is_udp()).then(|| now + rtt + Duration::from_millis(20));
        (
            entry.current_probe_round,
            entry.probe_round_count,
            entry.last_probe_only_response,
            entry.relay_search_until,
        ) = (None, 0, None, Mono(0));
        entry.tunnel_address = Some(home).filter(|home| is_tunnel(*home)).or(entry.tunnel_address);
        entry.link = Some(link);
        if !is_relayed {
            self.peer_by_handshake_address.insert(home, id);
            self.add_source_address(id, home);
        }
        self.update_timer(id);
        self.outputs.push_back(Output::ObservedAddressesChanged);
        if is_neighbour {
            self.probe_unreachable_peers_via_relay(now, id);
        }
    }

    /// Adds the session keys of a duplicate connection to `peer`, left over from simultaneous dials. The peer
    /// may use these keys until it too has decided which connection to keep.
    pub fn add_duplicate_connection_keys(&mut self, peer: NodeId, secret: &[u8; 32]) {
        let session = FrameSession::new(secret, self.node_id, peer);
        if let Some(link) = self.link_mut(peer.into()).filter(|link| link.has_session()) {
            link.frame_sessions.truncate(1);
            link.frame_sessions.push(session);
        }
    }

    /// Removes a peer whose link ended or whose admission was withdrawn, and stops relaying from and to it.
    pub fn handle_link_down(&mut self, now: Mono, peer: NodeId) {
        let id = ShortId::from(peer);
        if self.peer(peer).is_none() {
            return;
        }
        if self.take_link(id).is_some() {
            self.outputs.push_back(Output::ObservedAddressesChanged);
        }
        self.remove_peer(id);
        self.mark_paths_via_relay_suspect(now, id);
    }

    /// Starts searching for a relay that reaches the peer. Call this when a dial gets no response.
    pub fn start_relay_search(&mut self, now: Mono, peer: NodeId) {
        let Some(entry) =
            self.get_or_insert_peer(peer, TRACKED_PEERS_MAX / 2).filter(|entry| entry.link.is_none())
        else {
            return;
        };
        if entry.silent_since(now).is_some() {
            entry.probe_round_count = 0;
        }
        entry.relay_search_until = now + RELAY_SEARCH_DURATION;
        self.start_probe_round(now, peer.into(), false);
    }

    /// Returns whether a dial of the peer's [placeholder address](crate::peer_placeholder_address) would find a relay.
    pub fn has_relay_route(&self, now: Mono, peer: NodeId) -> bool {
        let route = self.relay_routes.get(now, peer.into());
        route.is_some_and(|route| {
            route.is_recent(now)
                && !route.is_probe_only
                && self.neighbour_address(route.via_neighbour).is_some()
        })
    }

    /// Sets the published addresses of a peer that is linked or being searched for. New addresses are probed
    /// unless the link has a usable UDP path.
    pub fn set_peer_addresses(&mut self, now: Mono, peer: NodeId, addresses: &[SocketAddr]) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|entry| entry.id == peer) else { return };
        let usable = addresses.iter().copied().filter(|address| is_unicast(*address));
        let addresses: Vec<_> = usable.take(ADDRESSES_MAX).collect();
        let has_new = addresses.iter().any(|address| !entry.published_addresses.contains(address));
        entry.published_addresses = addresses;
        let is_degraded = |link: &Link| link.health == PathHealth::Lost || !link.path.is_udp();
        if has_new && entry.link.as_ref().is_some_and(is_degraded) {
            (entry.redial_retry, entry.tunnel_retry) = (RetryState::default(), RetryState::default());
            self.probe_soon(now, peer.into());
        }
    }

    /// Returns all known UDP addresses of a peer.
    pub fn addresses_of(&self, peer: NodeId) -> Vec<SocketAddr> {
        self.peer(peer).map(Peer::addresses).unwrap_or_default()
    }

    /// Sets the addresses that this node offers for hole punching.
    pub fn set_own_addresses(&mut self, addresses: &[SocketAddr]) {
        self.own_addresses = addresses.iter().copied().take(ADDRESSES_MAX).collect();
    }

    /// Re-verifies every path after a network interface has changed.
    pub fn handle_network_change(&mut self, now: Mono) {
        for id in self.peers.keys().copied().collect::<Vec<_>>() {
            if let Some(peer) = self.peers.get_mut(&id) {
                (peer.probe_round_count, peer.redial_retry, peer.tunnel_retry) =
                    (0, RetryState::default(), RetryState::default());
                peer.current_probe_round = None;
            }
            self.start_probe_round(now, id, false);
        }
    }

    /// Handles a QUIC migration of the peer to a new address, for example after a NAT rebinding. Probes the
    /// new address, which makes the peer wrap its packets in frames. QUIC then sees those packets as coming
    /// from the connection's original address again.
    pub fn handle_migration(&mut self, now: Mono, peer: NodeId, address: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|_| is_unicast(address)) else { return };
        entry.add_address(address);
        self.start_probe_round(now, peer.into(), false);
    }

    /// Registers and probes a newly opened tunnel to the peer.
    pub fn handle_tunnel_open(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        if let Some(entry) = self.peers.get_mut(&peer.into()) {
            entry.tunnel_address = Some(tunnel);
            self.send_ping(now, peer.into(), Path::Direct(tunnel), false);
        }
    }

    /// Removes a closed tunnel, and searches for another path if the link was using it.
    pub fn handle_tunnel_closed(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()) else { return };
        entry.tunnel_address.take_if(|open| *open == tunnel);
        if entry.link.as_ref().is_some_and(|link| link.path == Path::Direct(tunnel)) {
            self.mark_path_suspect(now, peer.into());
        }
    }

    /// Returns the route for `packets` QUIC packets addressed to `to`. `is_handshake` is true for packets
    /// with a long header.
    pub fn route(&mut self, now: Mono, to: SocketAddr, packets: usize, is_handshake: bool) -> Route {
        if let Some(id) = ShortId::from_placeholder_address(to) {
            return self.route_to_relayed_peer(now, id, packets, is_handshake);
        }
        let Some(&id) = self.peer_by_handshake_address.get(&to).filter(|_| !is_handshake) else {
            return Route::Unframed;
        };
        match self.record_sent_packets(now, id, packets) {
            Some(link) if !link.sends_plain_quic_packets => {
                let path = link.path;
                self.first_hop(Kind::ReroutedQuic, id, path).map_or(Route::Drop, Route::Framed)
            }
            _ => Route::Unframed,
        }
    }

    /// Routes packets addressed to a relayed peer's placeholder address. Handshake packets prefer a route
    /// from the routing table over the existing link's path, because a new connection must not depend on the
    /// link that it replaces.
    fn route_to_relayed_peer(&mut self, now: Mono, id: ShortId, packets: usize, is_handshake: bool) -> Route {
        let link = self.record_sent_packets(now, id, if is_handshake { 0 } else { packets });
        let link = link.filter(|link| link.has_session()).map(|link| (link.path, link.health));
        let link_hop = link.and_then(|(path, _)| self.first_hop(Kind::RelayedQuic, id, path));
        let is_trusted = !is_handshake && link.is_some_and(|(_, health)| health == PathHealth::Working);
        let learned = || {
            let route = self.relay_routes.get(now, id).filter(|route| !route.is_probe_only)?;
            self.first_hop(Kind::RelayedQuic, id, Path::Relay(route.via_neighbour))
        };
        let hop = if is_trusted { link_hop.or_else(learned) } else { learned().or(link_hop) };
        hop.map_or(Route::Drop, Route::Framed)
    }

    /// Wraps `payload` in a frame, authenticates it with the session key for `hop`, and appends it to `out`.
    pub fn seal_frame(&mut self, hop: &Hop, payload: &[u8], out: &mut Vec<u8>) {
        if let Some(session) = self.link_mut(hop.neighbour).and_then(|link| link.frame_sessions.first_mut()) {
            session.seal_frame(&hop.header, payload, out);
        }
    }

    /// Records that plain QUIC packets, not wrapped in path frames, arrived from `from`.
    pub fn handle_plain_quic_packets(&mut self, now: Mono, from: SocketAddr) {
        if let Some(&id) = self.peer_by_handshake_address.get(&from) {
            self.record_received_traffic(now, id);
        }
    }

    /// Returns the next output for the driver, if any.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns whether [`Paths::poll_output`] would return an output.
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns the time at which to call [`Paths::handle_timeout`].
    pub fn next_timeout(&self) -> Option<Mono> {
        let redial_at = self.lost_relay_redials.as_ref().map(|redials| redials.next_at);
        self.peer_timers.first().map(|(at, _)| *at).into_iter().chain(redial_at).min()
    }

    pub(crate) fn record_sent_packets(&mut self, now: Mono, id: ShortId, packets: usize) -> Option<&Link> {
        if self.link_mut(id)?.record_sent_packets(now, packets) {
            self.update_timer(id);
        }
        self.link(id)
    }

    pub(crate) fn record_received_traffic(&mut self, now: Mono, id: ShortId) {
        let Some(Peer { id: peer, link: Some(link), current_probe_round: round, .. }) =
            self.peers.get_mut(&id)
        else {
            return;
        };
        link.reset_silence_timer();
        if let Some(round) = round {
            round.has_received_quic_packets = true;
        }
        // Incoming traffic proves only one direction, so a peer that supports probes must respond to one.
        match (link.health, link.has_session()) {
            (PathHealth::Working, _) | (PathHealth::Suspect, true) => {}
            (PathHealth::Lost, true) => self.probe_soon(now, id),
            (PathHealth::Suspect, false) => link.health = PathHealth::Working,
            (PathHealth::Lost, false) => {
                link.health = PathHealth::Working;
                self.outputs.push_back(Output::PathChanged(*peer));
            }
        }
    }

    /// Returns the first hop for a frame that this node sends to `destination` on `path`.
    pub(crate) fn first_hop(&self, kind: Kind, destination: ShortId, path: Path) -> Option<Hop> {
        let (neighbour, to) = match path {
            Path::Direct(address) => (destination, address),
            Path::Relay(relay) => (relay, self.neighbour_address(relay)?),
        };
        let header =
            Header { kind, relays_traversed: 0, is_probe_only: false, source: self.short_id, destination };
        self.link(neighbour)?.has_session().then_some(Hop { to, neighbour, header })
    }

    /// Moves the peer's timer earlier if needed. A timer that fires too early has no effect.
    pub(crate) fn update_timer(&mut self, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(due) = peer.next_timeout().filter(|due| peer.timer_due_at.is_none_or(|wake| *due < wake))
        else {
            return;
        };
        if let Some(old) = peer.timer_due_at.replace(due) {
            self.peer_timers.remove(&(old, id));
        }
        self.peer_timers.insert((due, id));
    }

    pub(crate) fn remove_peer(&mut self, id: ShortId) {
        if let Some(wake) = self.peers.remove(&id).and_then(|peer| peer.timer_due_at) {
            self.peer_timers.remove(&(wake, id));
        }
    }

    fn take_link(&mut self, id: ShortId) -> Option<Link> {
        let link = self.peers.get_mut(&id)?.link.take()?;
        if !is_placeholder(link.handshake_address) || is_tunnel(link.handshake_address) {
            self.peer_by_handshake_address.remove(&link.handshake_address);
        }
        link.frame_source_addresses.iter().for_each(|address| self.remove_source_address(id, *address));
        Some(link)
    }

    /// Returns the peer's entry, creating it if there are fewer than `limit` entries. Returns `None` if the
    /// table is full or the peer's short id is taken.
    fn get_or_insert_peer(&mut self, peer: NodeId, limit: usize) -> Option<&mut Peer> {
        let id = ShortId::from(peer);
        if id == self.short_id || (self.peers.len() >= limit && !self.peers.contains_key(&id)) {
            return None;
        }
        let entry = self.peers.entry(id).or_insert_with(|| Peer::new(peer));
        if entry.id != peer && entry.link.is_none() {
            *entry = Peer { timer_due_at: entry.timer_due_at, ..Peer::new(peer) };
        }
        (entry.id == peer).then_some(entry)
    }

    pub(crate) fn peer(&self, peer: NodeId) -> Option<&Peer> {
        self.peers.get(&peer.into()).filter(|entry| entry.id == peer)
    }

    pub(crate) fn link(&self, id: ShortId) -> Option<&Link> {
        self.peers.get(&id)?.link.as_ref()
    }

    pub(crate) fn link_mut(&mut self, id: ShortId) -> Option<&mut Link> {
        self.peers.get_mut(&id)?.link.as_mut()
    }

    pub(crate) fn neighbour_address(&self, id: ShortId) -> Option<SocketAddr> {
        self.link(id)?.neighbour_address()
    }
}
