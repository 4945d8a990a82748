//! Models dials and handshakes. A handshake takes three packets, after which both ends get the link
//! simultaneously.

use super::connection::Connection;
use super::driver::QuicContent;
use crate::cluster::Cluster;
use orbweave_model::{Hash, Mono};
use orbweave_paths::{FrameSessionInfo, LinkInfo, is_placeholder, peer_placeholder_address};
use std::net::SocketAddr;
use std::time::Duration;

/// Time without a response after which a dial searches for a relay.
const RELAY_SEARCH_DELAY: Duration = Duration::from_millis(250);
const HANDSHAKE_RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// An outgoing connection attempt in progress.
#[derive(Debug)]
pub(super) struct Dial {
    id: u64,
    addresses: Vec<SocketAddr>,
    relay_search_at: Option<Mono>,
    retransmit_at: Mono,
    deadline: Mono,
}

impl Dial {
    pub fn next_timeout(&self) -> Mono {
        self.relay_search_at.into_iter().fold(self.retransmit_at.min(self.deadline), Mono::min)
    }
}

#[derive(Debug, Clone)]
pub(super) struct HandshakePacket {
    dial_id: u64,
    client_host: usize,
    server_host: usize,
    step: HandshakeStep,
}

#[derive(Debug, Clone, Copy)]
enum HandshakeStep {
    Hello {
        sent_at: Mono,
    },
    Welcome {
        hello_sent_at: Mono,
    },
    /// The final packet of a handshake, with the server's address as the client sees it.
    Finish {
        rtt: Duration,
        server_address: SocketAddr,
    },
}

impl Cluster {
    /// Handles a node's request to dial a peer at `addresses`.
    pub(crate) fn dial_with_path_selection(&mut self, i: usize, peer: usize, addresses: &[SocketAddr]) {
        self.set_known_addresses(i, peer, addresses.to_vec());
        self.begin_dial(i, peer);
    }

    /// Dials every known address of a peer, and also dials through a relay if one is available.
    pub(super) fn begin_dial(&mut self, i: usize, peer: usize) {
        let (now, id) = (self.time, self.hosts[peer].id);
        let Some(network) = &mut self.path_network else { return };
        let Some(endpoint) = &mut network.endpoints[i] else { return };
        network.last_dial_id += 1;
        let dial = endpoint.dials.entry(peer).or_insert(Dial {
            id: network.last_dial_id,
            addresses: Vec::new(),
            relay_search_at: network.is_path_selection_enabled.then_some(now + RELAY_SEARCH_DELAY),
            retransmit_at: now + HANDSHAKE_RETRANSMIT_INTERVAL,
            deadline: now + DIAL_TIMEOUT,
        });
        let known = network.known_addresses[i].get(&peer).into_iter().flatten().copied();
        let relayed = endpoint.path_selection.has_relay_route(now, id).then(|| peer_placeholder_address(id));
        let tried = dial.addresses.len();
        for address in known.chain(endpoint.path_selection.addresses_of(id)).chain(relayed) {
            if !dial.addresses.contains(&address) {
                dial.addresses.push(address);
                dial.deadline = now + DIAL_TIMEOUT;
            }
        }
        let (dial, new) = (dial.id, dial.addresses[tried..].to_vec());
        self.send_hellos(i, peer, dial, new);
        self.arm_endpoint_timer(i);
    }

    pub(super) fn advance_dial(&mut self, i: usize, peer: usize) {
        let (now, id) = (self.time, self.hosts[peer].id);
        let Some(network) = &mut self.path_network else { return };
        let Some(endpoint) = &mut network.endpoints[i] else { return };
        let Some(dial) = endpoint.dials.get_mut(&peer) else { return };
        if dial.relay_search_at.take_if(|at| *at <= now).is_some() {
            endpoint.path_selection.start_relay_search(now, id);
            let known = network.known_addresses[i].get(&peer).map(Vec::as_slice).unwrap_or_default();
            endpoint.path_selection.set_peer_addresses(now, id, known);
        }
        if dial.deadline <= now {
            endpoint.dials.remove(&peer);
        } else if dial.retransmit_at <= now {
            dial.retransmit_at = now + HANDSHAKE_RETRANSMIT_INTERVAL;
            let (dial, addresses) = (dial.id, dial.addresses.clone());
            self.send_hellos(i, peer, dial, addresses);
        }
    }

