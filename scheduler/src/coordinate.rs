//! Network coordinates, from which any node can estimate the round-trip time between two other nodes.
//!
//! This is Vivaldi with heights (F. Dabek, R. Cox, F. Kaashoek, R. Morris: "Vivaldi: A Decentralized Network
//! Coordinate System", SIGCOMM 2004). Each measured round trip acts as a spring between the node and its
//! peer, and the node moves until the springs are at rest. The higher its own error estimate and the lower
//! the peer's, the further it moves.
//!
//! ```
//! use orbweave_model::NodeId;
//! use orbweave_scheduler::coordinate::Coordinate;
//!
//! let ids = [NodeId([1; 32]), NodeId([9; 32])];
//! let (mut here, there) = (Coordinate::default(), Coordinate::default());
//! for _ in 0..100 {
//!     here.observe(&there, 20_000, ids);
//! }
//! assert!(here.distance_us(&there).abs_diff(20_000) < 500);
//! ```

use minicbor::{Decode, Encode};
use orbweave_model::NodeId;

/// Maximum distance by which one round-trip sample moves a node's network coordinate, in microseconds. The
/// limit applies regardless of the coordinate that the peer reports.
pub const MOVE_MAX_US: f64 = 25_000.0;

/// The unit of a coordinate: a hundredth of a millisecond, so that each component encodes in at most three
/// bytes.
const COORDINATE_UNIT_US: f64 = 10.0;
/// Maximum absolute value of a coordinate's components.
const COORDINATE_COMPONENT_MAX: i32 = 60_000;
/// Maximum value of a round-trip time sample, in microseconds. Longer round trips are clamped to it.
const ROUND_TRIP_MAX_US: u32 = 10_000_000;
/// Minimum height of a network coordinate. The height models the latency of the node's access link. The
/// minimum is above zero because a height of zero could never grow again.
const COORDINATE_HEIGHT_MIN: u32 = 1;
/// Minimum relative error estimate of a coordinate, in thousandths.
const ERROR_MIN_MILLI: u16 = 50;
/// Maximum relative error estimate of a coordinate, in thousandths. A node whose position is unknown has this
/// value.
const ERROR_MAX_MILLI: u16 = 1_000;
/// Relative error estimate, in thousandths, at or above which a network coordinate is too unreliable for
/// estimating distances.
const UNRELIABLE_ERROR_THRESHOLD_MILLI: u16 = 500;
/// Maximum weight of one sample in a coordinate's error estimate (`ce` in the Vivaldi paper).
const VIVALDI_ERROR_GAIN: f64 = 0.25;
/// Maximum fraction of a sample's prediction error by which a node's coordinate moves (`cc` in the Vivaldi
/// paper).
const VIVALDI_MOVEMENT_GAIN: f64 = 0.25;

/// A Vivaldi network coordinate. Values from peers are untrusted, and are clamped when used. A member that
/// reports a false coordinate can appear nearer than it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Coordinate {
    /// Position of the node's access network, in hundredths of a millisecond.
    #[n(0)]
    pub position: [i32; 3],
    /// Latency of the node's access link, which applies to every peer, in hundredths of a millisecond.
    #[n(1)]
    pub height: u32,
    /// Estimated relative error of distances from this coordinate, in thousandths.
    #[n(2)]
    pub error_milli: u16,
}

impl Default for Coordinate {
    fn default() -> Self {
        Self { position: [0; 3], height: COORDINATE_HEIGHT_MIN, error_milli: ERROR_MAX_MILLI }
    }
}

impl Coordinate {
    /// Returns whether the coordinate is accurate enough for estimating distances.
    pub fn is_sure(&self) -> bool {
        self.error_milli < UNRELIABLE_ERROR_THRESHOLD_MILLI
    }

    /// Returns the estimated round-trip time to `other`, in microseconds.
    pub fn distance_us(&self, other: &Coordinate) -> u32 {
        HeightVector::between_coordinates(
            &FloatCoordinate::from_coordinate(self),
            &FloatCoordinate::from_coordinate(other),
        )
        .length()
        .round() as u32
    }

