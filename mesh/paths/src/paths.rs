//! The path state machine: tracks links and addresses, and routes each outgoing packet.

pub(crate) mod observed;
mod probing;
mod rejoin;
pub(crate) mod relay;
pub(crate) mod report;
mod responses;

use crate::address::{ShortId, is_placeholder, is_tunnel, is_unicast};
use crate::bucket::TokenBucket;
use crate::frame::{Header, Kind};
use crate::peer::{Health, Link, Path, Peer, RetryState};
use crate::session::Session;
use orbweave_model::limit::{ADDRESSES_MAX, MEMBERS_MAX};
use orbweave_model::{Mono, NodeId};
use orbweave_trust::SecretKey;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use relay::Routes;
use report::Totals;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of peers that are linked or being searched for. Half of the capacity is reserved for links.
const PEERS_MAX: usize = 2 * MEMBERS_MAX;
/// Duration for which an unlinked peer is probed after a dial. It exceeds the node's longest delay between
/// dials.
pub(crate) const SEARCH_DURATION: Duration = Duration::from_secs(75);
/// Rate limit and burst size for probes through relays that are not in use.
const SEARCH_PROBES_PER_S: u64 = 200;

/// The configuration of one node's path selection.
pub struct Config {
    /// The node's key.
    pub key: SecretKey,
    /// The id of this run of the process. Peers receive it as [`LinkInfo::boot`].
    pub boot: u64,
    /// The random seed for nonces and the choice of relays. Must be unpredictable.
    pub seed: [u8; 32],
    /// The rate limit of the traffic relayed for each neighbour. With `None`, only probes are forwarded.
    pub relay_bytes_per_s: Option<u64>,
}

/// A connection on which both sides admitted each other.
#[derive(Debug, Clone)]
pub struct LinkInfo {
    /// The peer.
    pub peer: NodeId,
    /// The id of this run of the peer's process.
    pub boot: u64,
    /// The connection's remote address.
    pub home: SocketAddr,
    /// The handshake's round-trip time.
    pub rtt: Duration,
    /// Whether this node accepted the connection, rather than dialled it.
    pub accepted: bool,
    /// The parameters for exchanging frames. `None` if the peer does not support path selection, in which
    /// case the link is only monitored for unresponsiveness.
    pub session: Option<SessionInfo>,
}

/// The parameters with which two nodes exchange frames.
#[derive(Debug, Clone)]
pub struct SessionInfo {
    /// A secret shared only by the two ends of this connection.
    pub secret: [u8; 32],
    /// Whether the peer relays data.
    pub relays: bool,
    /// Whether the peer is in another zone.
    pub is_remote: bool,
    /// This node's UDP address as observed by the peer.
    pub observed: Option<SocketAddr>,
}

/// An action or notification for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame to a UDP address or a tunnel.
    Send {
        /// The next hop.
        to: SocketAddr,
        /// The frame.
        frame: Vec<u8>,
    },
    /// Dial the peer, because a relay reaches it or its link is unresponsive. See [`Paths::has_route`].
    Dial(NodeId),
    /// Open a tunnel to one of the peer's [addresses](Paths::addresses_of), then call [`Paths::handle_tunnel_open`].
    OpenTunnel(NodeId),
    /// The link switched paths or recovered, so its congestion state is stale.
    PathChanged(NodeId),
    /// Close the link, because another node has taken over its remote address.
    Close(NodeId),
    /// The peer proved that it is alive, but no path to it carries data.
    AliveWithoutPath {
        /// The peer.
        peer: NodeId,
    },
    /// The result of [`Paths::public_addresses`] may have changed.
    ObservedAddressesChanged,
}

/// The routing decision for outgoing QUIC packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Send the packets unchanged, to the address that QUIC specified.
    Plain,
    /// Wrap each packet in a frame with [`Paths::seal`].
    Framed(Hop),
    /// Drop the packets, because there is no path.
    Drop,
}

/// The next hop of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    /// A UDP address or a tunnel.
    pub to: SocketAddr,
    pub(crate) neighbour: ShortId,
    pub(crate) header: Header,
}

