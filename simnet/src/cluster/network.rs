//! Simulates the connections between hosts and the traffic on them.

pub(crate) mod paths;

use super::event::HostEvent;
use super::{Cluster, QueuedEvent};
use crate::link::{Care, Class, Parcel};
use orbweave_core::interface::Input;
use orbweave_core::io::SyncId;
use orbweave_core::message::Datagram;
use orbweave_core::peer_message::PeerMessage;
use orbweave_model::NodeId;
use paths::UdpPacket;
use std::net::SocketAddr;
use std::time::Duration;

/// Number of low bits that the initiator's session number occupies within a responder's reconciliation
/// session number. The remaining bits hold the initiator's incarnation.
const SESSION_NUMBER_BITS: u32 = 40;
/// Round trips before a new connection carries data: the QUIC handshake and the certificate exchange.
pub(crate) const HANDSHAKE_ROUND_TRIPS: u32 = 2;
/// Bytes sent on the wire to close a stream.
const STREAM_CLOSE_BYTES: u32 = 4;

/// Identifier of a reconciliation stream: its initiator, the initiator's incarnation, and the initiator's
/// session number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId {
    pub initiator_host: u32,
    pub initiator_incarnation: u32,
    pub session_number: u64,
}

/// A reconciliation stream: its responder, and whether each end is closed (initiator first).
#[derive(Debug)]
pub(crate) struct SyncStream {
    pub responder_host: u32,
    pub is_end_closed: [bool; 2],
}

/// A unit of traffic on a link.
#[derive(Debug, Clone)]
pub(crate) enum Packet {
    Datagram(Vec<u8>),
    Gossip(u64),
    /// A message that is sent on a stream of its own, and may therefore overtake other messages.
    StreamMessage(Vec<u8>),
    /// The length prefix of a large frame, which arrives before the frame.
    SyncFrameLength(StreamId, usize),
    SyncFrame(StreamId, Vec<u8>),
    SyncStreamClosed(StreamId),
    /// A UDP packet. In a run with a `[paths]` table, all traffic except gossip is carried in UDP packets.
    Udp(Box<UdpPacket>),
}

fn wire_length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

impl Cluster {
    fn send_packet(&mut self, from: usize, to: u32, reliability: Care, bytes: u32, payload: Packet) {
        if self.path_network.is_some() && !matches!(payload, Packet::Gossip(_)) {
            self.send_over_quic_connection(from, to as usize, reliability, bytes, payload);
        } else {
            self.transmit_on_link(from, to, reliability, bytes, payload);
        }
    }

    pub(crate) fn transmit_on_link(
        &mut self,
        from: usize,
        to: u32,
        reliability: Care,
        bytes: u32,
        payload: Packet,
    ) {
        // A gossip message that the receiver has already seen uses bandwidth but needs no delivery.
        let is_redundant = matches!(payload, Packet::Gossip(id) if self.gossip.has_seen(id, to));
        let parcel = Parcel::new(from as u32, to, reliability, bytes, payload);
        let queue = &mut self.event_queues[self.island_by_host[to as usize]];
        let before = [from as u32, to].map(|end| self.links.meter.of(end, Class::Wan).bytes);
        self.links.send(self.time, parcel, |at, parcel| {
            if !is_redundant {
                queue.put(at, QueuedEvent::PacketArrival(parcel));
            }
        });
        // The receiver pays for its acknowledgement, which the sender receives.
        for ((end, other), before) in [(from as u32, to as usize), (to, from)].into_iter().zip(before) {
            self.hosts[other].received_wan_bytes += self.links.meter.of(end, Class::Wan).bytes - before;
        }
    }

    /// Returns the host with this id, if `from` has a link to it.
    fn linked_peer(&self, from: usize, id: &NodeId) -> Option<u32> {
        let peer = self.resolve_peer(from, id)? as u32;
        self.hosts[from].links.contains_peer(&peer).then_some(peer)
    }

    pub(crate) fn send_datagram(&mut self, from: usize, to: NodeId, bytes: Vec<u8>) {
        let Some(to) = self.linked_peer(from, &to) else { return };
        let is_store_traffic = matches!(Datagram::decode(&bytes), Ok(Datagram::PeerMessage(_)));
        self.send_and_record_traffic(is_store_traffic, from, to, Care::Lossy, Packet::Datagram(bytes));
    }

