//! Incoming frames: authentication, delivery, and forwarding for other members.

use super::{Hop, Paths};
use crate::address::ShortId;
use crate::bucket::TokenBucket;
use crate::frame::{HOPS_MAX, Header, Kind};
use crate::message::Message;
use crate::peer::{Link, Path, PathHealth};
use orbweave_model::Mono;
use orbweave_model::limit::MEMBERS_MAX;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of source addresses remembered for one neighbour.
const SOURCE_ADDRESSES_MAX: usize = 4;
const LEARNED_ROUTES_MAX: usize = 4 * MEMBERS_MAX;
/// Lifetime of a learned route: three of QUIC's keep-alive intervals.
const ROUTE_TTL: Duration = Duration::from_secs(45);
const RECENT_ROUTE_AGE_MAX: Duration = Duration::from_secs(3);
/// Maximum size of a relayed packet that counts as small. Part of each neighbour's relay rate limit is
/// reserved for small packets, such as heartbeats, acknowledgements and short calls.
const SMALL_PACKET_BYTES_MAX: usize = 400;
const RELAY_BYTES_RESERVED_FOR_SMALL_PACKETS: usize = 16 * 1024;
const RELAY_BURST_BYTES_MIN: u64 = 64 * 1024;
/// Rate limit for probes and probe responses accepted from one neighbour.
const PROBE_BYTES_PER_S_PER_NEIGHBOUR: u64 = 128 * 1024;
/// Number of neighbours to which a relay forwards a probe when it has no route to the destination. The
/// neighbours are chosen from other zones, and only during the probe's first hops.
const PROBE_FAN_OUT: usize = 4;
const PROBE_FAN_OUT_HOPS_MAX: u8 = 2;

/// The action that the driver must take for a received frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameAction<'a> {
    /// No action: the frame failed authentication.
    AuthenticationFailed,
    /// No action: the frame was a probe, or it was dropped.
    NothingToDo,
    /// Pass the packet to QUIC as if it came from this address.
    Deliver {
        /// The home address of the packet's connection, which is the remote address of its handshake.
        from: SocketAddr,
        /// The QUIC packet.
        packet: &'a [u8],
    },
    /// Wrap the packet in a frame for the next hop with [`Paths::seal_frame`], and send it.
    Forward {
        /// The next hop.
        hop: Hop,
        /// The QUIC packet, encrypted end to end.
        packet: &'a [u8],
    },
}

/// A route to a node that has no working link. It leads through the neighbour that last forwarded frames from
/// that node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LearnedRoute {
    pub via_neighbour: ShortId,
    pub is_probe_only: bool,
    /// Whether a signed probe response arrived on this route.
    has_signed_response: bool,
    updated_at: Mono,
    /// The neighbour that delivered the most recent frame, even on a probe-only route, and the time of
    /// delivery.
    last_frame_from: (ShortId, Mono),
    /// The recent frame that passed the fewest relays.
    shortest_arrival: Option<FrameArrival>,
}

#[derive(Debug, Clone, Copy)]
struct FrameArrival {
    neighbour: ShortId,
    relays_traversed: u8,
    at: Mono,
}

impl LearnedRoute {
    pub fn is_recent(&self, now: Mono) -> bool {
        now.since(self.updated_at) < RECENT_ROUTE_AGE_MAX
    }

    pub fn is_proven_for_data(&self) -> bool {
        self.has_signed_response && !self.is_probe_only
    }
}

#[derive(Debug, Default)]
pub(crate) struct LearnedRoutes(BTreeMap<ShortId, LearnedRoute>);

impl LearnedRoutes {
    pub fn get(&self, now: Mono, node: ShortId) -> Option<LearnedRoute> {
        self.0.get(&node).copied().filter(|route| now.since(route.updated_at) < ROUTE_TTL)
    }

    /// Records a route to `node` through the neighbour `via`. Any member can falsely claim to forward a
    /// node's frames, so a recent route is replaced only by a route that is at least as good.
    pub fn record_route(
        &mut self,
        now: Mono,
        node: ShortId,
        via: ShortId,
        is_probe_only: bool,
        is_proven: bool,
    ) {
        if let Some(route) = self.0.get_mut(&node) {
            if route.is_recent(now)
                && (!is_probe_only, is_proven) < (!route.is_probe_only, route.has_signed_response)
            {
                route.last_frame_from = (via, now);
                return;
            }
        } else if self.0.len() >= LEARNED_ROUTES_MAX {
            // Routes in use are restored by the next frame. Verified routes lead to peers, of which there are
            // fewer than the limit.
            self.0.retain(|_, route| route.has_signed_response && route.is_recent(now));
        }
        let shortest_arrival = self.0.get(&node).and_then(|route| route.shortest_arrival);
        self.0.insert(
            node,
            LearnedRoute {
                via_neighbour: via,
                is_probe_only,
                has_signed_response: is_proven,
                updated_at: now,
                last_frame_from: (via, now),
                shortest_arrival,
            },
        );
    }