/// The sans-IO state machine that selects the path from one node to each of its peers.
pub struct Paths {
    pub(crate) config: Config,
    pub(crate) id: NodeId,
    pub(crate) short_id: ShortId,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) peers: BTreeMap<ShortId, Peer>,
    /// Linked peers by home address (the remote address of the handshake), except those whose handshake was
    /// relayed.
    homes: BTreeMap<SocketAddr, ShortId>,
    /// Neighbours, keyed by the source addresses of their frames.
    pub(crate) sources: BTreeMap<SocketAddr, ShortId>,
    pub(crate) routes: Routes,
    pub(crate) own_addresses: Vec<SocketAddr>,
    pub(crate) search_budget: TokenBucket,
    /// The number of peers without a working UDP path at the end of the last probe round.
    pub(crate) probed_peers: u16,
    pub(crate) totals: Totals,
    pub(crate) timers: BTreeSet<(Mono, ShortId)>,
    pub(crate) outputs: VecDeque<Output>,
}

impl Paths {
    /// Creates the state machine, with no links.
    pub fn new(config: Config) -> Self {
        let id = config.key.node_id();
        Self {
            id,
            short_id: id.into(),
            rng: ChaCha8Rng::from_seed(config.seed),
            config,
            peers: BTreeMap::new(),
            homes: BTreeMap::new(),
            sources: BTreeMap::new(),
            routes: Routes::default(),
            own_addresses: Vec::new(),
            search_budget: TokenBucket::new(SEARCH_PROBES_PER_S, SEARCH_PROBES_PER_S),
            probed_peers: 0,
            totals: Totals::default(),
            timers: BTreeSet::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles a completed handshake with `peer` at `home`. Resets the routing for that address, so that the
    /// hello is not diverted along with the packets of an earlier connection.
    pub fn handle_handshake(&mut self, now: Mono, peer: NodeId, home: SocketAddr) {
        let Some(owner) = self.homes.get(&home).and_then(|id| self.peers.get_mut(id)) else { return };
        if owner.id != peer {
            let owner = owner.id;
            self.outputs.push_back(Output::Close(owner));
            self.handle_link_down(now, owner);
        } else if let Some(link) = &mut owner.link {
            (link.path, link.hops, link.is_plain) = (Path::Direct(home), 0, true);
        }
    }

    /// Registers a connection as the link to its peer, replacing any earlier one.
    pub fn handle_link_up(&mut self, now: Mono, info: LinkInfo) {
        let LinkInfo { peer, boot, home, rtt, accepted, session } = info;
        self.handle_handshake(now, peer, home);
        let (id, me) = (ShortId::from(peer), self.id);
        if self.entry(peer, PEERS_MAX).is_none() {
            return;
        }
        let old = self.unlink(id).filter(|old| old.boot == boot);
        let is_relayed = ShortId::from_address(home).is_some();
        let path = match self.routes.get(now, id) {
            Some(route) if is_relayed => Path::Relay(route.via),
            _ if is_relayed => Path::Relay(id),
            _ => Path::Direct(home),
        };
        let current = session.as_ref().map(|session| Session::new(&session.secret, me, peer));
        let previous = old.and_then(|old| old.sessions.into_iter().next()).filter(|_| current.is_some());
        let link = Link {
            home,
            boot,
            established_at: now,
            accepted,
            sessions: current.into_iter().chain(previous).collect(),
            relays: session.as_ref().is_some_and(|session| session.relays),
            is_remote: session.as_ref().is_some_and(|session| session.is_remote),
            observed: session.and_then(|session| session.observed).filter(|address| is_unicast(*address)),
            path,
            hops: u8::from(is_relayed),
            is_plain: !is_relayed,
            rtt,
            health: Health::Working,
            unanswered_packets: 0,
            silence_deadline: None,
            sources: Vec::new(),
            data_budget: relay::data_budget(self.config.relay_bytes_per_s),
            control_budget: relay::control_budget(),
        };
        let is_neighbour = link.neighbour_address().is_some();
        let Some(entry) = self.peers.get_mut(&id) else { return };
        // Delay the first probe round until the peer has registered the link too.
        entry.next_round = (!path.is_udp()).then(|| now + rtt + Duration::from_millis(20));
        (entry.round, entry.rounds, entry.probe_only_response, entry.search_until) = (None, 0, None, Mono(0));
        entry.tunnel = Some(home).filter(|home| is_tunnel(*home)).or(entry.tunnel);
        entry.link = Some(link);
        if !is_relayed {
            self.homes.insert(home, id);
            self.add_source(id, home);
        }
        self.update_timer(id);
        self.outputs.push_back(Output::ObservedAddressesChanged);
        if is_neighbour {
            self.try_new_relay(now, id);
        }
    }

    /// Adds the session keys of a second admitted connection that lost the tie-break. The peer may use those
    /// keys until it has resolved the tie-break too.
    pub fn handle_spare_session(&mut self, peer: NodeId, secret: &[u8; 32]) {
        let session = Session::new(secret, self.id, peer);
        if let Some(link) = self.link_mut(peer.into()).filter(|link| link.has_session()) {
            link.sessions.truncate(1);
            link.sessions.push(session);
        }
    }

    /// Removes a peer whose link ended or whose admission was withdrawn, and stops relaying from and to it.
    pub fn handle_link_down(&mut self, now: Mono, peer: NodeId) {
        let id = ShortId::from(peer);
        if self.peer(peer).is_none() {
            return;
        }
        if self.unlink(id).is_some() {
            self.outputs.push_back(Output::ObservedAddressesChanged);
        }
        self.remove(id);
        self.reroute_peers_using(now, id);
    }

    /// Starts searching for a relay that reaches the peer. Call this when a dial gets no response.
    pub fn find_relay(&mut self, now: Mono, peer: NodeId) {
        let Some(entry) = self.entry(peer, PEERS_MAX / 2).filter(|entry| entry.link.is_none()) else {
            return;
        };
        entry.search_until = now + SEARCH_DURATION;
        self.start_round(now, peer.into(), false);
    }

    /// Returns whether a dial of the peer's [placeholder address](crate::peer_address) would find a relay.
    pub fn has_route(&self, now: Mono, peer: NodeId) -> bool {
        let route = self.routes.get(now, peer.into());
        route.is_some_and(|route| {
            route.is_recent(now) && !route.is_probe_only && self.neighbour_address(route.via).is_some()
        })
    }

    /// Sets the published addresses of a peer that is linked or being searched for. New addresses are probed
    /// unless the link has a usable UDP path.
    pub fn set_peer_addresses(&mut self, now: Mono, peer: NodeId, addresses: &[SocketAddr]) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|entry| entry.id == peer) else { return };
        let usable = addresses.iter().copied().filter(|address| is_unicast(*address));
        let addresses: Vec<_> = usable.take(ADDRESSES_MAX).collect();
        let has_new = addresses.iter().any(|address| !entry.published.contains(address));
        entry.published = addresses;
        let is_degraded = |link: &Link| link.health == Health::Lost || !link.path.is_udp();
        if has_new && entry.link.as_ref().is_some_and(is_degraded) {
            (entry.redial, entry.tunnel_retry) = (RetryState::default(), RetryState::default());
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
                (peer.rounds, peer.redial, peer.tunnel_retry) =
                    (0, RetryState::default(), RetryState::default());
                peer.round = None;
            }
            self.start_round(now, id, false);
        }
    }

    /// Handles a QUIC migration of the peer to a new address, for example after a NAT rebinding. Probing that
    /// address makes the peer use frames, which return the connection to its home address.
    pub fn handle_migration(&mut self, now: Mono, peer: NodeId, address: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|_| is_unicast(address)) else { return };
        entry.add_address(address);
        self.start_round(now, peer.into(), false);
    }

    /// Registers and probes a newly opened tunnel to the peer.
    pub fn handle_tunnel_open(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        if let Some(entry) = self.peers.get_mut(&peer.into()) {
            entry.tunnel = Some(tunnel);
            self.send_ping(now, peer.into(), Path::Direct(tunnel), false);
        }
    }

    /// Removes a closed tunnel, and searches for another path if the link was using it.
    pub fn handle_tunnel_closed(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()) else { return };
        entry.tunnel.take_if(|open| *open == tunnel);
        if entry.link.as_ref().is_some_and(|link| link.path == Path::Direct(tunnel)) {
            self.mark_suspect(now, peer.into());
        }
    }

    /// Returns the route for `packets` QUIC packets addressed to `to`. `is_handshake` is true for packets
    /// with a long header.
    pub fn route(&mut self, now: Mono, to: SocketAddr, packets: usize, is_handshake: bool) -> Route {
        if let Some(id) = ShortId::from_address(to) {
            return self.route_virtual(now, id, packets, is_handshake);
        }
        let Some(&id) = self.homes.get(&to).filter(|_| !is_handshake) else { return Route::Plain };
        match self.count_sent(now, id, packets) {
            Some(link) if !link.is_plain => {
                let path = link.path;
                self.first_hop(Kind::Diverted, id, path).map_or(Route::Drop, Route::Framed)
            }
            _ => Route::Plain,
        }
    }

    /// Routes packets addressed to a relayed peer's placeholder address. Handshakes prefer a learned route,
    /// because a new connection must not depend on the path of the link that it replaces.
    fn route_virtual(&mut self, now: Mono, id: ShortId, packets: usize, is_handshake: bool) -> Route {
        let link = self.count_sent(now, id, if is_handshake { 0 } else { packets });
        let link = link.filter(|link| link.has_session()).map(|link| (link.path, link.health));
        let link_hop = link.and_then(|(path, _)| self.first_hop(Kind::Virtual, id, path));
        let is_trusted = !is_handshake && link.is_some_and(|(_, health)| health == Health::Working);
        let learned = || {
            let route = self.routes.get(now, id).filter(|route| !route.is_probe_only)?;
            self.first_hop(Kind::Virtual, id, Path::Relay(route.via))
        };
        let hop = if is_trusted { link_hop.or_else(learned) } else { learned().or(link_hop) };
        hop.map_or(Route::Drop, Route::Framed)
    }

    /// Appends the frame for one packet to `out`.
    pub fn seal(&mut self, hop: &Hop, payload: &[u8], out: &mut Vec<u8>) {
        if let Some(session) = self.link_mut(hop.neighbour).and_then(|link| link.sessions.first_mut()) {
            session.seal(&hop.header, payload, out);
        }
    }

    /// Records that unframed QUIC packets arrived from `from`.
    pub fn handle_plain(&mut self, now: Mono, from: SocketAddr) {
        if let Some(&id) = self.homes.get(&from) {
            self.count_received(now, id);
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
        self.timers.first().map(|(at, _)| *at)
    }

    pub(crate) fn count_sent(&mut self, now: Mono, id: ShortId, packets: usize) -> Option<&Link> {
        if self.link_mut(id)?.count_sent(now, packets) {
            self.update_timer(id);
        }
        self.link(id)
    }

    pub(crate) fn count_received(&mut self, now: Mono, id: ShortId) {
        let Some(Peer { id: peer, link: Some(link), round, .. }) = self.peers.get_mut(&id) else { return };
        link.reset_silence_timer();
        if let Some(round) = round {
            round.has_traffic = true;
        }
        // Incoming traffic proves only one direction, so a peer that supports probes must respond to one.
        match (link.health, link.has_session()) {
            (Health::Working, _) | (Health::Suspect, true) => {}
            (Health::Lost, true) => self.probe_soon(now, id),
            (Health::Suspect, false) => link.health = Health::Working,
            (Health::Lost, false) => {
                link.health = Health::Working;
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
        let header = Header { kind, hops: 0, is_probe_only: false, source: self.short_id, destination };
        self.link(neighbour)?.has_session().then_some(Hop { to, neighbour, header })
    }

    /// Moves the peer's timer earlier if needed. A timer that fires too early has no effect.
    pub(crate) fn update_timer(&mut self, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(due) = peer.next_timeout().filter(|due| peer.wake_at.is_none_or(|wake| *due < wake)) else {
            return;
        };
        if let Some(old) = peer.wake_at.replace(due) {
            self.timers.remove(&(old, id));
        }
        self.timers.insert((due, id));
    }

    pub(crate) fn remove(&mut self, id: ShortId) {
        if let Some(wake) = self.peers.remove(&id).and_then(|peer| peer.wake_at) {
            self.timers.remove(&(wake, id));
        }
    }

    fn unlink(&mut self, id: ShortId) -> Option<Link> {
        let link = self.peers.get_mut(&id)?.link.take()?;
        if !is_placeholder(link.home) || is_tunnel(link.home) {
            self.homes.remove(&link.home);
        }
        link.sources.iter().for_each(|address| self.remove_source(id, *address));
        Some(link)
    }

    /// Returns the peer's entry, creating it if there are fewer than `limit` entries. Returns `None` if the
    /// table is full or the peer's short id is taken.
    fn entry(&mut self, peer: NodeId, limit: usize) -> Option<&mut Peer> {
        let id = ShortId::from(peer);
        if id == self.short_id || (self.peers.len() >= limit && !self.peers.contains_key(&id)) {
            return None;
        }
        let entry = self.peers.entry(id).or_insert_with(|| Peer::new(peer));
        if entry.id != peer && entry.link.is_none() {
            *entry = Peer { wake_at: entry.wake_at, ..Peer::new(peer) };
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