    pub(crate) fn send_stream_message(&mut self, from: usize, to: NodeId, bytes: Vec<u8>) {
        let Some(to) = self.linked_peer(from, &to) else { return };
        let message = PeerMessage::decode(&bytes);
        let is_about_spares = matches!(message, Ok(PeerMessage::Spares(_)));
        let is_workload_traffic = match message {
            Ok(
                PeerMessage::Custody(..)
                | PeerMessage::Queue(_)
                | PeerMessage::Session(..)
                | PeerMessage::Registers(..),
            ) => true,
            // Several counters on a few hosts exceed the limit for a node's own traffic.
            Ok(PeerMessage::SlotStore(..) | PeerMessage::SlotRepair(_)) => self.storage_clients.is_some(),
            _ => false,
        };
        let before = [from, to as usize].map(|end| (end, self.bytes_sent_on_ground_links(end)));
        self.send_and_record_traffic(
            is_workload_traffic,
            from,
            to,
            Care::Ordered,
            Packet::StreamMessage(bytes),
        );
        if is_about_spares {
            for (end, before) in before {
                self.hosts[end].spare_bytes_sent += self.bytes_sent_on_ground_links(end) - before;
            }
        }
    }

    /// Sends a packet. Workload traffic is recorded separately, because it does not count against the limit
    /// on a node's own protocol traffic.
    fn send_and_record_traffic(
        &mut self,
        is_workload_traffic: bool,
        from: usize,
        to: u32,
        reliability: Care,
        packet: Packet,
    ) {
        let ends = [from, to as usize];
        let before = ends.map(|end| self.bytes_sent_on_ground_links(end));
        let (Packet::Datagram(bytes) | Packet::StreamMessage(bytes)) = &packet else { return };
        let length = wire_length(bytes);
        self.send_packet(from, to, reliability, length, packet);
        if is_workload_traffic {
            for (end, before) in ends.into_iter().zip(before) {
                let bytes = self.bytes_sent_on_ground_links(end) - before;
                self.message_log.add_workload_bytes_sent(end, bytes);
            }
        }
    }

    /// Returns the bytes that a host has sent and received on wide-area links.
    pub(crate) fn bytes_across_zones(&self, host: usize) -> u64 {
        self.meter().of(host as u32, Class::Wan).bytes + self.hosts[host].received_wan_bytes
    }

    /// Returns the total bytes that a host has sent over ground links.
    pub(crate) fn bytes_sent_on_ground_links(&self, host: usize) -> u64 {
        [Class::Lan, Class::Wan].map(|class| self.meter().of(host as u32, class).bytes).iter().sum()
    }

    pub(crate) fn publish_gossip(&mut self, from: usize, bytes: Vec<u8>) {
        if self.faults.gossip.is_some() {
            let id = self.gossip.publish(self.time, from as u32, bytes);
            self.forward_gossip(from, u32::MAX, id);
        }
    }

    /// Forwards a gossip message to a host's mesh peers, except `source`.
    fn forward_gossip(&mut self, host: usize, source: u32, id: u64) {
        let bytes = self.gossip.message_size_bytes(id);
        for k in 0..self.gossip.forwarding_peers(host as u32).len() {
            let peer = self.gossip.forwarding_peers(host as u32)[k];
            if peer != source {
                self.send_packet(host, peer, Care::Lossy, bytes, Packet::Gossip(id));
            }
        }
    }

    pub(crate) fn send_sync_frame(&mut self, i: usize, id: SyncId, bytes: Vec<u8>) {
        let (Some(stream), Some(peer)) = (self.resolve_stream(i, id), self.resolve_peer(i, &id.peer)) else {
            return;
        };
        if id.ours && self.connected(i, peer) {
            self.reconciliation_streams
                .entry(stream)
                .or_insert(SyncStream { responder_host: peer as u32, is_end_closed: [false, false] });
        }
        if self.reconciliation_streams.contains_key(&stream) {
            if bytes.len() >= Input::LARGE_SYNC_FRAME_BYTES_MIN {
                let prefix = Packet::SyncFrameLength(stream, bytes.len());
                self.send_packet(i, peer as u32, Care::Ordered, size_of::<u32>() as u32, prefix);
            }
            self.send_packet(
                i,
                peer as u32,
                Care::Ordered,
                wire_length(&bytes),
                Packet::SyncFrame(stream, bytes),
            );
        } else {
            self.schedule_host_event(i, Duration::from_millis(1), HostEvent::SyncStreamFailed(id));
        }
    }

