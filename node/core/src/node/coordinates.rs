//! Network coordinates, from which round-trip times between nodes are estimated. Each node reports its
//! coordinate to its watchers with its load, and to its whole zone in its node record.

use crate::common::rtt_to_saturating_micros;
use crate::node::Node;
use orbweave_model::NodeId;
use orbweave_scheduler::coordinate::Coordinate;
use std::collections::BTreeMap;
use std::time::Duration;

/// The round-trip time between two live members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundTrip {
    /// The two members, lower ID first.
    pub between: (NodeId, NodeId),
    /// The round-trip time between the two members.
    pub takes: Duration,
    /// Whether this node is one of the two members and measured the time. Otherwise the time is estimated
    /// from their reported coordinates.
    pub is_measured: bool,
}

impl Node {
    /// Returns round-trip times between live members: all that this node measured, plus estimates from every
    /// other member to its `per_member` nearest members.
    pub fn round_trips(&self, per_member: usize) -> Vec<RoundTrip> {
        let me = self.ctx.me;
        let others: Vec<NodeId> = self.membership.alive().filter(|node| *node != me).collect();
        let pair = |a: NodeId, b: NodeId| (a.min(b), a.max(b));
        let measured = self.nodes.keys().filter(|node| self.links.is_linked(**node));
        let mut trips: BTreeMap<(NodeId, NodeId), RoundTrip> = measured
            .filter_map(|&node| Some((pair(me, node), self.links.rtt(node)?)))
            .map(|(between, takes)| (between, RoundTrip { between, takes, is_measured: true }))
            .collect();
        let confident = |node: NodeId| Some((node, self.coordinate_of(node).filter(Coordinate::is_sure)?));
        let coordinates: Vec<(NodeId, Coordinate)> = others.into_iter().filter_map(confident).collect();
        for (node, coordinate) in &coordinates {
            let distance = |(other, there): &(NodeId, Coordinate)| (coordinate.distance_us(there), *other);
            let mut nearest: Vec<_> =
                coordinates.iter().filter(|(other, _)| other != node).map(distance).collect();
            if per_member < nearest.len() {
                nearest.select_nth_unstable(per_member);
            }
            for (us, other) in nearest.into_iter().take(per_member) {
                let (between, takes) = (pair(*node, other), Duration::from_micros(u64::from(us)));
                trips.entry(between).or_insert(RoundTrip { between, takes, is_measured: false });
            }
        }
        trips.into_values().collect()
    }

    /// Updates this node's network coordinate from a measured round-trip time, if the peer has reported its
    /// own coordinate. Does nothing if this node is on scheduled links, because such a node moves constantly.
    pub(crate) fn update_coordinate(&mut self, peer: NodeId, rtt: Duration) {
        if !self.is_on_scheduled_links()
            && let Some(coordinate) = self.coordinate_of(peer)
        {
            self.links.update_coordinate(&coordinate, rtt_to_saturating_micros(rtt), [self.ctx.me, peer]);
        }
    }

    /// Returns the last known network coordinate of a node.
    pub(super) fn coordinate_of(&self, node: NodeId) -> Option<Coordinate> {
        if node == self.ctx.me {
            return Some(self.links.coordinate());
        }
        let reported = self.reported_load(node).and_then(|load| load.coordinate);
        reported.or_else(|| self.nodes.get(&node)?.coordinate)
    }
}
