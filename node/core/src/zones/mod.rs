//! The zones of the mesh, as this node sees them: which leader its zone [follows](following), and to which
//! zone each slot is [assigned](assignments).
//!
//! All members of a zone know one another. Between zones a few [gateways](gateway) talk. One gateway of each
//! zone [leads](leading): its summary and its allotments hold for the zone. All members of a zone follow the
//! same leader, and go by its view of other zones: so they decide alike. A mesh of one zone has none of this.

mod assignments;
mod following;
pub mod gateway;
mod leading;
mod rooms;
mod slots;
pub(crate) mod view;
pub mod zone;

pub(crate) use assignments::Assignment;
pub(crate) use rooms::free_places;
pub(crate) use slots::{Claimed, Stage};

use crate::allotment::Allotment;
use crate::summary::{Office, Summary};
use gateway::Gate;
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_state::membership::Timing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use zone::ZoneState;

/// What this node knows of zones.
#[derive(Default)]
pub(crate) struct Zones {
    /// The gateways of all zones.
    gateways: BTreeMap<NodeId, Gateway>,
    /// Which slots each leader says that its zone holds.
    allotments: BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Allotment>>>,
    /// How many slots of all workloads these are.
    loads: BTreeMap<NodeId, u32>,
    /// To which zone the slots of each workload are assigned.
    assignments: BTreeMap<WorkloadName, Vec<(SlotRange, Assignment)>>,
    /// Workloads whose assignments are to be computed anew.
    unassigned: BTreeSet<WorkloadName>,
    /// Who should be this zone's gateways, the leader first.
    ranks: Vec<NodeId>,
    /// This node as a gateway.
    gate: Option<Gate>,
    timing: Timing,
    /// The last leaders of zones that are lost, and since when these are.
    lost: BTreeMap<NodeId, Mono>,
    /// Whether something changed by which leaders are chosen.
    is_review_due: bool,
    /// The same, where the review may wait until something is decided.
    is_review_pending: bool,
    many: bool,
    /// Since when there is any other zone.
    many_since: Mono,
    /// The leader that this zone follows.
    followed: Option<NodeId>,
    /// The last gateway of this zone that began to lead, and when by its own clock: its successor takes over
    /// its slots.
    predecessor: Option<(u64, NodeId)>,
    /// Leaders whose allotments count.
    counted: BTreeSet<NodeId>,
    /// Leaders of other zones that the followed leader named last as gone.
    gone: BTreeSet<NodeId>,
    states: BTreeMap<String, ZoneState>,
    changes: Changes,
}

/// A gateway, by its last summary.
#[derive(Debug)]
struct Gateway {
    summary: Arc<Summary>,
    /// Since when this node knows it.
    since: Mono,
    /// Since when it leads, as far as this node heard.
    leads_since: Option<Mono>,
}

impl Gateway {
    fn leads(&self) -> bool {
        self.summary.office == Office::Leader
    }

    fn is_in_office(&self) -> bool {
        self.summary.office != Office::None
    }
}

/// What others have to look at after zones changed something.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Workloads to evaluate.
    pub touched: BTreeSet<WorkloadName>,
    /// Whether all of them are to be evaluated.
    pub all_touched: bool,
    /// Whether another set of peers may have to be dialled.
    pub dials: bool,
}

impl Zones {
    pub fn new(timing: Timing) -> Self {
        Self { timing, ..Self::default() }
    }

    /// What changed since this was asked last.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// Something changed by which leaders are chosen.
    pub fn request_review(&mut self) {
        self.is_review_due = true;
    }

    /// Whether there is any other zone.
    pub fn is_many(&self) -> bool {
        self.many
    }

    /// How many zones this node knows, its own one too.
    fn count(&self) -> usize {
        self.states.len()
    }

    /// The leader that this zone follows.
    pub fn followed_leader(&self) -> Option<NodeId> {
        self.followed
    }

    /// The leaders of other zones that it named last as gone.
    pub fn gone_leaders(&self) -> &BTreeSet<NodeId> {
        &self.gone
    }

    /// Whether what a leader allots counts.
    pub fn counts(&self, leader: NodeId) -> bool {
        self.counted.contains(&leader)
    }

    /// Who should be this zone's gateways, the leader first.
    pub fn ranks(&self) -> &[NodeId] {
        &self.ranks
    }

    /// Whether this node is a gateway.
    pub fn is_gateway(&self) -> bool {
        self.gate.is_some()
    }

    /// Whether it falls to this node to talk with other zones: it is a gateway, or its zone knows of no other
    /// yet.
    pub fn speaks_remotely(&self, own: &str) -> bool {
        self.gate.is_some() || !self.gateways.values().any(|gateway| gateway.summary.zone != own)
    }

    /// The zone that a gateway says it is of.
    pub fn zone_of(&self, gateway: NodeId) -> Option<&str> {
        self.gateways.get(&gateway).map(|gateway| gateway.summary.zone.as_str())
    }

    pub fn summary_of(&self, gateway: NodeId) -> Option<&Summary> {
        self.gateways.get(&gateway).map(|gateway| &*gateway.summary)
    }

    /// The last summary of each gateway.
    pub fn summaries(&self) -> impl Iterator<Item = (NodeId, &Arc<Summary>)> {
        self.gateways.iter().map(|(node, gateway)| (*node, &gateway.summary))
    }
}

#[cfg(test)]
mod tests;
