//! Decides when to probe, and which paths.
//!
//! A probe round consists of a few bursts of probes. It starts when packets get no response, when the peer
//! requests it, and periodically while the link has no direct UDP path. A healthy direct link needs no
//! probes.

use super::leaves::LEAF_PROBE_ROUND_PAUSE;
use super::{Hop, Output, Paths, RELAY_SEARCH_DURATION};
use crate::address::{ShortId, is_tunnel};
use crate::frame::Kind;
use crate::message::{Message, Ping};
use crate::peer::{Link, PATH_SILENCE_TIMEOUT_MIN, Path, PathHealth, Peer, Probe, ProbeRound, RetryState};
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_model::{Backoff, Mono};
use rand::RngExt;
use rand::seq::SliceRandom;
use std::collections::BTreeSet;
use std::time::Duration;

/// Number of relays to try in each successive burst of probes within one probe round, while no path to the
/// peer responds.
const RELAY_COUNT_BY_PROBE_BURST: [usize; 4] = [3, 3, 6, 12];
const RELAY_PROBES_EXEMPT_FROM_RATE_LIMIT: usize = 2;
/// Number of probe rounds after a path change in which all bursts of probes are sent. Later rounds send only
/// one burst, unless the path in use fails.
const FULL_PROBE_ROUNDS_AFTER_PATH_CHANGE: u32 = 2;
const PROBE_BURST_INTERVAL_MIN: Duration = Duration::from_millis(200);
const PROBE_BURST_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Minimum time between two probe rounds that a peer can trigger, unless the path is direct and works.
const PEER_TRIGGERED_ROUND_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Minimum pause between periodic probe rounds. The pause grows with the number of peers that either end is
/// probing, which limits a node's probe traffic.
const PROBE_ROUND_PAUSE_MIN: Duration = Duration::from_secs(4);
const PROBE_ROUND_PAUSE_PER_PEER: Duration = Duration::from_millis(500);
/// Pause between probe rounds while a peer responds only on a path that forwards probes but not data. It is
/// short because each response proves the peer alive for only five seconds.
const PROBE_ROUND_PAUSE_WITHOUT_DATA_PATH: Duration = Duration::from_millis(1_500);
/// Pause between probe rounds for [silent](Peer::silent_since) peers, and the number of those that are probed.
const SILENT_PEER_PROBE_ROUND_PAUSE: Duration = Duration::from_secs(30);
const SILENT_PEERS_MAX: usize = 64;
pub(crate) const PROBE_ONLY_RESPONSE_TTL: Duration = Duration::from_secs(5);
/// A timer that fires this late shows that the process was not running.
const FREEZE_DURATION_MIN: Duration = Duration::from_secs(1);
const PENDING_PROBE_TTL: Duration = Duration::from_secs(6);
const PENDING_PROBES_PER_PEER_MAX: usize = 192;
const REDIAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(2), max_delay: Duration::from_secs(30) };
const TUNNEL_OPEN_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(300) };