    /// Updates the coordinate with a round-trip time measured to a peer at `peer`. `ends` holds the IDs of
    /// this node and the peer, which determine the direction to move in if both are at the same position.
    pub fn observe(&mut self, peer: &Coordinate, rtt_us: u32, ends: [NodeId; 2]) {
        let (here, there) = (FloatCoordinate::from_coordinate(self), FloatCoordinate::from_coordinate(peer));
        let displacement = HeightVector::between_coordinates(&here, &there);
        let rtt = f64::from(rtt_us.clamp(1, ROUND_TRIP_MAX_US));
        let weight = here.relative_error / (here.relative_error + there.relative_error);
        let sample_error = ((displacement.length() - rtt).abs() / rtt).min(1.0);
        let error = sample_error * VIVALDI_ERROR_GAIN * weight
            + here.relative_error * (1.0 - VIVALDI_ERROR_GAIN * weight);
        let force =
            (VIVALDI_MOVEMENT_GAIN * weight * (rtt - displacement.length())).clamp(-MOVE_MAX_US, MOVE_MAX_US);
        let (along, up) = displacement.direction(force, ends);
        for ((own, from), along) in self.position.iter_mut().zip(here.position_us).zip(along) {
            *own = (((from + force * along) / COORDINATE_UNIT_US).round() as i32)
                .clamp(-COORDINATE_COMPONENT_MAX, COORDINATE_COMPONENT_MAX);
        }
        let height = ((here.height_us + force * up) / COORDINATE_UNIT_US).round() as u32;
        self.height = height.clamp(COORDINATE_HEIGHT_MIN, COORDINATE_COMPONENT_MAX.unsigned_abs());
        self.error_milli = ((error * 1_000.0).round() as u16).clamp(ERROR_MIN_MILLI, ERROR_MAX_MILLI);
    }
}

/// A coordinate, clamped and converted to floating point. Only operations that give identical results on
/// every machine are used, so that nodes with the same inputs agree.
struct FloatCoordinate {
    position_us: [f64; 3],
    height_us: f64,
    relative_error: f64,
}

impl FloatCoordinate {
    fn from_coordinate(coordinate: &Coordinate) -> Self {
        Self {
            position_us: coordinate.position.map(|part| {
                f64::from(part.clamp(-COORDINATE_COMPONENT_MAX, COORDINATE_COMPONENT_MAX))
                    * COORDINATE_UNIT_US
            }),
            height_us: f64::from(
                coordinate.height.clamp(COORDINATE_HEIGHT_MIN, COORDINATE_COMPONENT_MAX.unsigned_abs()),
            ) * COORDINATE_UNIT_US,
            relative_error: f64::from(coordinate.error_milli.clamp(ERROR_MIN_MILLI, ERROR_MAX_MILLI))
                / 1_000.0,
        }
    }
}

/// The difference between two Vivaldi coordinates with heights. It models a path from one node over its
/// access link, across the network core, and over the other node's access link.
struct HeightVector {
    /// The position of the first coordinate minus the position of the second.
    offset_us: [f64; 3],
    /// Sum of the heights (access link latencies) of the two coordinates.
    height_sum_us: f64,
}

impl HeightVector {
    fn between_coordinates(one: &FloatCoordinate, other: &FloatCoordinate) -> Self {
        let [x, y, z] = one.position_us;
        let [a, b, c] = other.position_us;
        Self { offset_us: [x - a, y - b, z - c], height_sum_us: one.height_us + other.height_us }
    }

    /// Returns the length, which is never zero because heights are positive.
    fn length(&self) -> f64 {
        euclidean_length(self.offset_us) + self.height_sum_us
    }

    /// Returns the unit vector that points away from the second of the two coordinates, as position and
    /// height components.
    fn direction(&self, force: f64, ends: [NodeId; 2]) -> ([f64; 3], f64) {
        if force > 0.0 && self.offset_us == [0.0; 3] {
            return (separation_direction(ends), 0.0);
        }
        let length = self.length();
        (self.offset_us.map(|part| part / length), self.height_sum_us / length)
    }
}

fn euclidean_length([x, y, z]: [f64; 3]) -> f64 {
    (x * x + y * y + z * z).sqrt()
}

