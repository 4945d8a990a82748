//! When to probe, and which paths.
//!
//! A round is a few volleys of probes. It starts when packets go unanswered, when the peer asks for
//! it, and periodically while the link has no direct UDP path. A healthy direct link needs none.

use super::{Hop, Output, Paths};
use crate::address::{ShortId, is_tunnel};
use crate::frame::Kind;
use crate::message::{Message, Ping};
use crate::peer::{Health, Link, Path, Peer, Probe, Retry, Round};
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_model::{Backoff, Mono};
use rand::RngExt;
use rand::seq::SliceRandom;
use std::collections::BTreeSet;
use std::time::Duration;

/// Relays tried in each volley while no path responds.
const RELAYS_BY_VOLLEY: [usize; 4] = [3, 3, 6, 12];
const LIKELY_RELAYS: usize = 2;
/// The first rounds after a change send every volley. Later ones send one, unless the path in use fails.
const EAGER_ROUNDS: u32 = 2;
const VOLLEY_INTERVAL_MIN: Duration = Duration::from_millis(200);
const VOLLEY_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Rounds that a peer can trigger are at least this far apart.
const ROUND_SPACING: Duration = Duration::from_secs(1);
/// The pause between later rounds. It grows with the number of peers that either end keeps probing,
/// which bounds a node's probe traffic.
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(4);
const ROUND_PAUSE_PER_PEER: Duration = Duration::from_millis(500);
/// The pause while a peer is only heard. The node trusts each response for five seconds.
const HEARD_PAUSE: Duration = Duration::from_millis(1_500);
pub(crate) const HEARD_FOR: Duration = Duration::from_secs(5);
const PROBE_TTL: Duration = Duration::from_secs(6);
const PROBES_MAX: usize = 192;
const REDIAL: Backoff = Backoff { first: Duration::from_secs(2), longest: Duration::from_secs(30) };
const TUNNEL: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(300) };