impl Paths {
    /// Runs all timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: Mono) {
        self.redial_lost_relays_if_due(now);
        while let Some(&(at, id)) = self.peer_timers.first()
            && at <= now
        {
            self.peer_timers.pop_first();
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            peer.timer_due_at = None;
            if now.since(at) >= FREEZE_DURATION_MIN {
                extend_search_after_freeze(peer, now, now.since(at));
            }
            if peer.next_timeout().is_some_and(|due| due <= now) {
                let is_silent =
                    peer.link.as_ref().and_then(|link| link.becomes_suspect_at).is_some_and(|at| at <= now);
                match &peer.current_probe_round {
                    Some(_) => self.continue_probe_round(now, id),
                    None if is_silent => self.mark_path_suspect(now, id),
                    None => self.start_probe_round(now, id, false),
                }
            }
            self.update_timer(id);
        }
    }

    /// Marks the peer's current path as possibly failed, and starts a probe round.
    pub(crate) fn mark_path_suspect(&mut self, now: Mono, id: ShortId) {
        let Some(Peer { link: Some(link), current_probe_round: round, probe_round_count: rounds, .. }) =
            self.peers.get_mut(&id)
        else {
            return;
        };
        link.reset_silence_timer();
        if link.health == PathHealth::Working {
            (link.health, *rounds, *round) = (PathHealth::Suspect, 0, None);
            self.start_probe_round(now, id, false);
        }
    }

    /// Marks every path through `relay` as suspect. Called when this node loses its direct link to `relay`.
    pub(crate) fn mark_paths_via_relay_suspect(&mut self, now: Mono, relay: ShortId) {
        let uses = |peer: &Peer| peer.link.as_ref().is_some_and(|link| link.path == Path::Relay(relay));
        let users: Vec<_> = self.peers.iter().filter(|(_, peer)| uses(peer)).map(|(id, _)| *id).collect();
        users.into_iter().for_each(|id| self.mark_path_suspect(now, id));
    }

    /// Schedules probes through a new or recovered neighbour to the peers that have no path.
    pub(crate) fn probe_unreachable_peers_via_relay(&mut self, now: Mono, relay: ShortId) {
        let is_cut_off = |peer: &Peer| peer.link.as_ref().is_none_or(|link| link.health == PathHealth::Lost);
        let cut_off: Vec<_> = self.peers.iter().filter(|(_, p)| is_cut_off(p)).map(|(id, _)| *id).collect();
        for id in cut_off {
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.preferred_relay = Some(relay);
            }
            self.probe_soon(now, id);
        }
    }

    /// Schedules a probe round for the peer as early as [`PEER_TRIGGERED_ROUND_INTERVAL_MIN`] allows.
    pub(crate) fn probe_soon(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let at =
            peer.last_round_started_at.map_or(now, |last| now.max(last + PEER_TRIGGERED_ROUND_INTERVAL_MIN));
        peer.next_round_at = Some(peer.next_round_at.map_or(at, |next| next.min(at)));
        self.update_timer(id);
    }

    /// Starts a probe round that a peer triggered, unless a round started recently.
    pub(crate) fn start_peer_triggered_probe_round(&mut self, now: Mono, id: ShortId) {
        let Some(peer @ Peer { link: Some(link), .. }) = self.peers.get(&id) else { return };
        // If a direct path fails only in this node's direction, the peer's request is the only sign of it. Checking a
        // path that works takes one probe.
        let is_direct = link.health == PathHealth::Working && link.path.is_udp();
        let interval = if is_direct { PATH_SILENCE_TIMEOUT_MIN } else { PEER_TRIGGERED_ROUND_INTERVAL_MIN };
        if peer.last_round_started_at.is_none_or(|last| now.since(last) >= interval) {
            self.start_probe_round(now, id, true);
        }
    }

    /// Probes a relayed path again when the peer tries `new_relay`, because the relay of both may have failed since
    /// the last probe. The peer's packets on its new path would keep the silence timer from firing.
    pub(crate) fn recheck_relayed_path(&mut self, now: Mono, id: ShortId, new_relay: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let uses_other_relay = peer.link.as_ref().is_some_and(|link| {
            link.health == PathHealth::Working && matches!(link.path, Path::Relay(own) if own != new_relay)
        });
        let is_checking = peer.current_probe_round.as_ref().is_some_and(|round| !round.is_path_confirmed);
        let is_recent = peer.last_round_started_at.is_some_and(|at| now.since(at) < PATH_SILENCE_TIMEOUT_MIN);
        if uses_other_relay && !is_checking && !is_recent && now >= peer.next_recheck_at {
            peer.next_recheck_at = now + PEER_TRIGGERED_ROUND_INTERVAL_MIN;
            peer.current_probe_round = None;
            self.start_probe_round(now, id, true);
        }
    }

    pub(crate) fn start_probe_round(&mut self, now: Mono, id: ShortId, is_reactive: bool) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.current_probe_round.is_none()) else {
            return;
        };
        (peer.last_round_started_at, peer.next_round_at) = (Some(now), None);
        peer.current_probe_round = Some(ProbeRound {
            bursts_sent: 0,
            next_burst_at: now,
            is_peer_triggered: is_reactive,
            is_path_confirmed: false,
            has_probe_only_response: false,
            has_received_quic_packets: false,
        });
        self.send_probe_burst(now, id);
        self.update_timer(id);
    }

    fn continue_probe_round(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = &peer.current_probe_round else { return };
        let is_eager = peer.probe_round_count < FULL_PROBE_ROUNDS_AFTER_PATH_CHANGE;
        let wants_more = match &mut peer.link {
            // A node of an older release does not respond to probes, so only its traffic shows that the path
            // works.
            Some(link) if !link.has_session() => link.health == PathHealth::Suspect,
            Some(link) if round.is_path_confirmed => is_eager && !link.path.is_udp(),
            Some(link) if link.health != PathHealth::Lost => {
                link.health = PathHealth::Suspect;
                true
            }
            _ => {
                let responded_recently = peer
                    .last_probe_only_response
                    .is_some_and(|(_, at)| now.since(at) < PROBE_ONLY_RESPONSE_TTL);
                !round.is_path_confirmed
                    && (peer.probe_round_count == 0 || (responded_recently && !round.has_probe_only_response))
            }
        };
        if wants_more && usize::from(round.bursts_sent) < RELAY_COUNT_BY_PROBE_BURST.len() {
            self.send_probe_burst(now, id);
        } else {
            self.finish_probe_round(now, id);
        }
    }

    fn send_probe_burst(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = &mut peer.current_probe_round else { return };
        let rtt = peer.link.as_ref().map_or(PROBE_BURST_INTERVAL_MIN, |link| link.rtt);
        let (burst, is_confirmed) = (round.bursts_sent, round.is_path_confirmed);
        // The peer may use the same failed relay, and this node's packets on a new path would hide that from it.
        let is_relay_suspect =
            |link: &Link| link.health == PathHealth::Suspect && matches!(link.path, Path::Relay(_));
        let is_leaving_relay = peer.link.as_ref().is_some_and(is_relay_suspect);
        let wants_probes = !round.is_peer_triggered || is_leaving_relay;
        round.bursts_sent += 1;
        round.next_burst_at =
            now + rtt.saturating_add(rtt / 2).clamp(PROBE_BURST_INTERVAL_MIN, PROBE_BURST_INTERVAL_MAX);
        let (mut paths, mut should_search, mut current) = (Vec::new(), !is_confirmed, None);
        let mut lacks_relay = false;
        if let Some(link) = &peer.link {
            if !link.has_session() {
                return;
            }
            let is_first_check = burst == 0 && link.health == PathHealth::Working && link.path.is_udp();
            if !is_first_check {
                paths.extend(peer.addresses().into_iter().chain(peer.tunnel_address).map(Path::Direct));
            }
            paths.retain(|path| *path != link.path);
            paths.insert(0, link.path);
            // Probe a direct path alone for one burst before trying relays.
            should_search &= burst > 0 || link.health == PathHealth::Lost || is_leaving_relay;
            should_search |= link.relay_count > 1 && burst == 0;
            lacks_relay = is_leaving_relay && burst == 1;
            current = Some(link.path);
            let is_on_tunnel = matches!(link.path, Path::Direct(address) if is_tunnel(address));
            if !is_confirmed && link.health == PathHealth::Suspect && (burst >= 2 || is_on_tunnel) {
                // A tunnel that does not respond is replaced.
                peer.tunnel_address.take_if(|_| burst >= 2 && is_on_tunnel);
                Self::request_tunnel(now, peer, &mut self.outputs);
            }
        }
        if lacks_relay {
            self.redial_lost_relays(now);
        }
        if should_search {
            let count = RELAY_COUNT_BY_PROBE_BURST[usize::from(burst)];
            for (index, relay) in self.select_relays(id, current, count).into_iter().enumerate() {
                // Always probe the most likely relays, so that no peer starves when many searches run
                // concurrently.
                if index < RELAY_PROBES_EXEMPT_FROM_RATE_LIMIT
                    || self.relay_search_rate_limiter.try_take(now, 1, 0)
                {
                    paths.push(Path::Relay(relay));
                }
            }
        }
        paths.into_iter().for_each(|path| self.send_ping(now, id, path, wants_probes));
    }

    /// Selects the relays through which to probe a peer, in this order:
    ///
    /// 1. The relay most likely to reach that peer.
    /// 2. One relay that already serves another peer.
    /// 3. Random neighbours. Neighbours that do not relay data come last, but one of them is always included.
    fn select_relays(&mut self, id: ShortId, current: Option<Path>, count: usize) -> Vec<ShortId> {
        let hint = self.peers.get(&id).and_then(|peer| peer.preferred_relay);
        let links = || self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.link.as_ref()?)));
        let in_use = links()
            .filter(|(_, link)| link.health == PathHealth::Working)
            .filter_map(|(_, link)| if let Path::Relay(relay) = link.path { Some(relay) } else { None });
        let in_use: BTreeSet<ShortId> = in_use.collect();
        let usable = links().filter(|(relay, link)| {
            *relay != id && current != Some(Path::Relay(*relay)) && link.neighbour_address().is_some()
        });
        let usable = usable.filter(|(relay, _)| self.may_send_via(*relay, id));
        let mut usable: Vec<_> = usable.map(|(relay, link)| (relay, link.peer_is_relay)).collect();
        usable.shuffle(&mut self.rng);
        let proven = usable.iter().map(|(relay, _)| *relay).find(|relay| in_use.contains(relay));
        usable.sort_by_key(|(relay, relays)| (Some(*relay) != hint, Some(*relay) != proven, !relays));
        let opted_out = usable.iter().skip(count).find(|(_, relays)| !relays);
        usable.iter().take(count).chain(opted_out).map(|(relay, _)| *relay).collect()
    }

    fn finish_probe_round(&mut self, now: Mono, id: ShortId) {
        let is_settled = |link: &Link| link.health == PathHealth::Working && link.path.is_udp();
        let probed = self.peers.values().filter(|peer| !peer.link.as_ref().is_some_and(is_settled));
        let probed = probed.filter(|peer| peer.silent_since(now).is_none()).count();
        self.probed_peer_count = u16::try_from(probed).unwrap_or(u16::MAX);
        let probed_by_peer =
            self.peers.get(&id).map_or(0, |peer| peer.probed_peer_count.min(MEMBERS_MAX as u16));
        let pause = PROBE_ROUND_PAUSE_MIN
            .max(PROBE_ROUND_PAUSE_PER_PEER * self.probed_peer_count.max(probed_by_peer).into());
        let is_leaf_link = self.is_leaf_link(id);
        let jitter = pause / 8 * self.rng.random_range(0..=100) / 100;
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(round) = peer.current_probe_round.take() else { return };
        peer.probe_round_count = peer.probe_round_count.saturating_add(1);
        let pause =
            if peer.last_probe_only_response.is_some_and(|(_, at)| now.since(at) < PROBE_ONLY_RESPONSE_TTL) {
                PROBE_ROUND_PAUSE_WITHOUT_DATA_PATH
            } else if peer.silent_since(now).is_some() {
                SILENT_PEER_PROBE_ROUND_PAUSE - jitter.min(SILENT_PEER_PROBE_ROUND_PAUSE / 8)
            } else if peer.probe_round_count <= FULL_PROBE_ROUNDS_AFTER_PATH_CHANGE {
                PEER_TRIGGERED_ROUND_INTERVAL_MIN * peer.probe_round_count
            } else if is_leaf_link && round.is_path_confirmed {
                LEAF_PROBE_ROUND_PAUSE
            } else {
                pause - jitter
            };
        let requested = peer.next_round_at;
        let next = requested.map_or(now + pause, |soon| soon.min(now + pause));
        peer.next_round_at = Some(next);
        let Some(link) = &mut peer.link else {
            if peer.has_search_ended(now) && !self.keeps_probing_silent_peer(now, id) {
                self.remove_peer(id);
            }
            return self.redial_lost_neighbour(now, id);
        };
        link.reset_silence_timer();
        let works =
            if link.has_session() { round.is_path_confirmed } else { link.health == PathHealth::Working };
        if works && (link.path.is_udp() || !link.has_session()) {
            peer.next_round_at = requested;
        } else if works {
            if matches!(link.path, Path::Relay(_)) {
                peer.tunnel_address = None;
                Self::request_tunnel(now, peer, &mut self.outputs);
            }
        } else if link.health != PathHealth::Lost {
            (link.health, peer.probed_peer_count) = (PathHealth::Lost, 0);
            peer.redial_retry = RetryState::with_first_attempt_at(now + PEER_TRIGGERED_ROUND_INTERVAL_MIN);
            self.mark_paths_via_relay_suspect(now, id);
        } else {
            if link.has_session() {
                peer.tunnel_address = None;
                Self::request_tunnel(now, peer, &mut self.outputs);
            }
            if !round.has_received_quic_packets {
                self.request_redial(now, id);
            }
        }
    }

    /// Returns whether a peer is among those that fell silent most recently.
    fn keeps_probing_silent_peer(&self, now: Mono, id: ShortId) -> bool {
        let Some(since) = self.peers.get(&id).and_then(|peer| peer.silent_since(now)) else { return false };
        let later =
            self.peers.iter().filter(|(other, peer)| (peer.silent_since(now), **other) > (Some(since), id));
        later.count() < SILENT_PEERS_MAX
    }

    /// Requests that the driver dial the peer again, subject to back-off. A dial is needed because a peer
    /// that has lost its session keys can only be reached by a new handshake.
    pub(crate) fn request_redial(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.redial_retry.record_attempt_if_due(now, REDIAL_BACKOFF) {
            self.outputs.push_back(Output::Dial(peer.id));
        }
    }

    fn request_tunnel(now: Mono, peer: &mut Peer, outputs: &mut std::collections::VecDeque<Output>) {
        if peer.tunnel_address.is_none() && peer.tunnel_retry.record_attempt_if_due(now, TUNNEL_OPEN_BACKOFF)
        {
            outputs.push_back(Output::OpenTunnel(peer.id));
        }
    }

    pub(crate) fn send_ping(&mut self, now: Mono, id: ShortId, path: Path, wants_probes: bool) {
        let Some(hop) = self.first_hop(Kind::PathProbe, id, path) else { return };
        let nonce = self.rng.random();
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.pending_probes.retain(|probe| now.since(probe.sent_at) < PENDING_PROBE_TTL);
        if peer.pending_probes.len() >= PENDING_PROBES_PER_PEER_MAX {
            peer.pending_probes.remove(0);
        }
        peer.pending_probes.push(Probe { nonce, path, sent_at: now });
        self.send_frame(
            &hop,
            &Message {
                ping: Some(Ping { nonce, requests_return_probes: wants_probes }),
                ..Message::default()
            }
            .encode(),
        );
    }

    pub(crate) fn send_frame(&mut self, hop: &Hop, payload: &[u8]) {
        let mut frame = Vec::new();
        self.seal_frame(hop, payload, &mut frame);
        if !frame.is_empty() {
            self.outputs.push_back(Output::Send { to: hop.to, frame });
        }
    }
}

/// Discounts the time in which this node did not run. Otherwise it would stop probing a live peer if the first probe
/// after a long freeze failed.
fn extend_search_after_freeze(peer: &mut Peer, now: Mono, gap: Duration) {
    peer.relay_search_until = (peer.relay_search_until + gap).min(now + RELAY_SEARCH_DURATION);
    if let Some((_, at)) = &mut peer.last_probe_only_response {
        *at = (*at + gap).min(now);
    }
}
