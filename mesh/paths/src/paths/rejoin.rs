//! Redials a lost neighbour for a node that cannot be dialled.
//!
//! The node dials peers that have left only once a minute, since a peer that restarts dials everyone.
//! That dial does not pass a NAT or a firewall, so the node behind it must keep trying by itself.

use super::{Output, Paths};
use crate::address::{ShortId, is_stand_in, is_tunnel, is_unicast};
use crate::peer::{Link, Path, Peer};
use orbweave_model::{Backoff, Mono, NodeId};
use std::net::SocketAddr;
use std::time::Duration;

/// Neighbours that are redialled at the same time, and for how long.
const REJOINS_MAX: usize = 8;
const REJOIN_FOR: Duration = Duration::from_secs(15 * 60);
const REJOIN: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(15) };

impl Paths {
    /// The peer closed the link, restarted or timed out, and is still a member. Like
    /// [`Paths::handle_link_down`], but dials it again if this node may be unreachable for it.
    /// `local` holds the addresses of this node's interfaces.
    pub fn handle_link_lost(&mut self, now: Mono, peer: NodeId, local: &[SocketAddr]) {
        let rejoining = self.peers.values().filter(|other| other.link.is_none() && now < other.rejoin_until);
        let has_room = rejoining.count() < REJOINS_MAX;
        let entry = self.peer(peer).filter(|entry| {
            has_room && entry.link.as_ref().is_some_and(|link| self.may_be_unreachable_on(link, local))
        });
        let addresses = entry.map(Peer::addresses);
        self.handle_link_down(now, peer);
        let Some(published) = addresses else { return };
        let (id, until) = (ShortId::from(peer), now + REJOIN_FOR);
        let next_round = Some(now + REJOIN.first);
        let entry = Peer { published, rejoin_until: until, next_round, ..Peer::new(peer) };
        self.peers.insert(id, entry);
        self.schedule(id);
    }

    /// A tunnel reached the peer at this address, which it may not publish.
    pub fn handle_reached_at(&mut self, peer: NodeId, address: SocketAddr) {
        if let Some(entry) = self.peers.get_mut(&peer.into()).filter(|_| is_unicast(address)) {
            entry.learn(address);
        }
    }

    /// Called after each round for a peer without a link.
    pub(crate) fn rejoin(&mut self, now: Mono, id: ShortId) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| now < peer.rejoin_until) else { return };
        if peer.redial.attempt(now, REJOIN) {
            self.outputs.push_back(Output::Dial(peer.id));
        }
    }

    fn may_be_unreachable_on(&self, link: &Link, local: &[SocketAddr]) -> bool {
        let Path::Direct(address) = link.path else { return false };
        let is_translated =
            link.observed.is_some_and(|seen| !local.contains(&seen) && !seen.ip().is_loopback());
        let mut links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        link.has_session()
            && (is_tunnel(address) || is_translated || links.any(|other| is_stand_in(other.home)))
    }
}
