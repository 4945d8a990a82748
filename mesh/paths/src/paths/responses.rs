//! Responds to peers' probes, and selects a path from the responses to this node's probes.

use super::probing::PROBE_ONLY_RESPONSE_TTL;
use super::{Output, Paths, RELAY_SEARCH_DURATION};
use crate::address::{ShortId, is_tunnel, is_unicast};
use crate::frame::{Header, Kind};
use crate::message::{Message, Ping, Pong, RelayedPong, SignedPong};
use crate::peer::{Path, PathHealth, Peer, Probe, RetryState};
use orbweave_model::Mono;
use std::net::SocketAddr;
use std::time::Duration;

/// Grace period after a link is established. During it, this node ignores probe responses in which the peer
/// reports having no link, because one side registers a new link before the other.
const NEW_LINK_GRACE: Duration = Duration::from_secs(2);

impl Paths {
    pub(crate) fn handle_control_message(
        &mut self,
        now: Mono,
        (sender, from): (ShortId, SocketAddr),
        header: &Header,
        message: Message,
    ) {
        match (header.relays_traversed, message) {
            (0, Message { ping: Some(ping), .. }) => self.handle_direct_ping(now, sender, from, ping),
            (_, Message { ping: Some(ping), .. }) => self.handle_relayed_ping(now, sender, header, ping),
            (0, Message { pong: Some(pong), .. }) => self.handle_pong(now, sender, pong),
            (_, Message { signed_pong: Some(pong), .. }) => {
                self.handle_signed_pong(now, sender, header, &pong)
            }
            _ => {}
        }
    }

