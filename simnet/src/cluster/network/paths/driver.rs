//! Passes every simulated packet through the path selection state machine, [`Paths`](orbweave_paths::Paths),
//! and applies its outputs.

use super::connection::{Connection, Segment};
use super::dial::{Dial, HandshakePacket};
use crate::cluster::Cluster;
use crate::cluster::event::HostEvent;
use crate::cluster::network::Packet;
use crate::link::{Care, Parcel};
use orbweave_core::interface::Input;
use orbweave_model::{Mono, NodeId};
use orbweave_paths::{FrameAction, Hop, Output, PathKind, Reason, Route};
use std::net::SocketAddr;

const PACKET_BYTES_MAX: usize = 1_200;
/// Size of a QUIC packet's header and authentication tag.
const QUIC_HEADER_BYTES: usize = 30;

/// A UDP packet, or the sequence of packets that carries one long message.
#[derive(Debug, Clone)]
pub(crate) struct UdpPacket {
    from: SocketAddr,
    to: SocketAddr,
    /// The encoded path selection frame, or `None` if the packet is plain QUIC. Within the frame, zero-filled
    /// padding stands in for the QUIC packet.
    path_selection_frame: Option<Vec<u8>>,
    quic_content: Option<QuicContent>,
}

/// The content of a simulated QUIC packet. Only the two endpoints read it; relays do not.
#[derive(Debug, Clone)]
pub(super) enum QuicContent {
    Handshake(HandshakePacket),
    Segment { sender_host: usize, segment: Segment },
}

impl QuicContent {
    fn size_bytes(&self) -> usize {
        match self {
            Self::Handshake(_) => PACKET_BYTES_MAX,
            Self::Segment { segment, .. } => segment.payload_bytes() as usize,
        }
    }
}

impl Cluster {
    /// Sends a node's message over the simulated QUIC connection from host `i` to `peer`.
    pub(crate) fn send_over_quic_connection(
        &mut self,
        i: usize,
        peer: usize,
        care: Care,
        bytes: u32,
        packet: Packet,
    ) {
        let now = self.time;
        let Some(connection) = self.connection_mut(i, peer) else { return };
        let segment = match care {
            Care::Lossy => connection.send_datagram(now, bytes, packet),
            Care::Ordered => connection.send_on_stream(now, bytes, packet),
        };
        self.send_segments(i, peer, vec![segment]);
    }

    fn send_segments(&mut self, i: usize, peer: usize, segments: Vec<Segment>) {
        let Some(connection) = self.connection_mut(i, peer) else { return };
        let (to, due) = (connection.remote_address, connection.next_timeout());
        for segment in segments {
            self.send_quic(i, to, QuicContent::Segment { sender_host: i, segment });
        }
        self.arm_endpoint_timer_no_later_than(i, Some(due));
    }

    pub(super) fn send_quic(&mut self, i: usize, to: SocketAddr, quic: QuicContent) {
        let now = self.time;
        let Some(endpoint) = self.endpoint_mut(i) else { return };
        let packets = quic.size_bytes().div_ceil(PACKET_BYTES_MAX).max(1);
        match endpoint.path_selection.route(now, to, packets, matches!(quic, QuicContent::Handshake(_))) {
            Route::Unframed => self.send_udp(i, to, None, Some(quic)),
            Route::Framed(hop) => self.send_framed_quic(i, &hop, quic),
            Route::Drop => {}
        }
    }

    fn send_framed_quic(&mut self, i: usize, hop: &Hop, quic: QuicContent) {
        let Some(endpoint) = self.endpoint_mut(i) else { return };
        let mut frame = Vec::new();
        let length = (QUIC_HEADER_BYTES + quic.size_bytes()).min(PACKET_BYTES_MAX);
        endpoint.path_selection.seal_frame(hop, &[0; PACKET_BYTES_MAX][..length], &mut frame);
        self.send_udp(i, hop.to, Some(frame), Some(quic));
    }

