//! Tracks links to other nodes, decides [which peers to dial](dialling) and when, and interprets the silence
//! of nodes on [scheduled links](fleet).

mod attachment;
mod dialling;
pub mod fleet;
pub(crate) mod introductions;
pub mod standing;
pub(crate) mod view;

use attachment::ContactAttachment;
use dialling::Peer;
use fleet::SatelliteFleet;
use introductions::Introductions;
use orbweave_model::{Mono, NodeId};
use orbweave_scheduler::coordinate::Coordinate;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state of this node's links to its peers.
pub(crate) struct Links {
    peers: BTreeMap<NodeId, Peer>,
    /// Known peers that have no link.
    unlinked_peers: BTreeSet<NodeId>,
    /// Voters in other zones to which this node keeps a link, because it depends on them.
    pinned_remote_voters: BTreeSet<NodeId>,
    /// The gateway that this node dials, if it keeps the uplink of a leaf.
    uplink: Option<NodeId>,
    /// The earliest time at which any peer may need to be dialled.
    next_dial_at: Mono,
    rotations: [dialling::Rotation; 3],
    /// The earliest time for the next dial of a lost voter in another zone.
    next_lost_voter_dial_at: Mono,
    /// The earliest time at which new traffic may hasten a dial again.
    next_hastened_dial_at: Mono,
    /// Number of dials of lost peers since this node last had any link.
    dials_while_isolated: u32,
    introductions: Introductions,
    /// Whether this node has ever known a peer in another zone.
    has_seen_remote_peer: bool,
    /// This node's network coordinate, from which round-trip times are estimated.
    network_coordinate: Coordinate,
    satellite_fleet: SatelliteFleet,
    contact_attachment: ContactAttachment,
    changes: LinkChanges,
}

/// Changes to links that other subsystems must react to.
#[derive(Debug, Default)]
pub(crate) struct LinkChanges {
    /// Nodes whose claims must be re-evaluated.
    pub nodes_to_evaluate: BTreeSet<NodeId>,
    /// Nodes on scheduled links whose health (well, overdue or lost) changed, each with whether the node is
    /// now lost.
    pub scheduled_node_health_changes: Vec<(NodeId, bool)>,
}

impl Links {
    pub fn new(now: Mono) -> Self {
        Self {
            peers: BTreeMap::new(),
            unlinked_peers: BTreeSet::new(),
            pinned_remote_voters: BTreeSet::new(),
            uplink: None,
            next_dial_at: now,
            rotations: Default::default(),
            next_lost_voter_dial_at: now,
            next_hastened_dial_at: now,
            dials_while_isolated: 0,
            introductions: Introductions::default(),
            has_seen_remote_peer: false,
            network_coordinate: Coordinate::default(),
            satellite_fleet: SatelliteFleet::default(),
            contact_attachment: ContactAttachment::default(),
            changes: LinkChanges::default(),
        }
    }

    /// Returns and clears the changes since the last call.
    pub fn take_changes(&mut self) -> LinkChanges {
        std::mem::take(&mut self.changes)
    }

    /// Returns the number of known peers.
    pub fn peer_count(&self) -> usize {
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
    pub fn is_in_other_zone(&self, peer: NodeId) -> bool {
        self.has_seen_remote_peer && self.peers.get(&peer).is_some_and(Peer::is_in_other_zone)
    }

    /// Returns the linked peers in this zone or in an unknown zone, excluding those on scheduled links.
    pub fn linked_local_peers(&self) -> impl Iterator<Item = NodeId> {
        let is_local = |(id, p): &(&NodeId, &Peer)| {
            p.is_linked && !p.is_in_other_zone() && !self.satellite_fleet.is_on_scheduled_links(**id)
        };
        self.peers.iter().filter(is_local).map(|(id, _)| *id)
    }

    /// Returns the linked peers in other zones.
    pub fn linked_remote_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_linked && peer.is_in_other_zone()).map(|(id, _)| *id)
    }

    /// Returns the linked peers that are on scheduled links.
    pub fn linked_scheduled_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .iter()
            .filter(|(id, peer)| peer.is_linked && self.satellite_fleet.is_on_scheduled_links(**id))
            .map(|(id, _)| *id)
    }

    pub fn coordinate(&self) -> Coordinate {
        self.network_coordinate
    }

    pub fn set_coordinate(&mut self, coordinate: Coordinate) {
        self.network_coordinate = coordinate;
    }

    /// Updates this node's network coordinate from a measured round-trip time to a peer at `peer_coordinate`.
    pub fn update_coordinate(&mut self, peer_coordinate: &Coordinate, rtt_us: u32, nodes: [NodeId; 2]) {
        self.network_coordinate.observe(peer_coordinate, rtt_us, nodes);
    }

    /// Returns the linked peers whose zone is not known yet.
    pub fn introductions(&mut self) -> &mut Introductions {
        &mut self.introductions
    }
}

#[cfg(test)]
mod tests;
