//! The state machine: links, addresses, and the route of each outgoing packet.

pub(crate) mod observed;
mod probing;
mod rejoin;
pub(crate) mod relay;
pub(crate) mod report;
mod responses;

use crate::address::{ShortId, is_stand_in, is_tunnel, is_unicast};
use crate::bucket::Bucket;
use crate::frame::{Header, Kind};
use crate::peer::{Health, Link, Path, Peer, Retry};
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

/// Peers that are linked or sought. Half of the room is for links.
const PEERS_MAX: usize = 2 * MEMBERS_MAX;
/// How long a peer is probed after a dial. Longer than the node's longest pause between dials.
pub(crate) const SEEK_FOR: Duration = Duration::from_secs(75);
/// Probes through relays that are not in use, per second and in one burst.
const SEARCH_PROBES_PER_S: u64 = 200;

/// The settings of one node.
pub struct Config {
    /// The node's key.
    pub key: SecretKey,
    /// Identifies this process; peers see it as [`LinkInfo::boot`].
    pub boot: u64,
    /// Seeds nonces and the choice of relays. Must be unpredictable.
    pub seed: [u8; 32],
    /// The rate that this node relays for each neighbour. `None` forwards probes only.
    pub relay_bytes_per_s: Option<u64>,
}

/// A connection on which both sides admitted each other.
#[derive(Debug, Clone)]
pub struct LinkInfo {
    /// The peer.
    pub peer: NodeId,
    /// Identifies the peer's process.
    pub boot: u64,
    /// The connection's remote address.
    pub home: SocketAddr,
    /// The handshake's round-trip time.
    pub rtt: Duration,
    /// Whether the peer dialled.
    pub accepted: bool,
    /// `None` if the peer does not support paths: it is only watched for silence.
    pub session: Option<SessionInfo>,
}

/// The terms on which two nodes exchange frames.
#[derive(Debug, Clone)]
pub struct SessionInfo {
    /// Known to both ends of this connection and to nobody else.
    pub secret: [u8; 32],
    /// Whether the peer relays data.
    pub relays: bool,
    /// Whether the peer is in another zone.
    pub is_remote: bool,
    /// This node's UDP address as the peer sees it.
    pub observed: Option<SocketAddr>,
}

/// Work for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send this frame to a UDP address or a tunnel.
    Send {
        /// The next hop.
        to: SocketAddr,
        /// The frame.
        frame: Vec<u8>,
    },
    /// Dial the peer: a relay reaches it, or its link is silent. See [`Paths::has_route`].
    Dial(NodeId),
    /// Open a tunnel to one of the peer's [addresses](Paths::addresses_of), then call [`Paths::handle_tunnel_open`].
    OpenTunnel(NodeId),
    /// The link has another path, or works again: its congestion state is out of date.
    PathChanged(NodeId),
    /// Close the link: another node now has its home address.
    Close(NodeId),
    /// The peer proved that it is alive, but no path to it carries data.
    Heard {
        /// The peer.
        peer: NodeId,
    },
    /// [`Paths::public_addresses`] may have changed.
    Observed,
}

/// How to send QUIC packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Unchanged, to the address that QUIC gave.
    Plain,
    /// Each in a frame made by [`Paths::seal`].
    Framed(Hop),
    /// There is no path.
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

/// The paths from one node to its peers.
pub struct Paths {
    pub(crate) config: Config,
    pub(crate) id: NodeId,
    pub(crate) me: ShortId,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) peers: BTreeMap<ShortId, Peer>,
    /// Links by home address, except those whose handshake was relayed.
    homes: BTreeMap<SocketAddr, ShortId>,
    /// Neighbours by the source addresses of their frames.
    pub(crate) sources: BTreeMap<SocketAddr, ShortId>,
    pub(crate) routes: Routes,
    pub(crate) own_addresses: Vec<SocketAddr>,
    pub(crate) search_budget: Bucket,
    /// Peers without a working UDP path, at the end of the last round.
    pub(crate) probed_peers: u16,
    pub(crate) totals: Totals,
    pub(crate) timers: BTreeSet<(Mono, ShortId)>,
    pub(crate) outputs: VecDeque<Output>,
}