    fn send_udp(&mut self, i: usize, to: SocketAddr, frame: Option<Vec<u8>>, quic: Option<QuicContent>) {
        let Some(network) = &mut self.path_network else { return };
        let Some((owner, from)) = network.internet.route_packet(self.time, i, to) else { return };
        let bytes = frame.as_ref().map_or(0, Vec::len).max(quic.as_ref().map_or(0, QuicContent::size_bytes));
        let udp =
            Packet::Udp(Box::new(UdpPacket { from, to, path_selection_frame: frame, quic_content: quic }));
        self.transmit_on_link(i, owner as u32, Care::Lossy, bytes as u32, udp);
    }

    /// Handles a UDP packet that arrives at a host's network, before any NAT. The packet is dropped if the
    /// host's process is frozen.
    pub(crate) fn receive_udp(&mut self, i: usize, udp: UdpPacket) {
        let (now, UdpPacket { from, to, path_selection_frame: frame, quic_content: quic }) = (self.time, udp);
        let Some(network) = &mut self.path_network else { return };
        let is_accepted = self.hosts[i].is_up() && network.internet.accepts_packet(now, i, from, to);
        let Some(endpoint) = network.endpoints[i].as_mut().filter(|_| is_accepted) else { return };
        let received = match &frame {
            Some(frame) => endpoint.path_selection.handle_frame(now, from, frame),
            None => {
                endpoint.path_selection.handle_plain_quic_packets(now, from);
                FrameAction::Deliver { from, packet: &[] }
            }
        };
        match (received, quic) {
            (FrameAction::Forward { hop, .. }, Some(quic)) => self.send_framed_quic(i, &hop, quic),
            (FrameAction::Deliver { from, .. }, Some(QuicContent::Handshake(step))) => {
                self.handle_handshake(i, from, step)
            }
            (
                FrameAction::Deliver { from, .. },
                Some(QuicContent::Segment { sender_host: sender, segment }),
            ) => {
                self.receive_segment(i, (sender, from), segment);
            }
            _ => {}
        }
        self.drain_path_selection_outputs(i);
    }

    fn receive_segment(&mut self, i: usize, (peer, from): (usize, SocketAddr), segment: Segment) {
        let (now, id) = (self.time, segment.connection_id);
        let Some(connection) =
            self.connection_mut(i, peer).filter(|c| c.id == id && c.remote_address == from)
        else {
            return;
        };
        let (packets, lost) = connection.receive(now, segment);
        self.send_segments(i, peer, lost);
        for packet in packets {
            self.handle_packet_arrival(Parcel::new(peer as u32, i as u32, Care::Lossy, 0, packet));
        }
    }

    /// Handles the timer of a host's transport.
    pub(crate) fn handle_endpoint_timer(&mut self, i: usize) {
        let (now, is_up) = (self.time, self.hosts[i].is_up());
        let Some(endpoint) = self.endpoint_mut(i).filter(|endpoint| endpoint.timer_deadline == Some(now))
        else {
            return;
        };
        if !is_up {
            endpoint.timer_deadline = None;
            return;
        }
        endpoint.path_selection.handle_timeout(now);
        let connections = endpoint.connections.iter().filter(|(_, c)| c.next_timeout() <= now);
        let connections: Vec<usize> = connections.map(|(peer, _)| *peer).collect();
        let dials: Vec<usize> = endpoint.dials.keys().copied().collect();
        for peer in connections {
            match self.connection_mut(i, peer) {
                Some(connection) if connection.has_idle_timeout_expired(now) => self.close_link(i, peer),
                Some(connection) => {
                    let segments = connection.handle_timeout(now);
                    self.send_segments(i, peer, segments);
                }
                None => {}
            }
        }
        dials.into_iter().for_each(|peer| self.advance_dial(i, peer));
        self.drain_path_selection_outputs(i);
        if let Some(endpoint) = self.endpoint_mut(i) {
            endpoint.timer_deadline = None;
        }
        self.arm_endpoint_timer(i);
    }

    /// Sets the timer of a host's transport.
    pub(crate) fn arm_endpoint_timer(&mut self, i: usize) {
        let Some(endpoint) = self.endpoint_mut(i) else { return };
        let connections = endpoint.connections.values().map(Connection::next_timeout);
        let due = connections.chain(endpoint.dials.values().map(Dial::next_timeout)).min();
        self.arm_endpoint_timer_no_later_than(i, due);
    }