    pub(crate) fn close_sync_stream(&mut self, i: usize, id: SyncId) {
        let (Some(stream), Some(peer)) = (self.resolve_stream(i, id), self.resolve_peer(i, &id.peer)) else {
            return;
        };
        let Some(entry) = self.reconciliation_streams.get_mut(&stream) else { return };
        entry.is_end_closed[usize::from(i as u32 != stream.initiator_host)] = true;
        self.send_packet(i, peer as u32, Care::Ordered, STREAM_CLOSE_BYTES, Packet::SyncStreamClosed(stream));
    }

    /// Delivers a packet that has reached the end of its link.
    pub(crate) fn handle_packet_arrival(&mut self, parcel: Parcel<Packet>) {
        let Parcel { from, payload, .. } = parcel;
        let to = parcel.to as usize;
        let host = &self.hosts[to];
        if host.node.is_none() {
            return;
        }
        let peer = self.hosts[from as usize].id;
        match payload {
            Packet::Datagram(bytes) if host.links.contains_peer(&from) => {
                self.send_input(to, Input::Datagram { from: peer, bytes });
            }
            Packet::StreamMessage(bytes) if host.links.contains_peer(&from) => {
                self.send_input(to, Input::Message { from: peer, bytes });
            }
            Packet::Gossip(id) if host.links.contains_peer(&from) => {
                if let Some(bytes) = self.gossip.mark_seen(id, to as u32) {
                    self.forward_gossip(to, from, id);
                    self.send_input(to, Input::Gossip { bytes: bytes.to_vec() });
                }
            }
            Packet::SyncFrameLength(stream, length) => {
                if let Some(id) = self.sync_id_if_open(stream, to) {
                    self.send_input(to, Input::SyncFrameStarted { id, length });
                }
            }
            Packet::SyncFrame(stream, bytes) => {
                if let Some(id) = self.sync_id_if_open(stream, to) {
                    self.send_input(to, Input::Sync { id, bytes });
                }
            }
            Packet::SyncStreamClosed(stream) => {
                if let Some(id) = self.sync_id_if_open(stream, to) {
                    self.reconciliation_streams.remove(&stream);
                    self.send_input(to, Input::SyncClosed { id });
                }
            }
            Packet::Udp(udp) => self.receive_udp(to, *udp),
            Packet::Datagram(_) | Packet::StreamMessage(_) | Packet::Gossip(_) => {}
        }
    }

    /// Returns the `SyncId` by which a host refers to its end of a reconciliation stream, if that end is
    /// open.
    fn sync_id_if_open(&self, stream: StreamId, host: usize) -> Option<SyncId> {
        let ours = host as u32 == stream.initiator_host;
        let SyncStream { responder_host: to, is_end_closed: closed } =
            self.reconciliation_streams.get(&stream)?;
        if closed[usize::from(!ours)] {
            return None;
        }
        let number = if ours {
            stream.session_number
        } else {
            u64::from(stream.initiator_incarnation) << SESSION_NUMBER_BITS | stream.session_number
        };
        let peer = self.hosts[(if ours { *to } else { stream.initiator_host }) as usize].id;
        Some(SyncId { peer, ours, number })
    }

    /// Returns the stream that a host's `SyncId` refers to.
    pub(crate) fn resolve_stream(&self, host: usize, id: SyncId) -> Option<StreamId> {
        if id.ours {
            return Some(StreamId {
                initiator_host: host as u32,
                initiator_incarnation: self.hosts[host].life,
                session_number: id.number,
            });
        }
        let initiator = self.resolve_peer(host, &id.peer)? as u32;
        let incarnation = u32::try_from(id.number >> SESSION_NUMBER_BITS).ok()?;
        Some(StreamId {
            initiator_host: initiator,
            initiator_incarnation: incarnation,
            session_number: id.number & ((1 << SESSION_NUMBER_BITS) - 1),
        })
    }

    /// Returns whether each of two hosts has a link to the other.
    pub fn connected(&self, a: usize, b: usize) -> bool {
        self.hosts[a].links.contains_peer(&(b as u32)) && self.hosts[b].links.contains_peer(&(a as u32))
    }

