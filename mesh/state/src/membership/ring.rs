//! The hash ring that assigns watchers: each node is watched by the next three nodes.

use orbweave_model::{Hash, NodeId};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// Number of nodes that monitor each node's heartbeats.
pub const WATCHERS: usize = 3;

/// The live nodes, ordered by the BLAKE3 hash of their IDs, so that ring neighbours are independent of any
/// order chosen by an operator or an attacker.
#[derive(Debug, Default)]
pub(super) struct WatcherRing(BTreeMap<[u8; 32], NodeId>);

fn ring_position(node: NodeId) -> [u8; 32] {
    Hash::of(node.as_bytes()).0
}

impl WatcherRing {
    pub(super) fn insert(&mut self, node: NodeId) {
        self.0.insert(ring_position(node), node);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&ring_position(node));
    }

    /// Returns the watchers of `node`: the three nodes that follow it on the ring, whether or not `node`
    /// itself is on the ring.
    pub(super) fn watchers_of(&self, node: NodeId) -> Vec<NodeId> {
        let at = ring_position(node);
        let following = self.0.range((Excluded(at), Unbounded)).map(|(_, node)| *node);
        following.chain(self.0.range(..at).map(|(_, node)| *node)).take(WATCHERS).collect()
    }

    /// Returns the three nodes that precede `node`, which `node` watches.
    pub(super) fn nodes_watched_by(&self, node: NodeId) -> Vec<NodeId> {
        let at = ring_position(node);
        let before = self.0.range(..at).rev().map(|(_, node)| *node);
        before
            .chain(self.0.range((Excluded(at), Unbounded)).rev().map(|(_, node)| *node))
            .take(WATCHERS)
            .collect()
    }
}
