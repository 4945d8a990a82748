//! Redials a lost neighbour when this node cannot accept dials.
//!
//! A node normally dials departed peers only once a minute, because a peer that restarts dials all others.
//! That dial cannot pass a NAT or a firewall, so a node behind one must keep redialling.

use super::{Output, Paths};
use crate::address::{ShortId, is_placeholder, is_tunnel, is_unicast};
use crate::peer::{Link, Path, PathHealth, Peer};
use orbweave_model::{Backoff, Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of lost neighbours that are redialled concurrently.
const LOST_NEIGHBOUR_REDIALS_MAX: usize = 8;
const LOST_NEIGHBOUR_REDIAL_DURATION: Duration = Duration::from_secs(15 * 60);
const LOST_NEIGHBOUR_REDIAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(15) };
const LOST_RELAY_REDIAL_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a dial takes to fail.
const LOST_RELAY_REDIAL_DURATION: Duration = Duration::from_secs(5);

/// A period in which lost relays are dialled repeatedly, because the driver ignores a request while an earlier dial
/// is in progress.
#[derive(Debug)]
pub(super) struct LostRelayRedials {
    pub next_at: Mono,
    until: Mono,
}

impl Paths {
    /// Handles the loss of the link to a peer that is still a member, after a close, restart or timeout.
    /// Works like [`Paths::handle_link_down`], but also redials the peer if it may be unable to reach this
    /// node. `local` holds the addresses of this node's interfaces.
    pub fn handle_link_lost(&mut self, now: Mono, peer: NodeId, local: &[SocketAddr]) {
        let rejoining = self.peers.values().filter(|other| other.link.is_none() && now < other.redial_until);
        let has_capacity = rejoining.count() < LOST_NEIGHBOUR_REDIALS_MAX;
        let entry = self.peer(peer).filter(|entry| {
            has_capacity
                && entry.link.as_ref().is_some_and(|link| self.peer_may_be_unable_to_dial_back(link, local))
        });
        let addresses = entry.map(Peer::addresses);
        self.handle_link_down(now, peer);
        let Some(published) = addresses else { return };
        let (id, until) = (ShortId::from(peer), now + LOST_NEIGHBOUR_REDIAL_DURATION);
        let next_round = Some(now + LOST_NEIGHBOUR_REDIAL_BACKOFF.initial_delay);
        let entry = Peer {
            published_addresses: published,
            redial_until: until,
            next_round_at: next_round,
            ..Peer::new(peer)
        };
        self.peers.insert(id, entry);
        self.update_timer(id);
    }

    /// Records the TCP address at which a tunnel reached the peer, because the peer might not publish that
    /// address.
    pub fn record_tunnel_endpoint(&mut self, peer: NodeId, address: SocketAddr) {
        if let Some(entry) = self.peers.get_mut(&peer.into()).filter(|_| is_unicast(address)) {
            entry.add_address(address);
        }
    }

    /// Redials a lost neighbour if an attempt is due. Called after each probe round for a peer without a
    /// link.
    pub(crate) fn redial_lost_neighbour(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| now < peer.redial_until) else { return };
        if peer.redial_retry.record_attempt_if_due(now, LOST_NEIGHBOUR_REDIAL_BACKOFF) {
            self.outputs.push_back(Output::Dial(peer.id));
        }
    }

    /// Redials lost relays without waiting for their backoff. Called when a relayed path has failed and no other
    /// relay has responded: one of them may have returned without being able to tell this node.
    pub(crate) fn redial_lost_relays(&mut self, now: Mono) {
        let next_at = self.lost_relay_redials.as_ref().map_or(now, |redials| redials.next_at);
        self.lost_relay_redials = Some(LostRelayRedials { next_at, until: now + LOST_RELAY_REDIAL_DURATION });
        self.redial_lost_relays_if_due(now);
    }

    pub(super) fn redial_lost_relays_if_due(&mut self, now: Mono) {
        self.lost_relay_redials.take_if(|redials| redials.until <= now);
        let Some(redials) = self.lost_relay_redials.as_mut().filter(|redials| redials.next_at <= now) else {
            return;
        };
        redials.next_at = now + LOST_RELAY_REDIAL_INTERVAL;
        let is_lost = |peer: &&Peer| match &peer.link {
            Some(link) => {
                link.peer_is_relay && link.health == PathHealth::Lost && matches!(link.path, Path::Direct(_))
            }
            None => now < peer.redial_until,
        };
        let lost = self.peers.values().filter(is_lost).take(LOST_NEIGHBOUR_REDIALS_MAX);
        self.outputs.extend(lost.map(|peer| Output::Dial(peer.id)));
    }

    fn peer_may_be_unable_to_dial_back(&self, link: &Link, local: &[SocketAddr]) -> bool {
        let Path::Direct(address) = link.path else { return false };
        let is_translated =
            link.observed_address.is_some_and(|seen| !local.contains(&seen) && !seen.ip().is_loopback());
        let mut links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        link.has_session()
            && (is_tunnel(address)
                || is_translated
                || links.any(|other| is_placeholder(other.handshake_address)))
    }
}