impl Paths {
    /// A node without links.
    pub fn new(config: Config) -> Self {
        let id = config.key.node_id();
        Self {
            id,
            me: id.into(),
            rng: ChaCha8Rng::from_seed(config.seed),
            config,
            peers: BTreeMap::new(),
            homes: BTreeMap::new(),
            sources: BTreeMap::new(),
            routes: Routes::default(),
            own_addresses: Vec::new(),
            search_budget: Bucket::new(SEARCH_PROBES_PER_S, SEARCH_PROBES_PER_S),
            probed_peers: 0,
            totals: Totals::default(),
            timers: BTreeSet::new(),
            outputs: VecDeque::new(),
        }
    }

    /// A handshake with `peer` completed at `home`. The hello must not be diverted along with the
    /// packets of an earlier connection to that address.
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

    /// This connection is now the link to its peer.
    pub fn handle_link_up(&mut self, now: Mono, info: LinkInfo) {
        let LinkInfo { peer, boot, home, rtt, accepted, session } = info;
        self.handle_handshake(now, peer, home);
        let (id, me) = (ShortId::from(peer), self.id);
        if self.entry(peer, PEERS_MAX).is_none() {
            return;
        }
        let old = self.unlink(id).filter(|old| old.boot == boot);
        let is_relayed = ShortId::of_address(home).is_some();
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
            since: now,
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
            unanswered: 0,
            silent_at: None,
            sources: Vec::new(),
            data_budget: relay::data_budget(self.config.relay_bytes_per_s),
            control_budget: relay::control_budget(),
        };
        let is_neighbour = link.neighbour_address().is_some();
        let Some(entry) = self.peers.get_mut(&id) else { return };
        // By then the other side has the link too.
        entry.next_round = (!path.is_udp()).then(|| now + rtt + Duration::from_millis(20));
        (entry.round, entry.rounds, entry.refused, entry.sought_until) = (None, 0, None, Mono(0));
        entry.tunnel = Some(home).filter(|home| is_tunnel(*home)).or(entry.tunnel);
        entry.link = Some(link);
        if !is_relayed {
            self.homes.insert(home, id);
            self.add_source(id, home);
        }
        self.schedule(id);
        self.outputs.push_back(Output::Observed);
        if is_neighbour {
            self.offer_relay(now, id);
        }
    }

    /// A second connection to a linked peer was admitted, and lost the tie-break. The peer may use
    /// its keys until it knows that.
    pub fn handle_spare_session(&mut self, peer: NodeId, secret: &[u8; 32]) {
        let session = Session::new(secret, self.id, peer);
        if let Some(link) = self.link_mut(peer.into()).filter(|link| link.has_session()) {
            link.sessions.truncate(1);
            link.sessions.push(session);
        }
    }

    /// The link ended, or the peer's admission did. Nothing is relayed from or to it any more.
    pub fn handle_link_down(&mut self, now: Mono, peer: NodeId) {
        let id = ShortId::from(peer);
        if self.peer(peer).is_none() {
            return;
        }
        if self.unlink(id).is_some() {
            self.outputs.push_back(Output::Observed);
        }
        self.remove(id);
        self.reroute_users_of(now, id);
    }

    /// A dial gets no response: looks for a relay that reaches the peer.
    pub fn seek(&mut self, now: Mono, peer: NodeId) {
        let Some(entry) = self.entry(peer, PEERS_MAX / 2).filter(|entry| entry.link.is_none()) else {
            return;
        };
        entry.sought_until = now + SEEK_FOR;
        self.start_round(now, peer.into(), false);
    }

    /// Whether a dial of the peer's [stand-in](crate::peer_address) would find a relay.
    pub fn has_route(&self, now: Mono, peer: NodeId) -> bool {
        let route = self.routes.get(now, peer.into());
        route.is_some_and(|route| {
            route.is_recent(now) && !route.is_refused && self.neighbour(route.via).is_some()
        })
    }

    /// Sets the published addresses of a peer that is linked or sought. New ones are probed if
    /// the link could do better.
    pub fn set_peer_addresses(&mut self, now: Mono, peer: NodeId, addresses: &[SocketAddr]) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|entry| entry.id == peer) else { return };
        let usable = addresses.iter().copied().filter(|address| is_unicast(*address));
        let addresses: Vec<_> = usable.take(ADDRESSES_MAX).collect();
        let has_new = addresses.iter().any(|address| !entry.published.contains(address));
        entry.published = addresses;
        let is_degraded = |link: &Link| link.health == Health::Lost || !link.path.is_udp();
        if has_new && entry.link.as_ref().is_some_and(is_degraded) {
            (entry.redial, entry.tunnel_retry) = (Retry::default(), Retry::default());
            self.probe_soon(now, peer.into());
        }
    }

    /// Every UDP address at which a peer may be.
    pub fn addresses_of(&self, peer: NodeId) -> Vec<SocketAddr> {
        self.peer(peer).map(Peer::addresses).unwrap_or_default()
    }

    /// Sets the addresses that this node offers for hole punching.
    pub fn set_own_addresses(&mut self, addresses: &[SocketAddr]) {
        self.own_addresses = addresses.iter().copied().take(ADDRESSES_MAX).collect();
    }

    /// A network interface changed: verifies every path.
    pub fn handle_network_change(&mut self, now: Mono) {
        for id in self.peers.keys().copied().collect::<Vec<_>>() {
            if let Some(peer) = self.peers.get_mut(&id) {
                (peer.rounds, peer.redial, peer.tunnel_retry) = (0, Retry::default(), Retry::default());
                peer.round = None;
            }
            self.start_round(now, id, false);
        }
    }

    /// QUIC followed the peer to a new address by itself, as after a NAT rebinding. Probing it makes
    /// the peer use frames, which return the connection to its home address.
    pub fn handle_migration(&mut self, now: Mono, peer: NodeId, address: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()).filter(|_| is_unicast(address)) else { return };
        entry.learn(address);
        self.start_round(now, peer.into(), false);
    }

    /// A tunnel to the peer is open.
    pub fn handle_tunnel_open(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        if let Some(entry) = self.peers.get_mut(&peer.into()) {
            entry.tunnel = Some(tunnel);
            self.send_ping(now, peer.into(), Path::Direct(tunnel), false);
        }
    }

    /// A tunnel to the peer closed.
    pub fn handle_tunnel_closed(&mut self, now: Mono, peer: NodeId, tunnel: SocketAddr) {
        let Some(entry) = self.peers.get_mut(&peer.into()) else { return };
        entry.tunnel.take_if(|open| *open == tunnel);
        if entry.link.as_ref().is_some_and(|link| link.path == Path::Direct(tunnel)) {
            self.suspect(now, peer.into());
        }
    }

    /// Routes `packets` QUIC packets for the address `to`. `is_handshake` means a long header.
    pub fn route(&mut self, now: Mono, to: SocketAddr, packets: usize, is_handshake: bool) -> Route {
        if let Some(id) = ShortId::of_address(to) {
            return self.route_virtual(now, id, packets, is_handshake);
        }
        let Some(&id) = self.homes.get(&to).filter(|_| !is_handshake) else { return Route::Plain };
        match self.count_sent(now, id, packets) {
            Some(link) if !link.is_plain => {
                let path = link.path;
                self.hop(Kind::Diverted, id, path).map_or(Route::Drop, Route::Framed)
            }
            _ => Route::Plain,
        }
    }

    /// A new connection must not depend on the path of the link that it is meant to replace.
    fn route_virtual(&mut self, now: Mono, id: ShortId, packets: usize, is_handshake: bool) -> Route {
        let link = self.count_sent(now, id, if is_handshake { 0 } else { packets });
        let link = link.filter(|link| link.has_session()).map(|link| (link.path, link.health));
        let of_link = link.and_then(|(path, _)| self.hop(Kind::Virtual, id, path));
        let is_trusted = !is_handshake && link.is_some_and(|(_, health)| health == Health::Working);
        let learned = || {
            let route = self.routes.get(now, id).filter(|route| !route.is_refused)?;
            self.hop(Kind::Virtual, id, Path::Relay(route.via))
        };
        let hop = if is_trusted { of_link.or_else(learned) } else { learned().or(of_link) };
        hop.map_or(Route::Drop, Route::Framed)
    }

    /// Appends the frame for one packet to `out`.
    pub fn seal(&mut self, hop: &Hop, payload: &[u8], out: &mut Vec<u8>) {
        if let Some(session) = self.link_mut(hop.neighbour).and_then(|link| link.sessions.first_mut()) {
            session.seal(&hop.header, payload, out);
        }
    }

    /// QUIC packets arrived without a frame.
    pub fn handle_plain(&mut self, now: Mono, from: SocketAddr) {
        if let Some(&id) = self.homes.get(&from) {
            self.count_received(now, id);
        }
    }

    /// The next piece of work for the driver.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether [`Paths::poll_output`] has work.
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// When to call [`Paths::handle_timeout`].
    pub fn next_timeout(&self) -> Option<Mono> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(crate) fn count_sent(&mut self, now: Mono, id: ShortId, packets: usize) -> Option<&Link> {
        if self.link_mut(id)?.count_sent(now, packets) {
            self.schedule(id);
        }
        self.link(id)
    }

    pub(crate) fn count_received(&mut self, now: Mono, id: ShortId) {
        let Some(Peer { id: peer, link: Some(link), round, .. }) = self.peers.get_mut(&id) else { return };
        link.clear_silence();
        if let Some(round) = round {
            round.has_traffic = true;
        }
        // Traffic proves only one direction: a peer that can respond to probes must do so.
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

    /// The first hop of a frame from this node.
    pub(crate) fn hop(&self, kind: Kind, destination: ShortId, path: Path) -> Option<Hop> {
        let (neighbour, to) = match path {
            Path::Direct(address) => (destination, address),
            Path::Relay(relay) => (relay, self.neighbour(relay)?),
        };
        let header = Header { kind, hops: 0, is_refused: false, source: self.me, destination };
        self.link(neighbour)?.has_session().then_some(Hop { to, neighbour, header })
    }

    /// Moves the peer's timer forward if needed. A timer that fires early does nothing.
    pub(crate) fn schedule(&mut self, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(due) = peer.next_timeout().filter(|due| peer.wake.is_none_or(|wake| *due < wake)) else {
            return;
        };
        if let Some(old) = peer.wake.replace(due) {
            self.timers.remove(&(old, id));
        }
        self.timers.insert((due, id));
    }

    pub(crate) fn remove(&mut self, id: ShortId) {
        if let Some(wake) = self.peers.remove(&id).and_then(|peer| peer.wake) {
            self.timers.remove(&(wake, id));
        }
    }

    fn unlink(&mut self, id: ShortId) -> Option<Link> {
        let link = self.peers.get_mut(&id)?.link.take()?;
        if !is_stand_in(link.home) || is_tunnel(link.home) {
            self.homes.remove(&link.home);
        }
        link.sources.iter().for_each(|address| self.remove_source(id, *address));
        Some(link)
    }

    /// The peer's entry, created while there are fewer than `limit`. `None` also if its short id is taken.
    fn entry(&mut self, peer: NodeId, limit: usize) -> Option<&mut Peer> {
        let id = ShortId::from(peer);
        if id == self.me || (self.peers.len() >= limit && !self.peers.contains_key(&id)) {
            return None;
        }
        let entry = self.peers.entry(id).or_insert_with(|| Peer::new(peer));
        if entry.id != peer && entry.link.is_none() {
            *entry = Peer { wake: entry.wake, ..Peer::new(peer) };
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

    pub(crate) fn neighbour(&self, id: ShortId) -> Option<SocketAddr> {
        self.link(id)?.neighbour_address()
    }
}
