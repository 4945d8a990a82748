//! Plans job batches across the contacts of nodes on scheduled links.
//!
//! The [forecast](forecast) predicts passes. The [schedule](schedule) lists the batches that the zone's job
//! leaders have assigned. A [timeline](timeline) predicts when one node completes its batches, and the
//! [planner](planner) chooses the node with the earliest result. An [`Outlook`] answers operators' queries.

mod forecast;
mod outlook;
mod planner;
mod schedule;
#[cfg(test)]
mod tests;
mod timeline;

pub use crate::job::assignment::{Assignment, BatchRef, Demand, Itinerary, Leg, PartialOutput, Stage};
pub use crate::protocol::contact_profile::{
    BYTES_PER_S_DEFAULT, ContactProfile, ContactSettings, LinkCapacity,
};
pub(crate) use forecast::{Direction, Unfinished};
pub use forecast::{HORIZON, Pass};
pub use outlook::{Outlook, RouteHop};
pub(crate) use planner::{Candidate, Choice, SLIP_TOLERANCE};

use forecast::Forecast;
use orbweave_model::{Hash, NodeId, Wall};
use schedule::Schedule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A request to the driver: fetch the first missing bytes of a blob from one peer. The driver must report the
/// end of every transfer with [`Node::on_transfer_ended`](crate::Node::on_transfer_ended).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// Hash of the blob.
    pub hash: Hash,
    /// Size of the whole blob.
    pub size: u64,
    /// The peer, which may itself have only the beginning of the blob.
    pub from: NodeId,
    /// Maximum number of bytes to fetch. With 0, the driver only reports how much of the blob is stored.
    pub bytes_max: u64,
}

/// The result of a [`Transfer`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransferOutcome {
    /// Number of verified bytes that the transfer added.
    pub received_bytes: u64,
    /// Number of bytes of the blob that are still missing. 0 means that the blob is complete and durable.
    pub missing_bytes: u64,
    /// The reason why the transfer ended early.
    pub error: Option<String>,
}

/// A node's knowledge of the contacts in its zone, and of the work that is planned for them.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    /// The time of the last call to [`Contacts::observe`].
    now: Wall,
    forecast: Forecast,
    schedule: Schedule,
    /// Nodes of an older release, which neither run nor relay jobs across contacts.
    outdated_nodes: BTreeSet<NodeId>,
    /// The itineraries of each node's batches, cached until the next call to [`Contacts::observe`].
    timelines: BTreeMap<NodeId, BTreeMap<BatchRef, Option<Itinerary>>>,
}

impl Contacts {
    /// Sets or removes a node's contact profile.
    pub fn set_profile(&mut self, node: NodeId, profile: Option<Arc<ContactProfile>>, is_outdated: bool) {
        if is_outdated {
            self.outdated_nodes.insert(node);
        } else {
            self.outdated_nodes.remove(&node);
        }
        self.forecast.set_profile(node, profile);
    }

    pub fn profile(&self, node: NodeId) -> Option<&ContactProfile> {
        self.forecast.profile(node)
    }

    /// Returns whether a node runs a release that cannot run or relay jobs across contacts.
    pub fn is_outdated(&self, node: NodeId) -> bool {
        self.outdated_nodes.contains(&node)
    }

    /// Returns the capacity of a contact between two nodes.
    pub fn capacity_between(&self, one: NodeId, other: NodeId) -> LinkCapacity {
        self.forecast.capacity_between(one, other)
    }

    /// Sets the time and the live ground nodes for the following queries, and grants them a new budget of
    /// computation.
    pub fn observe(&mut self, now: Wall, live_ground_nodes: impl Iterator<Item = NodeId>) {
        self.now = now;
        self.forecast.observe(now, live_ground_nodes.filter(|node| !self.outdated_nodes.contains(node)));
        self.timelines.clear();
    }

    /// Returns the live ground nodes that can relay jobs.
    pub fn hosts(&self) -> &[NodeId] {
        self.forecast.hosts()
    }

    /// Records whether the current pass of `node` over `station` is failing. A failing pass is not used.
    pub fn set_pass_failing(&mut self, now: Wall, node: NodeId, station: NodeId, is_failing: bool) {
        self.forecast.set_pass_failing(now, node, station, is_failing);
    }

    /// Returns whether `station` has reported a failing pass of `node` since the time `since`.
    pub fn is_pass_failing(&self, node: NodeId, station: NodeId, since: Wall) -> bool {
        self.forecast.failed_at(node, station).is_some_and(|at| at >= since)
    }

    /// Records how much of its byte budget the current pass of `node` over `station` has used.
    pub fn set_pass_bytes_used(&mut self, node: NodeId, station: NodeId, direction: Direction, bytes: u64) {
        self.forecast.set_bytes_used(node, station, direction, bytes);
    }

    /// Removes expired assignments.
    pub fn expire(&mut self, now: Wall) {
        self.schedule.expire(now);
    }
}
