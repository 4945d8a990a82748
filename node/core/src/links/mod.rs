//! Tracks links to other nodes, decides [which peers to dial](dialling) and when, and interprets the silence
//! of nodes on [scheduled links](fleet).

mod attachment;
mod dialling;
pub mod fleet;
pub mod standing;
pub(crate) mod view;

use attachment::Attachment;
use dialling::Peer;
use fleet::Fleet;
use orbweave_model::{Mono, NodeId};
use orbweave_scheduler::coordinate::Coordinate;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of this node's links to its peers.
pub(crate) struct Links {
    peers: BTreeMap<NodeId, Peer>,
    /// Known peers that have no link.
    unlinked: BTreeSet<NodeId>,
    /// Voters in other zones that this node depends on.
    pinned: BTreeSet<NodeId>,
    /// The earliest time at which any peer may need to be dialled.
    next_dial_at: Mono,
    /// The earliest time for the next dial of a lost peer: `[in this zone, in other zones]`.
    next_lost_dial_at: [Mono; 2],
    /// Number of dials of lost peers since this node last had any link.
    dials_while_isolated: u32,
    /// Linked peers whose zone is not known yet, with the time of linking and whether it was a reconnection.
    zone_pending: BTreeMap<NodeId, (Mono, bool)>,
    /// Whether this node has ever known a peer in another zone.
    has_seen_remote_peer: bool,
    /// This node's network coordinate, from which round-trip times are estimated.
    coordinate: Coordinate,
    fleet: Fleet,
    attachment: Attachment,
    changes: Changes,
}

/// Changes to links that other subsystems must react to.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Nodes whose claims must be re-evaluated.
    pub touched: BTreeSet<NodeId>,
    /// Nodes on scheduled links whose standing changed, each with whether it is now lost.
    pub lost: Vec<(NodeId, bool)>,
}

impl Links {
    pub fn new(now: Mono) -> Self {
        Self {
            peers: BTreeMap::new(),
            unlinked: BTreeSet::new(),
            pinned: BTreeSet::new(),
            next_dial_at: now,
            next_lost_dial_at: [now; 2],
            dials_while_isolated: 0,
            zone_pending: BTreeMap::new(),
            has_seen_remote_peer: false,
            coordinate: Coordinate::default(),
            fleet: Fleet::default(),
            attachment: Attachment::default(),
            changes: Changes::default(),
        }
    }

    /// Returns and clears the changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// Returns the number of known peers.
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_linked)
    }

    /// Returns the last measured round-trip time to a peer.
    pub fn rtt(&self, peer: NodeId) -> Option<Duration> {
        self.peers.get(&peer)?.rtt
    }

    /// Returns when a peer was last seen, not counting heartbeats.
    pub fn last_seen(&self, peer: NodeId) -> Option<Mono> {
        self.peers.get(&peer)?.last_seen
    }

    /// Returns whether a peer is in another zone. Called for every datagram, so it has a fast path for meshes
    /// with a single zone.
    pub fn is_remote(&self, peer: NodeId) -> bool {
        self.has_seen_remote_peer && self.peers.get(&peer).is_some_and(Peer::is_remote)
    }

    /// Returns the linked peers in this zone or in an unknown zone, excluding those on scheduled links.
    pub fn linked(&self) -> impl Iterator<Item = NodeId> {
        let is_local =
            |(id, p): &(&NodeId, &Peer)| p.is_linked && !p.is_remote() && !self.fleet.is_scheduled(**id);
        self.peers.iter().filter(is_local).map(|(id, _)| *id)
    }

    /// Returns the linked peers in other zones.
    pub fn linked_remote(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_linked && peer.is_remote()).map(|(id, _)| *id)
    }

    /// Returns the linked peers that are on scheduled links.
    pub fn linked_scheduled(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .iter()
            .filter(|(id, peer)| peer.is_linked && self.fleet.is_scheduled(**id))
            .map(|(id, _)| *id)
    }

    pub fn coordinate(&self) -> Coordinate {
        self.coordinate
    }

    pub fn set_coordinate(&mut self, coordinate: Coordinate) {
        self.coordinate = coordinate;
    }

    /// Updates this node's network coordinate from a measured round-trip time to a peer at `peer_coordinate`.
    pub fn observe(&mut self, peer_coordinate: &Coordinate, rtt_us: u32, nodes: [NodeId; 2]) {
        self.coordinate.observe(peer_coordinate, rtt_us, nodes);
    }

    /// Records a linked peer whose zone is not known yet.
    pub fn add_zone_pending(&mut self, peer: NodeId, now: Mono, is_reconnect: bool) {
        self.zone_pending.insert(peer, (now, is_reconnect));
    }

    /// Stops waiting for a peer's zone. Returns whether its link is a reconnection, or `None` if its zone was
    /// not pending.
    pub fn remove_zone_pending(&mut self, peer: NodeId) -> Option<bool> {
        self.zone_pending.remove(&peer).map(|(_, is_reconnect)| is_reconnect)
    }

    /// Removes and returns the peers whose zone is still unknown after `timeout`, each with whether its link
    /// is a reconnection.
    pub fn take_expired_zone_pending(&mut self, now: Mono, timeout: Duration) -> Vec<(NodeId, bool)> {
        let due = self.zone_pending.extract_if(.., |_, (since, _)| *since + timeout <= now);
        due.map(|(peer, (_, is_reconnect))| (peer, is_reconnect)).collect()
    }
}

#[cfg(test)]
mod tests;