    /// Handles frames from a new address of a neighbour, which has moved or has opened a hole in its NAT.
    pub(crate) fn handle_new_source_address(&mut self, now: Mono, id: ShortId, from: SocketAddr) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_new = peer.add_address(from);
        if peer.link.as_ref().is_none_or(|link| link.path == Path::Direct(from)) {
            return;
        }
        // The neighbour's frames keep the silence timer from firing, so only a new round can detect that the
        // old address has failed. The round requests probes in return: if the neighbour's NAT changed the
        // address, only their responses tell it that its plain QUIC packets are no longer recognised.
        if is_new && self.relay_search_rate_limiter.try_take(now, 1, 0) {
            peer.current_probe_round = None;
            self.start_probe_round(now, id, false);
        } else {
            self.probe_soon(now, id);
        }
    }

    fn handle_direct_ping(&mut self, now: Mono, id: ShortId, from: SocketAddr, ping: Ping) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.add_address(from);
        let Some(link) = &peer.link else { return };
        let observed = Some(from).filter(|from| !is_tunnel(*from));
        let pong = Pong {
            nonce: ping.nonce,
            observed_address: observed,
            accepts_plain_quic_packets: from == link.handshake_address,
            probed_peer_count: self.probed_peer_count,
        };
        let is_better = link.health != PathHealth::Working
            || Path::Direct(from).preference_rank(0) < link.path.preference_rank(link.relay_count);
        if let Some(hop) = self.first_hop(Kind::PathProbe, id, Path::Direct(from)) {
            self.send_frame(&hop, &Message { pong: Some(pong), ..Message::default() }.encode());
        }
        if ping.requests_return_probes {
            if is_better {
                self.send_ping(now, id, Path::Direct(from), false);
            }
            self.start_peer_triggered_probe_round(now, id);
        }
    }

    fn handle_relayed_ping(&mut self, now: Mono, relay: ShortId, header: &Header, ping: Ping) {
        let is_linked = self.link(header.source).is_some();
        let pong = RelayedPong {
            nonce: ping.nonce,
            boot_id: is_linked.then_some(self.config.boot_id),
            relays_traversed: header.relays_traversed,
            is_probe_only: header.is_probe_only,
            last_relay_short_id: relay.0,
            // Addresses are useless without a link, and this node may not have admitted the prober.
            responder_addresses: if is_linked { self.hole_punching_addresses() } else { Vec::new() },
            prober_short_id: header.source.0,
            probed_peer_count: self.probed_peer_count,
        };
        if let Some(hop) = self.first_hop(Kind::PathProbe, header.source, Path::Relay(relay)) {
            let signed_pong = Some(pong.sign(&self.config.node_key));
            self.send_frame(&hop, &Message { signed_pong, ..Message::default() }.encode());
        }
        if let Some(peer) = self.peers.get_mut(&header.source).filter(|_| ping.requests_return_probes) {
            let is_new_relay = !header.is_probe_only && peer.preferred_relay != Some(relay);
            if !header.is_probe_only || peer.preferred_relay.is_none() {
                peer.preferred_relay = Some(relay);
            }
            if is_new_relay {
                self.recheck_relayed_path(now, header.source, relay);
            }
            self.start_peer_triggered_probe_round(now, header.source);
        }
    }

    fn handle_pong(&mut self, now: Mono, id: ShortId, pong: Pong) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(probe @ Probe { path: Path::Direct(address), .. }) = take_probe(peer, pong.nonce) else {
            return;
        };
        peer.probed_peer_count = pong.probed_peer_count;
        let is_plain = pong.accepts_plain_quic_packets
            && peer.link.as_ref().is_some_and(|link| link.handshake_address == address);
        self.handle_path_response(now, id, probe, 0, is_plain);
        let observed = pong.observed_address.filter(|address| is_unicast(*address));
        if let Some(link) =
            self.link_mut(id).filter(|link| link.path == probe.path && link.observed_address != observed)
        {
            (link.observed_address, link.is_incoming) = (observed, false);
            self.outputs.push_back(Output::ObservedAddressesChanged);
        }
    }

    fn handle_signed_pong(&mut self, now: Mono, sender: ShortId, header: &Header, signed: &SignedPong) {
        let id = header.source;
        let Some((peer, pong)) = self.peers.get_mut(&id).zip(signed.decode_unverified()) else { return };
        let is_awaited = pong.prober_short_id == self.short_id.0
            && peer.pending_probes.iter().any(|probe| probe.nonce == pong.nonce);
        if !is_awaited || !signed.is_signed_by(peer.id) {
            return;
        }
        let Some(probe @ Probe { path: Path::Relay(relay), .. }) = take_probe(peer, pong.nonce) else {
            return;
        };
        let addresses = pong.responder_addresses.iter().rev().copied().filter(|address| is_unicast(*address));
        let new: Vec<_> = addresses.filter(|address| peer.add_address(*address)).collect();
        peer.probed_peer_count = pong.probed_peer_count;
        // A response that takes a shortcut bypasses the probe's first relay, which then learns no route.
        let via = if pong.is_probe_only || header.is_probe_only { relay } else { sender };
        self.relay_routes.record_route(now, id, via, pong.is_probe_only, true);
        if pong.is_probe_only {
            self.handle_probe_only_response(now, id, relay);
        } else {
            self.handle_pong_via_data_relay(now, id, probe, &pong);
        }
        // A first relay without a route passes probes on, but drops data. The shortcut then replaces it.
        let is_in_use = self.link(id).is_some_and(|link| link.path == probe.path);
        if via != relay && is_in_use && self.may_send_via(via, id) {
            self.send_ping(now, id, Path::Relay(via), false);
        }
        if self.link(id).is_some_and(|link| !link.path.is_udp() || link.health != PathHealth::Working) {
            new.into_iter().for_each(|address| self.send_ping(now, id, Path::Direct(address), true));
        }
    }

    /// Handles a probe response that came through a member that does not relay data. The response shows only
    /// that the peer is alive.
    fn handle_probe_only_response(&mut self, now: Mono, id: ShortId, relay: ShortId) {
        let Some(by) = self.peers.get(&relay).map(|relay| relay.id) else { return };
        let has_route = self.relay_routes.get(now, id).is_some_and(|route| route.is_proven_for_data());
        let Some(peer) = self.peers.get_mut(&id) else { return };
        // Other paths get two bursts to respond before the peer counts as unreachable.
        let is_early = peer.current_probe_round.as_ref().is_some_and(|round| round.bursts_sent <= 2);
        let may_be_reached = match &peer.link {
            Some(link) => {
                link.health == PathHealth::Working || (link.health == PathHealth::Suspect && is_early)
            }
            None => has_route || (peer.probe_round_count == 0 && is_early),
        };
        if may_be_reached {
            return;
        }
        // A peer that was unresponsive may have restarted, in which case only a dial reaches it.
        if peer.last_probe_only_response.is_none_or(|(_, at)| now.since(at) >= PROBE_ONLY_RESPONSE_TTL) {
            peer.redial_retry = RetryState::default();
        }
        (peer.last_probe_only_response, peer.preferred_relay, peer.relay_search_until) =
            (Some((by, now)), Some(relay), now + RELAY_SEARCH_DURATION);
        if let Some(round) = &mut peer.current_probe_round {
            round.has_probe_only_response = true;
        }
        self.outputs.push_back(Output::PeerAliveWithoutDataPath { peer: peer.id });
    }

    fn handle_pong_via_data_relay(&mut self, now: Mono, id: ShortId, probe: Probe, pong: &RelayedPong) {
        let shortcut = Some(ShortId(pong.last_relay_short_id))
            .filter(|relay| pong.relays_traversed > 1 && self.neighbour_address(*relay).is_some());
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.preferred_relay = shortcut.or(peer.preferred_relay);
        match &mut peer.link {
            Some(link) if pong.boot_id == Some(link.peer_boot_id) => {
                self.handle_path_response(now, id, probe, pong.relays_traversed, false)
            }
            Some(link) if now.since(link.established_at) < NEW_LINK_GRACE => {
                peer.current_probe_round
                    .iter_mut()
                    .for_each(|round| round.is_path_confirmed |= link.path == probe.path);
            }
            // The peer restarted or dropped the link.
            Some(link) => {
                if std::mem::replace(&mut link.health, PathHealth::Lost) != PathHealth::Lost {
                    peer.redial_retry = RetryState::default();
                }
                self.request_redial(now, id);
                self.mark_paths_via_relay_suspect(now, id);
            }
            None => {
                peer.current_probe_round.iter_mut().for_each(|round| round.is_path_confirmed = true);
                // The driver may be waiting for this route, so skip the backoff while its dial is recent.
                if now + RELAY_SEARCH_DURATION < peer.relay_search_until + NEW_LINK_GRACE {
                    peer.redial_retry = RetryState::default();
                }
                self.request_redial(now, id);
            }
        }
    }

    /// Handles a probe response, and switches the link to the probed path if that path is better than the
    /// current path or the current path is not working.
    fn handle_path_response(&mut self, now: Mono, id: ShortId, probe: Probe, hops: u8, is_plain: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(link) = &mut peer.link else { return };
        let is_current = link.path == probe.path;
        let is_better = probe.path.preference_rank(hops) < link.path.preference_rank(link.relay_count);
        if !is_current && !is_better && link.health == PathHealth::Working {
            return;
        }
        let (was_neighbour, was_lost) = (link.neighbour_address().is_some(), link.health == PathHealth::Lost);
        let has_changed = !is_current || link.sends_plain_quic_packets != is_plain;
        let rtt = now.since(probe.sent_at);
        link.rtt = if is_current { (link.rtt + rtt) / 2 } else { rtt };
        (link.path, link.relay_count, link.sends_plain_quic_packets, link.health) =
            (probe.path, hops, is_plain, PathHealth::Working);
        link.reset_silence_timer();
        peer.last_probe_only_response = None;
        peer.current_probe_round.iter_mut().for_each(|round| round.is_path_confirmed = true);
        if matches!(probe.path, Path::Direct(_)) {
            peer.tunnel_retry = RetryState::with_first_attempt_at(now + Duration::from_millis(250));
        }
        if !has_changed && !was_lost {
            return;
        }
        peer.probe_round_count = 0;
        if !probe.path.is_udp() && link.observed_address.take().is_some() {
            self.outputs.push_back(Output::ObservedAddressesChanged);
        }
        self.counters.path_change_count += u64::from(!is_current);
        self.outputs.push_back(Output::PathChanged(peer.id));
        if peer.current_probe_round.is_none() && !probe.path.is_udp() {
            self.probe_soon(now, id);
        }
        match (was_neighbour, self.neighbour_address(id).is_some()) {
            (true, false) => self.mark_paths_via_relay_suspect(now, id),
            (false, true) => self.probe_unreachable_peers_via_relay(now, id),
            _ => {}
        }
    }
}

fn take_probe(peer: &mut Peer, nonce: u64) -> Option<Probe> {
    let index = peer.pending_probes.iter().position(|probe| probe.nonce == nonce)?;
    Some(peer.pending_probes.remove(index))
}
