//! Links to other nodes: which there are, [whom to dial](dialling) and when, and what the silence of nodes on
//! [scheduled links](fleet) means.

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

/// What this node knows of its ways to others.
pub(crate) struct Links {
    peers: BTreeMap<NodeId, Peer>,
    /// Of those, the ones without a link.
    unlinked: BTreeSet<NodeId>,
    /// Voters in other zones that this node depends on.
    pinned: BTreeSet<NodeId>,
    /// None of them is dialled before.
    next_dials: Mono,
    /// When one of those that are lost is dialled next: of this zone, and of others.
    next_lost: [Mono; 2],
    /// How often one of those was dialled since there was a link.
    dials_alone: u32,
    /// Linked peers whose zone is not known yet, since when, and whether they were linked before.
    strangers: BTreeMap<NodeId, (Mono, bool)>,
    /// Whether a peer of another zone was ever met.
    has_met_remote: bool,
    /// Where this node is on the map of round trips.
    coordinate: Coordinate,
    fleet: Fleet,
    attachment: Attachment,
    changes: Changes,
}

/// What others have to look at after links changed something.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Nodes whose claims may count otherwise now.
    pub touched: BTreeSet<NodeId>,
    /// Nodes on scheduled links that became lost (`true`), or are not any more.
    pub lost: Vec<(NodeId, bool)>,
}

impl Links {
    pub fn new(now: Mono) -> Self {
        Self {
            peers: BTreeMap::new(),
            unlinked: BTreeSet::new(),
            pinned: BTreeSet::new(),
            next_dials: now,
            next_lost: [now; 2],
            dials_alone: 0,
            strangers: BTreeMap::new(),
            has_met_remote: false,
            coordinate: Coordinate::default(),
            fleet: Fleet::default(),
            attachment: Attachment::default(),
            changes: Changes::default(),
        }
    }

    /// What changed since this was asked last.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// How many peers are known.
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_linked)
    }

    /// The round trip to a peer, as it was measured last.
    pub fn rtt(&self, peer: NodeId) -> Option<Duration> {
        self.peers.get(&peer)?.rtt
    }

    /// When a peer was heard last, apart from its heartbeats.
    pub fn last_seen(&self, peer: NodeId) -> Option<Mono> {
        self.peers.get(&peer)?.last_seen
    }

    /// Whether a peer is of another zone. Asked for each datagram, and mostly there is none.
    pub fn is_remote(&self, peer: NodeId) -> bool {
        self.has_met_remote && self.peers.get(&peer).is_some_and(Peer::is_remote)
    }

    /// Linked peers of this zone, and those whose zone is not known yet, without those on scheduled links.
    pub fn linked(&self) -> impl Iterator<Item = NodeId> {
        let here = |(id, p): &(&NodeId, &Peer)| p.is_linked && !p.is_remote() && !self.fleet.has(**id);
        self.peers.iter().filter(here).map(|(id, _)| *id)
    }

    /// Linked peers of other zones.
    pub fn linked_remote(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_linked && peer.is_remote()).map(|(id, _)| *id)
    }

    /// Linked peers that are on scheduled links.
    pub fn linked_scheduled(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(id, peer)| peer.is_linked && self.fleet.has(**id)).map(|(id, _)| *id)
    }

    pub fn coordinate(&self) -> Coordinate {
        self.coordinate
    }

    pub fn set_coordinate(&mut self, coordinate: Coordinate) {
        self.coordinate = coordinate;
    }

    /// A round trip to a peer at this place was measured: it tells this node where it is itself.
    pub fn observe(&mut self, place: &Coordinate, rtt_us: u32, nodes: [NodeId; 2]) {
        self.coordinate.observe(place, rtt_us, nodes);
    }

    /// A peer is linked, maybe `again`, and its zone is not known yet.
    pub fn add_stranger(&mut self, peer: NodeId, now: Mono, again: bool) {
        self.strangers.insert(peer, (now, again));
    }

    /// The zone of a peer is known. Whether it was linked before, if it was a stranger.
    pub fn remove_stranger(&mut self, peer: NodeId) -> Option<bool> {
        self.strangers.remove(&peer).map(|(_, again)| again)
    }

    /// Strangers that were linked for so long, and whether they were linked before.
    pub fn take_strangers(&mut self, now: Mono, after: Duration) -> Vec<(NodeId, bool)> {
        let due = self.strangers.extract_if(.., |_, (since, _)| *since + after <= now);
        due.map(|(peer, (_, again))| (peer, again)).collect()
    }
}

#[cfg(test)]
mod tests;
