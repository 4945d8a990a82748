//! Answers probes, and selects a path from the responses to this node's own.

use super::probing::HEARD_FOR;
use super::{Output, Paths, SEEK_FOR};
use crate::address::{ShortId, is_tunnel, is_unicast};
use crate::frame::{Header, Kind};
use crate::message::{Message, Ping, Pong, RelayedPong, SignedPong};
use crate::peer::{Health, Path, Peer, Probe, Retry};
use orbweave_model::Mono;
use std::net::SocketAddr;
use std::time::Duration;

/// One side has a new link before the other. For this long, "not linked" in a response means nothing.
const LINK_SETTLES: Duration = Duration::from_secs(2);

impl Paths {
    pub(crate) fn handle_message(
        &mut self,
        now: Mono,
        (sender, from): (ShortId, SocketAddr),
        header: &Header,
        message: Message,
    ) {
        match (header.hops, message) {
            (0, Message { ping: Some(ping), .. }) => self.handle_direct_ping(now, sender, from, ping),
            (_, Message { ping: Some(ping), .. }) => self.handle_relayed_ping(now, sender, header, ping),
            (0, Message { pong: Some(pong), .. }) => self.handle_pong(now, sender, pong),
            (_, Message { signed_pong: Some(pong), .. }) => {
                self.handle_signed_pong(now, header.source, &pong)
            }
            _ => {}
        }
    }

