//! A simulated network with NATs that connects path state machines, and a mock of QUIC that sends and
//! acknowledges heartbeats.

use orbweave_model::{Mono, NodeId};
use orbweave_paths::frame::Header;
use orbweave_paths::message::Message;
use orbweave_paths::{
    Config, FrameAction, FrameSessionInfo, LinkInfo, Output, PathKind, Paths, Route, is_frame,
    peer_placeholder_address, tunnel_placeholder_address,
};
use orbweave_trust::SecretKey;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(10);
const HEARTBEAT_STEPS: u64 = 70;
const HEARTBEAT: u8 = 0x40;
const ACK: u8 = 0x41;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connectivity {
    Public,
    /// A home NAT: it preserves the port, and accepts packets only from addresses that the node has sent to.
    Home,
    /// A NAT that filters like `Home`, but uses a different port for each destination.
    Symmetric,
    /// UDP is blocked, but tunnels to public nodes work.
    TcpOnly,
}

pub struct Node {
    pub paths: Paths,
    pub id: NodeId,
    pub kind: Connectivity,
    pub address: SocketAddr,
    pub zone: u8,
    pub relays: bool,
    pub is_up: bool,
    /// The NAT's mappings: the public address used for each destination.
    mappings: BTreeMap<SocketAddr, SocketAddr>,
    /// The home address of each link.
    pub homes: BTreeMap<usize, SocketAddr>,
    /// The time of the last acknowledged heartbeat, for each peer.
    acked: BTreeMap<usize, Mono>,
    pub alive_without_path: BTreeMap<NodeId, Mono>,
    pub dials: Vec<NodeId>,
}

pub struct Network {
    pub now: Mono,
    pub nodes: Vec<Node>,
    pub cut: BTreeSet<(usize, usize)>,
    pub loss_percent: u32,
    pub frames_sent: usize,
    /// Probes that reached their destination through a relay.
    pub pings_received: usize,
    tunnels: Vec<[usize; 2]>,
    /// Packets that arrive in the next step, as (receiver, source address, bytes).
    in_flight: Vec<(usize, SocketAddr, Vec<u8>)>,
    rng: ChaCha8Rng,
}

pub fn key(index: usize) -> SecretKey {
    SecretKey::from_bytes([index as u8 + 1; 32])
}

pub fn new_paths(index: usize, boot: u64, relay_bytes_per_s: Option<u64>) -> Paths {
    Paths::new(Config {
        node_key: key(index),
        boot_id: boot,
        rng_seed: [index as u8 ^ boot as u8; 32],
        relay_bytes_per_s,
    })
}

