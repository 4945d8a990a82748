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
pub use crate::protocol::reports::{Transfer, TransferOutcome};
pub(crate) use forecast::{Direction, Unfinished};
pub use forecast::{HORIZON, Pass};
pub use outlook::{Outlook, RouteHop};
pub(crate) use planner::{Candidate, Choice, SLIP_TOLERANCE};

use forecast::Forecast;
use orbweave_model::{NodeId, Wall};
use schedule::Schedule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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