    pub(crate) fn is_reachable(&self, i: usize, peer: usize) -> bool {
        self.hosts[i].is_up() && self.hosts[peer].is_up() && self.has_data_path(i, peer)
    }

    /// Handles a node's request to dial a peer.
    pub(crate) fn dial(&mut self, i: usize, peer: NodeId, addresses: &[SocketAddr]) {
        let Some(target) = self.resolve_dial_target(i, &peer, addresses) else { return };
        if self.path_network.is_some() {
            return self.dial_with_path_selection(i, target, addresses);
        }
        let peer = target as u32;
        if !self.is_reachable(i, target) {
            let class = self.links.route(i as u32, peer).model.class;
            self.links.meter.count_unanswered(class, i as u32);
        } else {
            let round_trip = self.links.round_trip(self.time, i as u32, peer);
            self.schedule_host_event(
                i,
                round_trip * HANDSHAKE_ROUND_TRIPS,
                HostEvent::HandshakeFinished { peer_index: peer },
            );
        }
    }

    /// Completes a handshake, and establishes the link if both hosts are reachable and admit each other.
    pub(crate) fn finish_handshake(&mut self, i: usize, peer: usize) {
        let (a, b) = (self.hosts[i].life, self.hosts[peer].life);
        let known = |from: usize, to: usize| self.hosts[from].links.get(&(to as u32)).copied();
        let already = known(i, peer) == Some(b) && known(peer, i) == Some(a);
        if !already && self.is_reachable(i, peer) && self.check_mutual_admission(i, peer) {
            let rtt = self.links.round_trip(self.time, i as u32, peer as u32);
            self.establish_link(i, peer, rtt);
        }
    }

    pub(crate) fn check_mutual_admission(&mut self, i: usize, peer: usize) -> bool {
        self.exchange_wall_times(i, peer);
        self.accepts_certificate_of(i, peer) && self.accepts_certificate_of(peer, i)
    }

    /// Creates a new link on both hosts.
    pub(crate) fn establish_link(&mut self, i: usize, peer: usize, rtt: Duration) {
        let (a, b) = (self.hosts[i].life, self.hosts[peer].life);
        self.close_superseded_link(i, peer);
        self.close_superseded_link(peer, i);
        for (me, other, incarnation) in [(i, peer, b), (peer, i, a)] {
            if self.hosts[me].links.insert(other as u32, incarnation).is_some() {
                // The new connection replaces the old one.
                self.close_sync_streams_between(i, peer);
            }
        }
        let satellite = self.is_satellite(i) || self.is_satellite(peer);
        let one_zone = self.hosts[i].options.zone == self.hosts[peer].options.zone;
        if let Some(model) =
            self.faults.gossip.filter(|_| !satellite && one_zone && self.can_connect_directly(i, peer))
        {
            self.gossip.handle_link_up(model, i as u32, peer as u32);
        }
        let class = self.links.route(i as u32, peer as u32).model.class;
        self.links.meter.count_handshake(class, i as u32, peer as u32);
        if satellite {
            // A radio link detects the end of a contact immediately.
            if let Some(ends) = self.links.closes(self.time, i as u32, peer as u32) {
                for (me, other, incarnation) in [(i, peer, b), (peer, i, a)] {
                    self.schedule_host_event(
                        me,
                        ends.since(self.time),
                        HostEvent::LinkTimeout { peer_index: other as u32, peer_incarnation: incarnation },
                    );
                }
            }
        }
        for (me, other) in [(i, peer), (peer, i)] {
            let other = self.hosts[other].id;
            self.send_input(me, Input::LinkUp { peer: other, rtt });
        }
    }

    /// Closes a host's end of a link. The peer detects the loss separately.
    pub(crate) fn close_link(&mut self, i: usize, peer: usize) {
        self.hosts[i].links.remove(&(peer as u32));
        self.close_connection(i, peer);
        self.remove_gossip_peers(i, peer);
        self.close_sync_streams_between(i, peer);
        let id = self.hosts[peer].id;
        self.send_input(i, Input::LinkDown { peer: id });
    }