impl Paths {
    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Mono) {
        while let Some(&(at, id)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            peer.wake = None;
            if peer.next_timeout().is_some_and(|due| due <= now) {
                let is_silent =
                    peer.link.as_ref().and_then(|link| link.silent_at).is_some_and(|at| at <= now);
                match &peer.round {
                    Some(_) => self.continue_round(now, id),
                    None if is_silent => self.suspect(now, id),
                    None => self.start_round(now, id, false),
                }
            }
            self.schedule(id);
        }
    }

    /// The path in use may have failed.
    pub(crate) fn suspect(&mut self, now: Mono, id: ShortId) {
        let Some(Peer { link: Some(link), round, rounds, .. }) = self.peers.get_mut(&id) else { return };
        link.clear_silence();
        if link.health == Health::Working {
            (link.health, *rounds, *round) = (Health::Suspect, 0, None);
            self.start_round(now, id, false);
        }
    }

    /// A relay is no neighbour any more.
    pub(crate) fn reroute_users_of(&mut self, now: Mono, relay: ShortId) {
        let uses = |peer: &Peer| peer.link.as_ref().is_some_and(|link| link.path == Path::Relay(relay));
        let users: Vec<_> = self.peers.iter().filter(|(_, peer)| uses(peer)).map(|(id, _)| *id).collect();
        users.into_iter().for_each(|id| self.suspect(now, id));
    }

    /// A new or recovered neighbour may reach the peers that have no path.
    pub(crate) fn offer_relay(&mut self, now: Mono, relay: ShortId) {
        let is_cut_off = |peer: &Peer| peer.link.as_ref().is_none_or(|link| link.health == Health::Lost);
        let cut_off: Vec<_> = self.peers.iter().filter(|(_, p)| is_cut_off(p)).map(|(id, _)| *id).collect();
        for id in cut_off {
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.hint = Some(relay);
            }
            self.probe_soon(now, id);
        }
    }

    /// Schedules a round as early as the spacing allows.
    pub(crate) fn probe_soon(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let at = peer.last_round.map_or(now, |last| now.max(last + ROUND_SPACING));
        peer.next_round = Some(peer.next_round.map_or(at, |next| next.min(at)));
        self.schedule(id);
    }

    /// Starts a round for the peer's sake, unless one has just started.
    pub(crate) fn react(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get(&id).filter(|peer| peer.link.is_some()) else { return };
        if peer.last_round.is_none_or(|last| now.since(last) >= ROUND_SPACING) {
            self.start_round(now, id, true);
        }
    }

    pub(crate) fn start_round(&mut self, now: Mono, id: ShortId, is_reactive: bool) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.round.is_none()) else { return };
        (peer.last_round, peer.next_round) = (Some(now), None);
        peer.round = Some(Round {
            volleys: 0,
            next_volley: now,
            is_reactive,
            is_confirmed: false,
            is_heard: false,
            has_traffic: false,
        });
        self.send_volley(now, id);
        self.schedule(id);
    }

    fn continue_round(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = &peer.round else { return };
        let is_eager = peer.rounds < EAGER_ROUNDS;
        let wants_more = match &mut peer.link {
            // A released node does not respond to probes: only its traffic counts.
            Some(link) if !link.has_session() => link.health == Health::Suspect,
            Some(link) if round.is_confirmed => is_eager && !link.path.is_udp(),
            Some(link) if link.health != Health::Lost => {
                link.health = Health::Suspect;
                true
            }
            _ => {
                let was_heard = peer.refused.is_some_and(|(_, at)| now.since(at) < HEARD_FOR);
                !round.is_confirmed && (peer.rounds == 0 || (was_heard && !round.is_heard))
            }
        };
        if wants_more && usize::from(round.volleys) < RELAYS_BY_VOLLEY.len() {
            self.send_volley(now, id);
        } else {
            self.finish_round(now, id);
        }
    }

    fn send_volley(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = &mut peer.round else { return };
        let rtt = peer.link.as_ref().map_or(VOLLEY_INTERVAL_MIN, |link| link.rtt);
        let (volley, is_confirmed, wants_probes) = (round.volleys, round.is_confirmed, !round.is_reactive);
        round.volleys += 1;
        round.next_volley = now + rtt.saturating_add(rtt / 2).clamp(VOLLEY_INTERVAL_MIN, VOLLEY_INTERVAL_MAX);
        let (mut paths, mut searches, mut current) = (Vec::new(), !is_confirmed, None);
        if let Some(link) = &peer.link {
            if !link.has_session() {
                return;
            }
            let is_first_check = volley == 0 && link.health == Health::Working && link.path.is_udp();
            if !is_first_check {
                paths.extend(peer.addresses().into_iter().chain(peer.tunnel).map(Path::Direct));
            }
            paths.retain(|path| *path != link.path);
            paths.insert(0, link.path);
            // A direct path gets one volley's head start.
            let is_relay_suspect = link.health == Health::Suspect && matches!(link.path, Path::Relay(_));
            searches &= volley > 0 || link.health == Health::Lost || is_relay_suspect;
            searches |= link.hops > 1 && volley == 0;
            current = Some(link.path);
            let is_on_tunnel = matches!(link.path, Path::Direct(address) if is_tunnel(address));
            if !is_confirmed && link.health == Health::Suspect && (volley >= 2 || is_on_tunnel) {
                // A tunnel that does not respond is replaced.
                peer.tunnel.take_if(|_| volley >= 2 && is_on_tunnel);
                Self::ask_for_tunnel(now, peer, &mut self.outputs);
            }
        }
        if searches {
            let count = RELAYS_BY_VOLLEY[usize::from(volley)];
            for (index, relay) in self.relays_for(id, current, count).into_iter().enumerate() {
                // The likeliest are always probed, so that no peer starves when many search at once.
                if index < LIKELY_RELAYS || self.search_budget.take(now, 1, 0) {
                    paths.push(Path::Relay(relay));
                }
            }
        }
        paths.into_iter().for_each(|path| self.send_ping(now, id, path, wants_probes));
    }

    /// The peer's hint, one relay that serves another peer, then random neighbours. Those that do not
    /// relay come last, and one of them always gets a probe.
    fn relays_for(&mut self, id: ShortId, current: Option<Path>, count: usize) -> Vec<ShortId> {
        let hint = self.peers.get(&id).and_then(|peer| peer.hint);
        let links = || self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.link.as_ref()?)));
        let in_use = links()
            .filter(|(_, link)| link.health == Health::Working)
            .filter_map(|(_, link)| if let Path::Relay(relay) = link.path { Some(relay) } else { None });
        let in_use: BTreeSet<ShortId> = in_use.collect();
        let usable = links().filter(|(relay, link)| {
            *relay != id && current != Some(Path::Relay(*relay)) && link.neighbour_address().is_some()
        });
        let mut usable: Vec<_> = usable.map(|(relay, link)| (relay, link.relays)).collect();
        usable.shuffle(&mut self.rng);
        let proven = usable.iter().map(|(relay, _)| *relay).find(|relay| in_use.contains(relay));
        usable.sort_by_key(|(relay, relays)| (Some(*relay) != hint, Some(*relay) != proven, !relays));
        let opted_out = usable.iter().skip(count).find(|(_, relays)| !relays);
        usable.iter().take(count).chain(opted_out).map(|(relay, _)| *relay).collect()
    }

    fn finish_round(&mut self, now: Mono, id: ShortId) {
        let is_settled = |link: &Link| link.health == Health::Working && link.path.is_udp();
        let probed = self.peers.values().filter(|peer| !peer.link.as_ref().is_some_and(is_settled)).count();
        self.probed_peers = u16::try_from(probed).unwrap_or(u16::MAX);
        let theirs = self.peers.get(&id).map_or(0, |peer| peer.probed_peers.min(MEMBERS_MAX as u16));
        let pause = ROUND_PAUSE_MIN.max(ROUND_PAUSE_PER_PEER * self.probed_peers.max(theirs).into());
        let jitter = pause / 8 * self.rng.random_range(0..=100) / 100;
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = peer.round.take() else { return };
        peer.rounds = peer.rounds.saturating_add(1);
        let pause = if peer.refused.is_some_and(|(_, at)| now.since(at) < HEARD_FOR) {
            HEARD_PAUSE
        } else if peer.rounds <= EAGER_ROUNDS {
            ROUND_SPACING * peer.rounds
        } else {
            pause - jitter
        };
        let requested = peer.next_round;
        let next = requested.map_or(now + pause, |soon| soon.min(now + pause));
        peer.next_round = Some(next);
        let Some(link) = &mut peer.link else {
            if now >= peer.sought_until.max(peer.rejoin_until) {
                self.remove(id);
            }
            return self.rejoin(now, id);
        };
        link.clear_silence();
        let works = if link.has_session() { round.is_confirmed } else { link.health == Health::Working };
        if works && (link.path.is_udp() || !link.has_session()) {
            peer.next_round = requested;
        } else if works {
            if matches!(link.path, Path::Relay(_)) {
                peer.tunnel = None;
                Self::ask_for_tunnel(now, peer, &mut self.outputs);
            }
        } else if link.health != Health::Lost {
            (link.health, peer.probed_peers) = (Health::Lost, 0);
            peer.redial = Retry::not_before(now + ROUND_SPACING);
            self.reroute_users_of(now, id);
        } else {
            if link.has_session() {
                peer.tunnel = None;
                Self::ask_for_tunnel(now, peer, &mut self.outputs);
            }
            if !round.has_traffic {
                self.redial(now, id);
            }
        }
    }

    /// Asks for a dial, with backoff. Only a handshake reaches a peer that has lost the session.
    pub(crate) fn redial(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.redial.attempt(now, REDIAL) {
            self.outputs.push_back(Output::Dial(peer.id));
        }
    }

    fn ask_for_tunnel(now: Mono, peer: &mut Peer, outputs: &mut std::collections::VecDeque<Output>) {
        if peer.tunnel.is_none() && peer.tunnel_retry.attempt(now, TUNNEL) {
            outputs.push_back(Output::OpenTunnel(peer.id));
        }
    }

    pub(crate) fn send_ping(&mut self, now: Mono, id: ShortId, path: Path, wants_probes: bool) {
        let Some(hop) = self.hop(Kind::Control, id, path) else { return };
        let nonce = self.rng.random();
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.probes.retain(|probe| now.since(probe.sent) < PROBE_TTL);
        if peer.probes.len() >= PROBES_MAX {
            peer.probes.remove(0);
        }
        peer.probes.push(Probe { nonce, path, sent: now });
        self.send(&hop, &Message { ping: Some(Ping { nonce, wants_probes }), ..Message::default() }.encode());
    }

    pub(crate) fn send(&mut self, hop: &Hop, payload: &[u8]) {
        let mut frame = Vec::new();
        self.seal(hop, payload, &mut frame);
        if !frame.is_empty() {
            self.outputs.push_back(Output::Send { to: hop.to, frame });
        }
    }
}