impl Network {
    pub fn new(seed: u64, kinds: &[Connectivity]) -> Self {
        let node = |(index, kind): (usize, &Connectivity)| Node {
            paths: new_paths(index, 1, Some(1 << 20)),
            id: key(index).node_id(),
            kind: *kind,
            address: SocketAddr::from(([198, 51, 100, index as u8], 8081)),
            zone: 0,
            relays: true,
            is_up: true,
            mappings: BTreeMap::new(),
            homes: BTreeMap::new(),
            acked: BTreeMap::new(),
            alive_without_path: BTreeMap::new(),
            dials: Vec::new(),
        };
        Self {
            now: Mono(0) + Duration::from_secs(100),
            nodes: kinds.iter().enumerate().map(node).collect(),
            cut: BTreeSet::new(),
            loss_percent: 0,
            frames_sent: 0,
            pings_received: 0,
            tunnels: Vec::new(),
            in_flight: Vec::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    pub fn disable_relaying(&mut self, index: usize) {
        (self.nodes[index].paths, self.nodes[index].relays) = (new_paths(index, 1, None), false);
    }

    pub fn cut(&mut self, a: usize, b: usize) {
        self.cut.extend([(a, b), (b, a)]);
    }

    pub fn change_address(&mut self, index: usize, address: SocketAddr) {
        let node = &mut self.nodes[index];
        node.address = address;
        node.mappings.clear();
        node.paths.set_own_addresses(&[address]);
        node.paths.handle_network_change(self.now);
    }

    /// Dials as the driver does: directly if that works, otherwise by searching for a relay.
    pub fn dial(&mut self, a: usize, b: usize) {
        if self.nodes[a].homes.contains_key(&b) {
            return;
        }
        let (id, address) = (self.nodes[b].id, self.nodes[b].address);
        if self.nodes[b].kind != Connectivity::Public || self.cut.contains(&(a, b)) {
            self.nodes[a].paths.start_relay_search(self.now, id);
        } else if self.nodes[a].kind == Connectivity::TcpOnly {
            let tunnel = self.open_tunnel(a, b);
            self.link([(a, tunnel), (b, tunnel)]);
        } else {
            let source = self.mapped_source(a, address);
            self.link([(a, address), (b, source)]);
        }
    }

    pub fn dial_all(&mut self) {
        let count = self.nodes.len();
        (0..count * count).filter(|n| n / count != n % count).for_each(|n| self.dial(n / count, n % count));
    }

    /// Links two nodes. `ends` holds each node's index and its home address for the other, dialler first.
    fn link(&mut self, ends: [(usize, SocketAddr); 2]) {
        let secret = self.rng.random();
        for (accepted, (me, home), (other, seen)) in [(false, ends[0], ends[1]), (true, ends[1], ends[0])] {
            let Node { id: peer, relays, zone, address, .. } = self.nodes[other];
            let is_remote = zone != self.nodes[me].zone;
            let session = Some(FrameSessionInfo {
                shared_secret: secret,
                peer_is_relay: relays,
                is_in_other_zone: is_remote,
                observed_address: Some(seen),
            });
            let node = &mut self.nodes[me];
            node.paths.handle_link_up(
                self.now,
                LinkInfo {
                    peer,
                    boot_id: 1,
                    handshake_address: home,
                    rtt: 2 * STEP,
                    is_incoming: accepted,
                    frame_session: session,
                },
            );
            node.paths.set_peer_addresses(self.now, peer, &[address]);
            node.homes.insert(other, home);
        }
    }

    fn open_tunnel(&mut self, a: usize, b: usize) -> SocketAddr {
        self.tunnels.push([a, b]);
        tunnel_placeholder_address(self.tunnels.len() as u64 - 1)
    }

    fn mapped_source(&mut self, from: usize, to: SocketAddr) -> SocketAddr {
        let node = &mut self.nodes[from];
        let port =
            if node.kind == Connectivity::Symmetric { self.rng.random_range(10_000..60_000) } else { 8081 };
        *node.mappings.entry(to).or_insert(SocketAddr::new(node.address.ip(), port))
    }

    fn transmit(&mut self, from: usize, to: SocketAddr, bytes: Vec<u8>) {
        self.frames_sent += usize::from(is_frame(&bytes));
        let tunnel = (0..).zip(&self.tunnels).find(|(number, _)| tunnel_placeholder_address(*number) == to);
        let (receiver, source) = if let Some((_, [a, b])) = tunnel {
            (if from == *a { *b } else { *a }, to)
        } else {
            let source = self.mapped_source(from, to);
            let Some(receiver) = self.nodes.iter().position(|node| node.address.ip() == to.ip()) else {
                return;
            };
            let node = &self.nodes[receiver];
            let is_let_in = match node.kind {
                Connectivity::Public => to == node.address,
                Connectivity::Home | Connectivity::Symmetric => node.mappings.get(&source) == Some(&to),
                Connectivity::TcpOnly => false,
            };
            if !is_let_in || self.nodes[from].kind == Connectivity::TcpOnly {
                return;
            }
            (receiver, source)
        };
        if !self.cut.contains(&(from, receiver)) && self.rng.random_range(0..100) >= self.loss_percent {
            self.in_flight.push((receiver, source, bytes));
        }
    }

    fn send_packet(&mut self, from: usize, to: usize, kind: u8) {
        let (home, packet) = (self.nodes[from].homes[&to], [kind, from as u8]);
        match self.nodes[from].paths.route(self.now, home, 1, false) {
            Route::Unframed => self.transmit(from, home, packet.to_vec()),
            Route::Framed(hop) => {
                let mut frame = Vec::new();
                self.nodes[from].paths.seal_frame(&hop, &packet, &mut frame);
                self.transmit(from, hop.to, frame);
            }
            Route::Drop => {}
        }
    }

    fn receive(&mut self, me: usize, source: SocketAddr, bytes: &[u8]) {
        if let Some((header, payload)) = Header::parse(bytes)
            && header.relays_traversed > 0
            && header.destination == self.nodes[me].id.into()
        {
            self.pings_received += usize::from(Message::decode(payload).is_some_and(|m| m.ping.is_some()));
        }
        let paths = &mut self.nodes[me].paths;
        let (from, packet) = if is_frame(bytes) {
            match paths.handle_frame(self.now, source, bytes) {
                FrameAction::Deliver { from, packet } => (from, packet),
                FrameAction::Forward { hop, packet } => {
                    let mut frame = Vec::new();
                    paths.seal_frame(&hop, packet, &mut frame);
                    return self.transmit(me, hop.to, frame);
                }
                FrameAction::AuthenticationFailed | FrameAction::NothingToDo => return,
            }
        } else {
            paths.handle_plain_quic_packets(self.now, source);
            (source, bytes)
        };
        // Like a QUIC client, drop packets that do not come from the home address.
        let peer = usize::from(packet[1]);
        match packet[0] {
            _ if self.nodes[me].homes.get(&peer) != Some(&from) => {}
            HEARTBEAT => self.send_packet(me, peer, ACK),
            _ => drop(self.nodes[me].acked.insert(peer, self.now)),
        }
    }

    fn drive(&mut self, me: usize) {
        self.nodes[me].paths.handle_timeout(self.now);
        while let Some(output) = self.nodes[me].paths.poll_output() {
            match output {
                Output::Send { to, frame } => self.transmit(me, to, frame),
                Output::Dial(id) => {
                    let peer = self.index_of(id);
                    self.nodes[me].dials.push(id);
                    if !self.nodes[me].homes.contains_key(&peer)
                        && self.nodes[me].paths.has_relay_route(self.now, id)
                    {
                        self.link([
                            (me, peer_placeholder_address(id)),
                            (peer, peer_placeholder_address(self.nodes[me].id)),
                        ]);
                    }
                }
                Output::OpenTunnel(id) => {
                    let peer = self.index_of(id);
                    if self.nodes[peer].kind == Connectivity::Public && !self.cut.contains(&(me, peer)) {
                        let tunnel = self.open_tunnel(me, peer);
                        self.nodes[me].paths.handle_tunnel_open(self.now, id, tunnel);
                    }
                }
                Output::PeerAliveWithoutDataPath { peer } => {
                    self.nodes[me].alive_without_path.insert(peer, self.now);
                }
                Output::PathChanged(_) | Output::CloseLink(_) | Output::ObservedAddressesChanged => {}
            }
        }
    }

    fn step(&mut self) {
        self.now = self.now + STEP;
        for (receiver, source, bytes) in std::mem::take(&mut self.in_flight) {
            if self.nodes[receiver].is_up {
                self.receive(receiver, source, &bytes);
            }
        }
        let phase = self.now.0 / STEP.as_nanos() as u64 % HEARTBEAT_STEPS;
        for me in (0..self.nodes.len()).filter(|me| self.nodes[*me].is_up).collect::<Vec<_>>() {
            for peer in self.nodes[me].homes.keys().copied().collect::<Vec<_>>() {
                // A heartbeat, and the two probes that QUIC sends when it is not acknowledged.
                let packets = match phase {
                    0 => 1,
                    15 if !self.was_acked(me, peer, 15 * STEP) => 2,
                    _ => 0,
                };
                (0..packets).for_each(|_| self.send_packet(me, peer, HEARTBEAT));
            }
            self.drive(me);
        }
    }

    pub fn run(&mut self, duration: Duration) {
        (0..duration.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    /// Runs until the condition holds, for at most `seconds`. Returns whether it held in time.
    #[must_use]
    pub fn run_until(&mut self, seconds: u64, condition: impl Fn(&Self) -> bool) -> bool {
        (0..seconds * 100).any(|_| {
            self.step();
            condition(self)
        })
    }

    fn was_acked(&self, a: usize, b: usize, within: Duration) -> bool {
        self.nodes[a].acked.get(&b).is_some_and(|at| self.now.since(*at) <= within)
    }

    /// Returns whether each pair acknowledges new heartbeats in both directions within `seconds`.
    #[must_use]
    pub fn exchange_heartbeats_within(&mut self, seconds: u64, pairs: &[(usize, usize)]) -> bool {
        let start = self.now + 20 * STEP;
        let is_acked = |net: &Self, a: usize, b| net.nodes[a].acked.get(&b).is_some_and(|at| *at > start);
        self.run_until(seconds, |net| {
            pairs.iter().all(|(a, b)| is_acked(net, *a, *b) && is_acked(net, *b, *a))
        })
    }

    pub fn live_pairs(&self) -> Vec<(usize, usize)> {
        let live = || (0..self.nodes.len()).filter(|index| self.nodes[*index].is_up);
        live().flat_map(|a| live().filter(move |b| a < *b).map(move |b| (a, b))).collect()
    }

    pub fn path(&self, a: usize, b: usize) -> PathKind {
        self.nodes[a].paths.path_of(self.now, self.nodes[b].id).map_or(PathKind::NoDataPath, |path| path.path)
    }

    pub fn is_direct(&self, a: usize, b: usize) -> bool {
        matches!((self.path(a, b), self.path(b, a)), (PathKind::Direct(_), PathKind::Direct(_)))
    }

    pub fn index_of(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.id == id).expect("a known node")
    }
}