    /// Learns from a relayed frame that `neighbour` delivered.
    fn record_frame(&mut self, now: Mono, neighbour: ShortId, header: &Header) {
        let &Header { source, relays_traversed, is_probe_only, .. } = header;
        self.record_route(now, source, neighbour, is_probe_only, false);
        let Some(route) = self.0.get_mut(&source) else { return };
        if route.shortest_arrival.is_none_or(|shortest| {
            relays_traversed <= shortest.relays_traversed || now.since(shortest.at) >= RECENT_ROUTE_AGE_MAX
        }) {
            route.shortest_arrival = Some(FrameArrival { neighbour, relays_traversed, at: now });
        }
    }
}

pub(crate) fn new_relay_rate_limiter(bytes_per_s: Option<u64>) -> TokenBucket {
    let rate = bytes_per_s.unwrap_or(0);
    TokenBucket::new(rate, (rate / 8).max(RELAY_BURST_BYTES_MIN))
}

pub(crate) fn new_probe_rate_limiter() -> TokenBucket {
    TokenBucket::new(PROBE_BYTES_PER_S_PER_NEIGHBOUR, PROBE_BYTES_PER_S_PER_NEIGHBOUR)
}

impl Paths {
    /// Handles a frame from a UDP address or a tunnel. A frame has no effect unless a linked peer
    /// authenticated it.
    pub fn handle_frame<'a>(&mut self, now: Mono, from: SocketAddr, frame: &'a [u8]) -> FrameAction<'a> {
        let Some((header, payload)) = Header::parse(frame) else { return FrameAction::AuthenticationFailed };
        let sender = if header.relays_traversed == 0 {
            Some(header.source)
        } else {
            self.neighbour_by_source_address.get(&from).copied()
        };
        let Some((sender, link)) = sender.and_then(|id| Some((id, self.link_mut(id)?))) else {
            return FrameAction::AuthenticationFailed;
        };
        if !link.frame_sessions.iter_mut().any(|session| session.accept_frame(frame)) {
            return FrameAction::AuthenticationFailed;
        }
        let is_control = header.kind == Kind::PathProbe;
        if (is_control && !link.probe_rate_limiter.try_take(now, frame.len(), 0))
            || header.source == self.short_id
        {
            return FrameAction::NothingToDo;
        }
        if self.add_source_address(sender, from) {
            self.handle_new_source_address(now, sender, from);
        }
        if self.would_transit_own_leaf(sender, header.destination) {
            return FrameAction::NothingToDo;
        }
        let message = is_control.then(|| Message::decode(payload)).flatten();
        if let Some(Message { ping: Some(ping), .. }) = &message
            && header.destination != self.short_id
            && !self.forwarded_probes.admit(now, sender, &header, ping.nonce)
        {
            return FrameAction::NothingToDo;
        }
        if header.relays_traversed > 0 {
            self.relay_routes.record_frame(now, sender, &header);
        }
        if is_control {
            match message {
                Some(message) if header.destination == self.short_id => {
                    self.handle_control_message(now, (sender, from), &header, message);
                }
                Some(message) => self.forward_control_frame(now, sender, header, payload, &message),
                None => {}
            }
            return FrameAction::NothingToDo;
        }
        self.record_received_traffic(now, sender);
        if header.destination == self.short_id {
            return self.deliver_locally(now, &header, payload);
        }
        match self.forward_data(now, sender, header, frame.len()) {
            Some(hop) => FrameAction::Forward { hop, packet: payload },
            None => FrameAction::NothingToDo,
        }
    }

    fn deliver_locally<'a>(&mut self, now: Mono, header: &Header, packet: &'a [u8]) -> FrameAction<'a> {
        let home = self.link(header.source).map(|link| link.handshake_address);
        let from = if header.kind == Kind::RelayedQuic {
            Some(header.source.to_placeholder_address())
        } else {
            home
        };
        // A relayed frame does not show that a direct path works, and its source is not authenticated.
        let is_direct =
            |link: &Link| matches!(link.path, Path::Direct(_)) && link.health == PathHealth::Working;
        if header.relays_traversed > 0 && from == home && !self.link(header.source).is_some_and(is_direct) {
            self.record_received_traffic(now, header.source);
        }
        from.map_or(FrameAction::NothingToDo, |from| FrameAction::Deliver { from, packet })
    }

    fn forward_data(&mut self, now: Mono, sender: ShortId, header: Header, bytes: usize) -> Option<Hop> {
        self.config.relay_bytes_per_s?;
        let hop = self.next_hop(now, sender, header).filter(|hop| !hop.header.is_probe_only)?;
        let reserve =
            if bytes <= SMALL_PACKET_BYTES_MAX { 0 } else { RELAY_BYTES_RESERVED_FOR_SMALL_PACKETS };
        if !self.link_mut(sender)?.relay_rate_limiter.try_take(now, bytes, reserve) {
            self.counters.relay_dropped_packets += 1;
            return None;
        }
        self.counters.relayed_bytes += bytes as u64;
        self.record_sent_packets(now, hop.neighbour, 1);
        Some(hop)
    }

    /// Forwards a probe or a probe response. A node that does not relay data still forwards probes, and marks
    /// them as probe-only. The responses show the prober that the peer is alive, so that the peer's work is
    /// not duplicated.
    fn forward_control_frame(
        &mut self,
        now: Mono,
        sender: ShortId,
        header: Header,
        payload: &[u8],
        message: &Message,
    ) {
        let is_ping = message.ping.is_some();
        let is_probe_only = header.is_probe_only || self.config.relay_bytes_per_s.is_none();
        let header = Header { is_probe_only, ..header };
        let next = self
            .return_hop(sender, header, message)
            .or_else(|| self.reverse_path_hop(now, sender, header, is_ping))
            .or_else(|| self.next_hop(now, sender, header));
        if let Some(hop) = &next {
            self.send_frame(hop, payload);
        }
        if let Some(ping) = &message.ping
            && let Some(hop) = self.shortest_arrival_hop(now, sender, header)
            && next.is_none_or(|next| next.header.is_probe_only && next.neighbour != hop.neighbour)
            && self.forwarded_probes.permit_second_copy(header.source, ping.nonce)
        {
            self.send_frame(&hop, payload);
        }
        // Count the probe as sent. Otherwise this node would never detect that its own path to the
        // destination has failed.
        if is_ping && next.is_some_and(|hop| hop.neighbour == header.destination) {
            self.record_sent_packets(now, header.destination, 1);
        } else if header.relays_traversed == 0 && !is_ping {
            self.record_received_traffic(now, sender);
        }
        // If this node's own relayed path is idle, its failure would go unnoticed while the prober depends on it.
        if is_ping && self.link(header.destination).is_some_and(|link| matches!(link.path, Path::Relay(_))) {
            self.start_peer_triggered_probe_round(now, header.destination);
        }
        // Gateways of two zones may have no neighbour in common.
        let is_known = self.peers.get(&header.destination).is_some_and(|peer| peer.link.is_some())
            || self.relay_routes.get(now, header.destination).is_some_and(|route| route.is_recent(now));
        if !is_ping || is_known || header.relays_traversed >= PROBE_FAN_OUT_HOPS_MAX {
            return;
        }
        let skipped = [Some(sender), Some(header.source), next.map(|hop| hop.neighbour)];
        let others = self.peers.iter().filter(|(id, _)| !skipped.contains(&Some(**id)));
        let others = others.filter(|(id, _)| self.may_send_via(**id, header.destination));
        let remote = others.filter_map(|(id, peer)| {
            Some((*id, peer.link.as_ref().filter(|link| link.is_in_other_zone)?.neighbour_address()?))
        });
        let mut remote: Vec<_> = remote.collect();
        remote.shuffle(&mut self.rng);
        // The only leaf that is left is that of the destination.
        remote.sort_by_key(|(neighbour, _)| !self.is_leaf_link(*neighbour));
        for (neighbour, to) in remote.into_iter().take(PROBE_FAN_OUT) {
            self.send_frame(
                &Hop {
                    to,
                    neighbour,
                    header: Header { relays_traversed: header.relays_traversed + 1, ..header },
                },
                payload,
            );
        }
    }

    /// Returns the next hop for a response to a probe that this node forwarded: the neighbour that sent the
    /// probe. Returns `None` if this node has a working direct path to the prober, which is shorter.
    fn return_hop(&self, sender: ShortId, header: Header, message: &Message) -> Option<Hop> {
        let is_direct =
            |link: &Link| link.health == PathHealth::Working && matches!(link.path, Path::Direct(_));
        if header.relays_traversed >= HOPS_MAX || self.link(header.destination).is_some_and(is_direct) {
            return None;
        }
        let nonce = message.signed_pong.as_ref()?.decode_unverified()?.nonce;
        let neighbour = self.forwarded_probes.sender_of(header.destination, nonce)?;
        // The neighbour has just sent the probe, so its link may work again although it is still marked as lost.
        let Path::Direct(to) = self.link(neighbour).filter(|_| neighbour != sender)?.path else {
            return None;
        };
        Some(Hop {
            to,
            neighbour,
            header: Header { relays_traversed: header.relays_traversed + 1, ..header },
        })
    }

    /// Returns the next hop that retraces the most recent frame received from the destination. Responses use
    /// this hop because this node's own path may still lead through a failed relay. Probes use it only if
    /// this node's own path is not working.
    fn reverse_path_hop(&self, now: Mono, sender: ShortId, header: Header, is_ping: bool) -> Option<Hop> {
        let own = self.link(header.destination).filter(|link| link.health == PathHealth::Working);
        if header.relays_traversed >= HOPS_MAX
            || own.is_some_and(|link| is_ping || matches!(link.path, Path::Direct(_)))
        {
            return None;
        }
        let route = self.relay_routes.get(now, header.destination)?;
        let (neighbour, at) = route.last_frame_from;
        // A probe must not advertise a route that data cannot take.
        let is_probe_only =
            header.is_probe_only || (is_ping && (route.is_probe_only || route.via_neighbour != neighbour));
        let is_usable =
            now.since(at) < RECENT_ROUTE_AGE_MAX && neighbour != sender && neighbour != header.source;
        let to = self.neighbour_address(neighbour).filter(|_| is_usable)?;
        Some(Hop {
            to,
            neighbour,
            header: Header { relays_traversed: header.relays_traversed + 1, is_probe_only, ..header },
        })
    }

    /// Returns the next hop that retraces the shortest recent path from a destination without a working link.
    /// A probe takes this hop too, because the latest frame may have come by a detour that leads nowhere in reverse.
    /// Data would not follow, so the probe can only show that the destination is alive.
    fn shortest_arrival_hop(&self, now: Mono, sender: ShortId, header: Header) -> Option<Hop> {
        let FrameArrival { neighbour, at, .. } =
            self.relay_routes.get(now, header.destination)?.shortest_arrival?;
        let is_usable = header.relays_traversed < HOPS_MAX
            && self.link(header.destination).is_none_or(|link| link.health != PathHealth::Working)
            && now.since(at) < RECENT_ROUTE_AGE_MAX
            && ![sender, header.source].contains(&neighbour);
        let to = self.neighbour_address(neighbour).filter(|_| is_usable)?;
        let header = Header { relays_traversed: header.relays_traversed + 1, is_probe_only: true, ..header };
        Some(Hop { to, neighbour, header })
    }

    /// Returns the next hop on this node's own path to the destination, or else on a learned route. In both
    /// cases the next hop is a linked peer, at a verified address.
    fn next_hop(&self, now: Mono, sender: ShortId, header: Header) -> Option<Hop> {
        if header.relays_traversed >= HOPS_MAX {
            return None;
        }
        let through = |neighbour: ShortId, is_probe_only: bool| {
            let to = self
                .neighbour_address(neighbour)
                .filter(|_| neighbour != sender && neighbour != header.source)
                .filter(|_| self.may_send_via(neighbour, header.destination))?;
            let is_probe_only = is_probe_only || header.is_probe_only;
            Some(Hop {
                to,
                neighbour,
                header: Header { relays_traversed: header.relays_traversed + 1, is_probe_only, ..header },
            })
        };
        let link = self.link(header.destination).filter(|link| link.health != PathHealth::Lost);
        let own = link.and_then(|link| match link.path {
            Path::Direct(_) => through(header.destination, false),
            Path::Relay(relay) => through(relay, false),
        });
        own.or_else(|| {
            self.relay_routes
                .get(now, header.destination)
                .and_then(|r| through(r.via_neighbour, r.is_probe_only))
        })
    }

    /// Records a source address of a neighbour's frames. Returns whether the address is new.
    pub(crate) fn add_source_address(&mut self, id: ShortId, address: SocketAddr) -> bool {
        if self.neighbour_by_source_address.insert(address, id) == Some(id) {
            return false;
        }
        let Some(link) = self.link_mut(id) else { return false };
        link.frame_source_addresses.retain(|known| *known != address);
        link.frame_source_addresses.insert(0, address);
        if link.frame_source_addresses.len() > SOURCE_ADDRESSES_MAX {
            // Never evict the address in use.
            let in_use = |address: &SocketAddr| link.path == Path::Direct(*address);
            let oldest = link
                .frame_source_addresses
                .iter()
                .rposition(|address| !in_use(address))
                .unwrap_or(SOURCE_ADDRESSES_MAX);
            let oldest = link.frame_source_addresses.remove(oldest);
            self.remove_source_address(id, oldest);
        }
        true
    }

    pub(crate) fn remove_source_address(&mut self, id: ShortId, address: SocketAddr) {
        if self.neighbour_by_source_address.get(&address) == Some(&id) {
            self.neighbour_by_source_address.remove(&address);
        }
    }
}