    fn send_hellos(&mut self, client: usize, server: usize, dial: u64, addresses: Vec<SocketAddr>) {
        let hello = HandshakePacket {
            dial_id: dial,
            client_host: client,
            server_host: server,
            step: HandshakeStep::Hello { sent_at: self.time },
        };
        addresses
            .into_iter()
            .for_each(|to| self.send_quic(client, to, QuicContent::Handshake(hello.clone())));
    }

    pub(super) fn handle_handshake(&mut self, i: usize, from: SocketAddr, handshake: HandshakePacket) {
        let HandshakePacket { dial_id: dial, client_host: client, server_host: server, step } = handshake;
        let is_open =
            self.endpoint_mut(client).and_then(|e| e.dials.get(&server)).is_some_and(|d| d.id == dial);
        let step = match step {
            HandshakeStep::Hello { sent_at: sent } if i == server => {
                HandshakeStep::Welcome { hello_sent_at: sent }
            }
            HandshakeStep::Welcome { hello_sent_at: sent } if i == client && is_open => {
                HandshakeStep::Finish { rtt: self.time.since(sent), server_address: from }
            }
            HandshakeStep::Finish { rtt, server_address } if i == server && is_open => {
                return self.complete_dial(dial, [(client, from), (server, server_address)], rtt);
            }
            _ => return,
        };
        self.send_quic(i, from, QuicContent::Handshake(HandshakePacket { step, ..handshake }));
    }

    /// Establishes the connection after a handshake. `ends` holds the client and the server, each with its
    /// own address as seen by the other side.
    fn complete_dial(&mut self, id: u64, ends: [(usize, SocketAddr); 2], rtt: Duration) {
        let [(client, _), (server, _)] = ends;
        if !self.check_mutual_admission(client, server) {
            self.endpoint_mut(client).map(|endpoint| endpoint.dials.remove(&server));
            return;
        }
        let Some(network) = &mut self.path_network else { return };
        for [(me, observed), (peer, home)] in [ends, [ends[1], ends[0]]] {
            let session = network.is_path_selection_enabled.then(|| FrameSessionInfo {
                shared_secret: Hash::of(&id.to_be_bytes()).0,
                peer_is_relay: !network.non_relaying_hosts.contains(&peer),
                is_in_other_zone: self.hosts[me].options.zone != self.hosts[peer].options.zone,
                observed_address: Some(observed).filter(|address| !is_placeholder(*address)),
            });
            let Some(endpoint) = &mut network.endpoints[me] else { continue };
            let host = &self.hosts[peer];
            let link = LinkInfo {
                peer: host.id,
                boot_id: host.life.into(),
                handshake_address: home,
                rtt,
                is_incoming: me == server,
                frame_session: session,
            };
            endpoint.path_selection.handle_link_up(self.time, link);
            let known = network.known_addresses[me].get(&peer).map(Vec::as_slice).unwrap_or_default();
            endpoint.path_selection.set_peer_addresses(self.time, host.id, known);
            endpoint.dials.remove(&peer);
            endpoint.connections.insert(peer, Connection::new(self.time, id, home, rtt));
        }
        if is_placeholder(ends[0].1) {
            network.count_event("relayed-dial");
            if self.hosts[client].options.zone != self.hosts[server].options.zone {
                network.count_event("relayed-between-zones");
            }
        }
        self.establish_link(client, server, rtt);
        self.arm_endpoint_timer(client);
        self.arm_endpoint_timer(server);
    }
}
