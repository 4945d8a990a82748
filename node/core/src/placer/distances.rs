//! Round-trip times between candidates and the `near` targets of a workload.

use super::view::PlacerView;
use crate::common::rtt_to_saturating_micros;
use crate::workload::WorkloadSpec;
use orbweave_model::NodeId;
use orbweave_scheduler::candidate::RoundTrip;
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::policy::Target;
use orbweave_scheduler::rivals::Phase;
use std::collections::BTreeSet;

/// Maximum number of nodes whose network coordinates are compared when estimating the distance to a `near`
/// placement target.
const NEAR_TARGET_COORDINATES_MAX: usize = 64;

impl PlacerView<'_> {
    /// Returns the nodes that match each `near` target of a workload.
    pub(super) fn near_target_nodes(&self, spec: &WorkloadSpec) -> Vec<BTreeSet<NodeId>> {
        let matching_nodes = |target: &Target| match target {
            Target::Node(node) => BTreeSet::from([*node]),
            Target::Labels(labels) => {
                let meets = |node: &NodeId| self.nodes.get(node).is_some_and(|i| labels.matches(&i.labels));
                self.members.live_members().filter(meets).collect()
            }
            Target::Workload(name) => {
                let claims = self.catalogue.claims().get(name).into_iter().flatten();
                let runs = claims.filter(|(_, c)| c.ranges.iter().any(|r| r.phase == Phase::Running));
                runs.map(|(holder, _)| *holder)
                    .filter(|holder| self.holder_lookup.claims_are_effective(*holder))
                    .collect()
            }
        };
        spec.policy().near.iter().map(|near| matching_nodes(&near.to)).collect()
    }

    /// Returns the round-trip time from `node` to the nearest of `others`.
    ///
    /// The time is measured for this node's own links. Otherwise it is estimated from `coordinates`, the
    /// network coordinates of `others`. In a new mesh, most coordinates are missing until node records have
    /// been refreshed once. If distances are similar, an estimate may select the wrong node.
    pub(super) fn round_trip_to_nearest(
        &self,
        node: NodeId,
        others: &BTreeSet<NodeId>,
        coordinates: &[Coordinate],
    ) -> RoundTrip {
        let measured = |peer: NodeId| self.links.rtt(peer).map(rtt_to_saturating_micros);
        if others.contains(&node) {
            RoundTrip::Measured(0)
        } else if node == self.me {
            let nearest = others.iter().filter_map(|other| measured(*other)).min();
            nearest.map_or(RoundTrip::NoWay, RoundTrip::Measured)
        } else if others.is_empty() {
            RoundTrip::NoWay
        } else if others.contains(&self.me) {
            measured(node).map_or(RoundTrip::Unknown, RoundTrip::Measured)
        } else {
            self.estimate_round_trip(node, coordinates)
        }
    }

    /// Returns the reliable network coordinates of `nodes`. The result is empty if this node is among them,
    /// because measurements are used instead.
    pub(super) fn reliable_coordinates(&self, nodes: &BTreeSet<NodeId>) -> Vec<Coordinate> {
        if nodes.contains(&self.me) {
            return Vec::new();
        }
        let coordinates = nodes.iter().filter_map(|node| self.members.coordinate_of(*node));
        coordinates.filter(Coordinate::is_sure).take(NEAR_TARGET_COORDINATES_MAX).collect()
    }

    /// Estimates the round-trip time from `node` to the nearest of `coordinates`.
    fn estimate_round_trip(&self, node: NodeId, coordinates: &[Coordinate]) -> RoundTrip {
        if coordinates.is_empty() {
            return RoundTrip::Unknown;
        }
        let here = self.members.coordinate_of(node).filter(Coordinate::is_sure);
        let Some(here) = here else { return RoundTrip::Unknown };
        let nearest = coordinates.iter().map(|there| here.distance_us(there)).min();
        nearest.map_or(RoundTrip::Unknown, RoundTrip::Estimated)
    }
}