    /// Moves a host's transport timer earlier if necessary, so that it fires no later than `due` and the next
    /// timeout of path selection. If path selection has pending outputs, the timer fires immediately.
    fn arm_endpoint_timer_no_later_than(&mut self, i: usize, due: Option<Mono>) {
        let now = self.time;
        let Some(endpoint) = self.endpoint_mut(i) else { return };
        let paths_deadline = if endpoint.path_selection.has_output() {
            Some(now)
        } else {
            endpoint.path_selection.next_timeout()
        };
        let Some(at) = due.into_iter().chain(paths_deadline).min().map(|at| at.max(now)) else { return };
        if endpoint.timer_deadline.is_none_or(|armed| at < armed) {
            endpoint.timer_deadline = Some(at);
            self.schedule_host_event(i, at.since(now), HostEvent::TransportTimer);
        }
    }

    /// Closes a host's connection to a peer.
    pub(crate) fn close_connection(&mut self, i: usize, peer: usize) {
        let (now, id) = (self.time, self.hosts[peer].id);
        let Some(endpoint) = self.endpoint_mut(i) else { return };
        endpoint.connections.remove(&peer);
        endpoint.path_selection.handle_link_down(now, id);
        self.arm_endpoint_timer(i);
    }

    fn drain_path_selection_outputs(&mut self, i: usize) {
        let is_enabled = self.path_network.as_ref().is_some_and(|network| network.is_path_selection_enabled);
        while let Some(output) =
            self.endpoint_mut(i).and_then(|endpoint| endpoint.path_selection.poll_output())
        {
            if is_enabled {
                self.handle_path_selection_output(i, output);
            }
        }
        self.arm_endpoint_timer_no_later_than(i, None);
    }

    fn handle_path_selection_output(&mut self, i: usize, output: Output) {
        match output {
            Output::Send { to, frame } => self.send_udp(i, to, Some(frame), None),
            Output::Dial(peer) => self.host_of(&peer).into_iter().for_each(|peer| self.begin_dial(i, peer)),
            Output::CloseLink(peer) => {
                self.host_of(&peer).into_iter().for_each(|peer| self.close_link(i, peer))
            }
            Output::PathChanged(peer) => self.handle_path_change(i, peer),
            Output::PeerAliveWithoutDataPath { peer } => {
                self.count_path_event("heard-only");
                self.pass_input(i, Input::PeerSeenIndirectly { peer });
                self.drain_outputs(i);
            }
            Output::ObservedAddressesChanged => self.report_addresses_to_node(i),
            Output::OpenTunnel(_) => {}
        }
    }

    fn handle_path_change(&mut self, i: usize, peer: NodeId) {
        let now = self.time;
        let report = self.endpoint_mut(i).and_then(|endpoint| endpoint.path_selection.path_of(now, peer));
        let Some((report, rtt)) = report.and_then(|report| Some((report, report.rtt?))) else { return };
        match (report.path, report.selection_reason) {
            (PathKind::Relayed { relay_count: 2.., .. }, _) => self.count_path_event("several-hops"),
            (PathKind::Relayed { .. }, _) => self.count_path_event("moved-to-relay"),
            (_, Reason::FoundByProbing) => self.count_path_event("upgraded-to-direct"),
            _ => {}
        }
        if let Some(connection) = self.host_of(&peer).and_then(|peer| self.connection_mut(i, peer)) {
            connection.reset_after_path_change(rtt);
            self.arm_endpoint_timer(i);
        }
        self.send_input(i, Input::Rtt { peer, rtt });
    }

    /// Passes the address of a host's interface, and the public addresses that its peers observe, to the
    /// host's node.
    pub(crate) fn report_addresses_to_node(&mut self, i: usize) {
        let Some(local) = self.local_address(i).filter(|_| self.hosts[i].is_up()) else { return };
        let public =
            self.endpoint_mut(i).map(|e| e.path_selection.public_addresses(&[local])).unwrap_or_default();
        let addresses: Vec<String> = [local].iter().chain(&public).map(ToString::to_string).collect();
        self.pass_input(i, Input::Addresses { addresses });
        self.drain_outputs(i);
    }

    fn connection_mut(&mut self, i: usize, peer: usize) -> Option<&mut Connection> {
        self.endpoint_mut(i)?.connections.get_mut(&peer)
    }
}