/// Returns the direction in which the first of two nodes moves if both have the same coordinate position. The
/// second node moves in the opposite direction.
fn separation_direction([one, other]: [NodeId; 2]) -> [f64; 3] {
    let ([x, y, z, ..], [a, b, c, ..]) = (*one.as_bytes(), *other.as_bytes());
    let difference = [(x, a), (y, b), (z, c)].map(|(one, other)| f64::from(one) - f64::from(other));
    let length = euclidean_length(difference);
    if length > 0.0 { difference.map(|part| part / length) } else { [1.0, 0.0, 0.0] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    const NODES: usize = 30;
    const SAMPLES: usize = 200;

    fn id(node: usize) -> NodeId {
        NodeId(*blake3::hash(&node.to_le_bytes()).as_bytes())
    }

    /// Returns the true round-trip time between two nodes, each given as x, y and height.
    fn round_trip(positions: &[[f64; 3]], one: usize, other: usize) -> u32 {
        let ([x, y, height], [a, b, other_height]) = (positions[one], positions[other]);
        (euclidean_length([x - a, y - b, 0.0]) + height + other_height) as u32
    }

    /// Places nodes in a plane 100 ms wide, and returns their true positions and learned coordinates.
    fn simulate(seed: u64) -> (Vec<[f64; 3]>, Vec<Coordinate>) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut draw = |from: u32, to: u32| f64::from(rng.random_range(from..to));
        let positions: Vec<[f64; 3]> =
            (0..NODES).map(|_| [draw(0, 100_000), draw(0, 100_000), draw(1_000, 10_000)]).collect();
        let mut nodes = vec![Coordinate::default(); NODES];
        for sample in 0..NODES * SAMPLES {
            let here = sample % NODES;
            let there = (here + rng.random_range(1..NODES)) % NODES;
            let peer = nodes[there];
            nodes[here].observe(&peer, round_trip(&positions, here, there), [id(here), id(there)]);
        }
        (positions, nodes)
    }

    #[test]
    fn coordinates_converge_to_pairwise_distances() {
        for seed in 0..8 {
            let (positions, nodes) = simulate(seed);
            let sure = nodes.iter().filter(|node| node.is_sure()).count();
            assert!(sure * 10 >= NODES * 9, "seed {seed}: {nodes:?}");
            let pairs = (0..NODES).flat_map(|one| (0..one).map(move |other| (one, other)));
            let percent_wrong = pairs.map(|(one, other)| {
                let truth = u64::from(round_trip(&positions, one, other));
                u64::from(nodes[one].distance_us(&nodes[other])).abs_diff(truth) * 100 / truth
            });
            let mut percent_wrong: Vec<u64> = percent_wrong.collect();
            percent_wrong.sort_unstable();
            assert!(percent_wrong[percent_wrong.len() / 2] < 15, "seed {seed}: {percent_wrong:?}");
        }
    }

    #[test]
    fn nodes_at_the_same_position_move_in_opposite_directions() {
        let (mut one, mut other) = (Coordinate::default(), Coordinate::default());
        one.observe(&Coordinate::default(), 10_000, [id(1), id(2)]);
        other.observe(&Coordinate::default(), 10_000, [id(2), id(1)]);
        assert_ne!(one.position, [0; 3]);
        assert_eq!(one.position, other.position.map(|part| -part));
    }

    proptest! {
        #[test]
        fn a_lying_peer_moves_a_node_by_at_most_the_limit(
            position in prop::array::uniform3(any::<i32>()),
            height in any::<u32>(),
            error_milli in any::<u16>(),
            rtt_us in any::<u32>(),
        ) {
            let before =
                Coordinate { position: [4_000, -2_000, 500], height: 300, error_milli: 60 };
            let lie = Coordinate { position, height, error_milli };
            let mut after = before;
            after.observe(&lie, rtt_us, [id(1), id(2)]);
            let across = [0, 1, 2].map(|i| f64::from(after.position[i] - before.position[i]));
            let moved = euclidean_length(across) + f64::from(after.height.abs_diff(before.height));
            // Allow for the rounding of each component.
            prop_assert!(moved <= MOVE_MAX_US / COORDINATE_UNIT_US + 2.0, "{moved}");
            prop_assert_eq!(after.distance_us(&lie), lie.distance_us(&after));
        }
    }
}