    /// Handles a link's idle timeout, and closes the link if the peer is still unreachable.
    pub(crate) fn handle_link_timeout(&mut self, i: usize, peer: u32, incarnation: u32) {
        let host = &self.hosts[i];
        let same = host.links.get(&peer) == Some(&incarnation);
        let other = &self.hosts[peer as usize];
        let silent = other.life != incarnation
            || other.node.is_none()
            || !self.links.passes(self.time, i as u32, peer);
        // With paths, a link ends when its connection has been idle.
        if same && silent && self.path_network.is_none() {
            self.close_link(i, peer as usize);
        }
    }

    /// Disconnects `peer` from host `i`. The peer detects the disconnection immediately.
    pub(crate) fn evict_peer(&mut self, i: usize, peer: NodeId) {
        if let Some(peer) = self.linked_peer(i, &peer) {
            self.close_link(i, peer as usize);
            self.schedule_host_event(
                peer as usize,
                Duration::from_millis(1),
                HostEvent::LinkTimeout { peer_index: i as u32, peer_incarnation: u32::MAX },
            );
        }
    }

    /// Closes a link at the request of host `i`. The peer learns of it only if it is reachable.
    pub(crate) fn disconnect(&mut self, i: usize, peer: NodeId) {
        let Some(peer) = self.linked_peer(i, &peer).map(|peer| peer as usize) else { return };
        let is_noticed = self.connected(i, peer) && self.is_reachable(i, peer);
        self.close_link(i, peer);
        if is_noticed {
            self.close_link(peer, i);
        }
    }

    /// Removes two hosts from each other's gossip mesh, and refills their meshes with other peers.
    fn remove_gossip_peers(&mut self, a: usize, b: usize) {
        let Some(model) = self.faults.gossip else { return };
        if self.is_satellite(a) || self.is_satellite(b) {
            return;
        }
        self.gossip.handle_link_down(a as u32, b as u32);
        for host in [a, b] {
            if self.gossip.forwarding_peers(host as u32).len() < model.degree {
                let all = self.hosts[host].links.peers().copied();
                let zone = &self.hosts[host].options.zone;
                let partner = |peer: &u32| {
                    let other = &self.hosts[*peer as usize];
                    !other.is_scheduled()
                        && other.options.zone == *zone
                        && self.can_connect_directly(host, *peer as usize)
                };
                let peers: Vec<u32> = all.filter(partner).collect();
                self.gossip.fill_forwarding_peers(model, &mut self.gossip_rng, host as u32, &peers);
            }
        }
    }

    /// Drops all links of a crashed host. Its peers detect the loss after a timeout.
    pub(crate) fn drop_all_links(&mut self, i: usize) {
        let incarnation = self.hosts[i].life;
        self.close_endpoint(i);
        for &peer in std::mem::take(&mut self.hosts[i].links).peers() {
            self.links.reset(i as u32, peer);
            self.remove_gossip_peers(i, peer as usize);
            if self.hosts[peer as usize].links.contains_peer(&(i as u32)) {
                let silent = HostEvent::LinkTimeout { peer_index: i as u32, peer_incarnation: incarnation };
                self.schedule_host_event(peer as usize, self.faults.notice_after, silent);
            }
        }
        self.reconciliation_streams
            .retain(|id, stream| id.initiator_host != i as u32 && stream.responder_host != i as u32);
    }

    fn close_sync_streams_between(&mut self, a: usize, b: usize) {
        let (a, b) = (a as u32, b as u32);
        self.links.reset(a, b);
        let mut gone = Vec::new();
        for (initiator, other) in [(a, b), (b, a)] {
            let first = StreamId { initiator_host: initiator, initiator_incarnation: 0, session_number: 0 };
            let after = StreamId { initiator_host: initiator + 1, ..first };
            let streams = self
                .reconciliation_streams
                .range(first..after)
                .filter(|(_, stream)| stream.responder_host == other);
            gone.extend(streams.map(|(id, stream)| (*id, stream.responder_host)));
        }
        for (id, to) in gone {
            for host in [id.initiator_host as usize, to as usize] {
                if let Some(sync) = self.sync_id_if_open(id, host)
                    && self.hosts[host].node.is_some()
                {
                    self.schedule_host_event(host, Duration::ZERO, HostEvent::SyncStreamFailed(sync));
                }
            }
            self.reconciliation_streams.remove(&id);
        }
    }
}