    /// A neighbour's frames come from a new address: it moved, or a hole opened.
    pub(crate) fn handle_new_source(&mut self, now: Mono, id: ShortId, from: SocketAddr) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_new = peer.learn(from);
        if peer.link.as_ref().is_none_or(|link| link.path == Path::Direct(from)) {
            return;
        }
        // Its frames keep the silence timer from firing, so only a new round shows that the old address is dead.
        if is_new && self.search_budget.take(now, 1, 0) {
            peer.round = None;
            self.start_round(now, id, true);
        } else {
            self.probe_soon(now, id);
        }
    }

    fn handle_direct_ping(&mut self, now: Mono, id: ShortId, from: SocketAddr, ping: Ping) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.learn(from);
        let Some(link) = &peer.link else { return };
        let observed = Some(from).filter(|from| !is_tunnel(*from));
        let pong =
            Pong { nonce: ping.nonce, observed, is_home: from == link.home, probed_peers: self.probed_peers };
        let is_better =
            link.health != Health::Working || Path::Direct(from).rank(0) < link.path.rank(link.hops);
        if let Some(hop) = self.hop(Kind::Control, id, Path::Direct(from)) {
            self.send(&hop, &Message { pong: Some(pong), ..Message::default() }.encode());
        }
        if ping.wants_probes {
            if is_better {
                self.send_ping(now, id, Path::Direct(from), false);
            }
            self.react(now, id);
        }
    }

    fn handle_relayed_ping(&mut self, now: Mono, relay: ShortId, header: &Header, ping: Ping) {
        let is_linked = self.link(header.source).is_some();
        let pong = RelayedPong {
            nonce: ping.nonce,
            boot: is_linked.then_some(self.config.boot),
            hops: header.hops,
            is_refused: header.is_refused,
            last_relay: relay.0,
            // They are of no use without a link, and the prober may not have been admitted here.
            addresses: if is_linked { self.punch_addresses() } else { Vec::new() },
            prober: header.source.0,
            probed_peers: self.probed_peers,
        };
        if let Some(hop) = self.hop(Kind::Control, header.source, Path::Relay(relay)) {
            let signed_pong = Some(pong.sign(&self.config.key));
            self.send(&hop, &Message { signed_pong, ..Message::default() }.encode());
        }
        if let Some(peer) = self.peers.get_mut(&header.source).filter(|_| ping.wants_probes) {
            if !header.is_refused || peer.hint.is_none() {
                peer.hint = Some(relay);
            }
            self.react(now, header.source);
        }
    }

    fn handle_pong(&mut self, now: Mono, id: ShortId, pong: Pong) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(probe @ Probe { path: Path::Direct(address), .. }) = take_probe(peer, pong.nonce) else {
            return;
        };
        peer.probed_peers = pong.probed_peers;
        let is_plain = pong.is_home && peer.link.as_ref().is_some_and(|link| link.home == address);
        self.path_responded(now, id, probe, 0, is_plain);
        let observed = pong.observed.filter(|address| is_unicast(*address));
        if let Some(link) =
            self.link_mut(id).filter(|link| link.path == probe.path && link.observed != observed)
        {
            (link.observed, link.accepted) = (observed, false);
            self.outputs.push_back(Output::Observed);
        }
    }

    fn handle_signed_pong(&mut self, now: Mono, id: ShortId, signed: &SignedPong) {
        let Some((peer, pong)) = self.peers.get_mut(&id).zip(signed.unverified()) else { return };
        let is_awaited =
            pong.prober == self.me.0 && peer.probes.iter().any(|probe| probe.nonce == pong.nonce);
        if !is_awaited || !signed.is_signed_by(peer.id) {
            return;
        }
        let Some(probe @ Probe { path: Path::Relay(relay), .. }) = take_probe(peer, pong.nonce) else {
            return;
        };
        let addresses = pong.addresses.iter().rev().copied().filter(|address| is_unicast(*address));
        let new: Vec<_> = addresses.filter(|address| peer.learn(*address)).collect();
        peer.probed_peers = pong.probed_peers;
        self.routes.learn(now, id, relay, pong.is_refused, true);
        if pong.is_refused {
            self.handle_refusal(now, id, relay);
        } else {
            self.handle_open_route(now, id, probe, &pong);
        }
        if self.link(id).is_some_and(|link| !link.path.is_udp() || link.health != Health::Working) {
            new.into_iter().for_each(|address| self.send_ping(now, id, Path::Direct(address), true));
        }
    }

    /// The peer is alive behind a member that does not relay.
    fn handle_refusal(&mut self, now: Mono, id: ShortId, relay: ShortId) {
        let Some(by) = self.peers.get(&relay).map(|relay| relay.id) else { return };
        let has_route = self.routes.get(now, id).is_some_and(|route| !route.is_refused);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        // Other paths get two volleys to respond before the peer counts as unreachable.
        let is_early = peer.round.as_ref().is_some_and(|round| round.volleys <= 2);
        let may_be_reached = match &peer.link {
            Some(link) => link.health == Health::Working || (link.health == Health::Suspect && is_early),
            None => has_route || (peer.rounds == 0 && is_early),
        };
        if may_be_reached {
            return;
        }
        // A peer that was silent may have restarted, and then only a dial reaches it.
        if peer.refused.is_none_or(|(_, at)| now.since(at) >= HEARD_FOR) {
            peer.redial = Retry::default();
        }
        (peer.refused, peer.hint, peer.sought_until) = (Some((by, now)), Some(relay), now + SEEK_FOR);
        if let Some(round) = &mut peer.round {
            round.is_heard = true;
        }
        self.outputs.push_back(Output::Heard { peer: peer.id });
    }

    fn handle_open_route(&mut self, now: Mono, id: ShortId, probe: Probe, pong: &RelayedPong) {
        let shortcut =
            Some(ShortId(pong.last_relay)).filter(|relay| pong.hops > 1 && self.neighbour(*relay).is_some());
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.hint = shortcut.or(peer.hint);
        match &mut peer.link {
            Some(link) if pong.boot == Some(link.boot) => {
                self.path_responded(now, id, probe, pong.hops, false)
            }
            Some(link) if now.since(link.since) < LINK_SETTLES => {
                peer.round.iter_mut().for_each(|round| round.is_confirmed |= link.path == probe.path);
            }
            // The peer restarted, or gave the link up.
            Some(link) => {
                if std::mem::replace(&mut link.health, Health::Lost) != Health::Lost {
                    peer.redial = Retry::default();
                }
                self.redial(now, id);
                self.reroute_users_of(now, id);
            }
            None => {
                peer.round.iter_mut().for_each(|round| round.is_confirmed = true);
                // The driver may be waiting for this route: no backoff while its dial is recent.
                if now + SEEK_FOR < peer.sought_until + LINK_SETTLES {
                    peer.redial = Retry::default();
                }
                self.redial(now, id);
            }
        }
    }

    /// Keeps the path in use while it works, unless a better one responds.
    fn path_responded(&mut self, now: Mono, id: ShortId, probe: Probe, hops: u8, is_plain: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(link) = &mut peer.link else { return };
        let is_current = link.path == probe.path;
        let is_better = probe.path.rank(hops) < link.path.rank(link.hops);
        if !is_current && !is_better && link.health == Health::Working {
            return;
        }
        let (was_neighbour, was_lost) = (link.neighbour_address().is_some(), link.health == Health::Lost);
        let has_changed = !is_current || link.is_plain != is_plain;
        let rtt = now.since(probe.sent);
        link.rtt = if is_current { (link.rtt + rtt) / 2 } else { rtt };
        (link.path, link.hops, link.is_plain, link.health) = (probe.path, hops, is_plain, Health::Working);
        link.clear_silence();
        peer.refused = None;
        peer.round.iter_mut().for_each(|round| round.is_confirmed = true);
        if matches!(probe.path, Path::Direct(_)) {
            peer.tunnel_retry = Retry::not_before(now + Duration::from_millis(250));
        }
        if !has_changed && !was_lost {
            return;
        }
        peer.rounds = 0;
        if !probe.path.is_udp() && link.observed.take().is_some() {
            self.outputs.push_back(Output::Observed);
        }
        self.totals.path_changes += u64::from(!is_current);
        self.outputs.push_back(Output::PathChanged(peer.id));
        if peer.round.is_none() && !probe.path.is_udp() {
            self.probe_soon(now, id);
        }
        match (was_neighbour, self.neighbour(id).is_some()) {
            (true, false) => self.reroute_users_of(now, id),
            (false, true) => self.offer_relay(now, id),
            _ => {}
        }
    }
}

fn take_probe(peer: &mut Peer, nonce: u64) -> Option<Probe> {
    let index = peer.probes.iter().position(|probe| probe.nonce == nonce)?;
    Some(peer.probes.remove(index))
}
