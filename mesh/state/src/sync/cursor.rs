//! Reconciliation cursors, which track how many of each peer's records this node has already received.

use crate::store::Mark;
use orbweave_model::{NodeId, limit};
use std::collections::BTreeMap;

/// Maximum number of peers for which a cursor is kept.
pub const CURSORS_MAX: usize = limit::MEMBERS_MAX;

/// The reconciliation cursor for each peer. A cursor marks how far this store has merged that peer's records,
/// in the order in which the peer stored them.
///
/// Cursors are not persisted. After a crash the store may lack records that it had merged, and without
/// cursors the next session compares ranges, which finds exactly the missing records.
#[derive(Debug, Default, Clone)]
pub struct Cursors(BTreeMap<NodeId, Mark>);

impl Cursors {
    /// Returns the cursor for `peer`.
    pub fn get(&self, peer: &NodeId) -> Option<Mark> {
        self.0.get(peer).copied()
    }

    /// Advances the cursor for `peer` after a successful session. If the table is full, evicts another peer's
    /// cursor.
    pub fn advance(&mut self, peer: NodeId, mark: Mark) {
        if self.0.len() >= CURSORS_MAX && !self.0.contains_key(&peer) {
            self.0.pop_first();
        }
        let known = self.0.entry(peer).or_insert(mark);
        // Concurrent sessions may finish in either order.
        if known.store != mark.store || known.upto < mark.upto {
            *known = mark;
        }
    }
}
