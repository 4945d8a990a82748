//! What the placer reads of the rest of the node. It changes nothing of it.

use crate::catalogue::Catalogue;
use crate::links::Links;
use crate::message::Load;
use crate::node_info::NodeInfo;
use crate::zones::Zones;
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::rivals::{Holding, Phase};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The rest of the node at this moment.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub me: NodeId,
    pub now: Mono,
    /// What this node publishes of itself.
    pub info: &'a NodeInfo,
    pub is_leaving: bool,
    /// All nodes of this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub catalogue: &'a Catalogue,
    pub links: &'a Links,
    pub zones: &'a Zones,
    pub members: &'a dyn Members,
    pub holders: &'a dyn Holders,
    pub own: &'a dyn Own,
}

/// The members of this zone.
pub(crate) trait Members {
    /// The members that are alive, this node too.
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Whether a member is alive although its link, if there is one, does not work.
    fn is_heard_indirectly(&self, node: NodeId) -> bool;
    /// Whether this node doubts that it sees others as they are.
    fn in_self_doubt(&self) -> bool;
    /// The load of a member, as it was heard last.
    fn load_of(&self, node: NodeId) -> Option<Load>;
    /// Where a node is on the map of round trips.
    fn place_of(&self, node: NodeId) -> Option<Coordinate>;
    /// A node's name for people.
    fn name(&self, node: NodeId) -> String;
}

/// Holders of slots, by claims that count.
pub(crate) trait Holders {
    /// Whether what a node claims counts.
    fn counts(&self, node: NodeId) -> bool;
    /// The claims on a slot that count.
    fn holdings(&self, name: &WorkloadName, slot: u32) -> Vec<Holding>;
    /// The slots of a workload that have a holder and are not drained, with the holder.
    fn held<'a>(&'a self, name: &'a WorkloadName) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a>;
    /// Splits slots of a holder into those that should be elsewhere (`true`) and the others.
    fn yielding(&self, name: &WorkloadName, holder: NodeId, slots: SlotRange) -> Vec<(SlotRange, bool)>;
    /// The nodes that have the component of a workload ready.
    fn standbys(&self, name: &WorkloadName) -> Vec<NodeId>;
    /// Whether a workload is placed by those that see more of the zone than this node.
    fn is_cut_off_from(&self, name: &WorkloadName) -> bool;
}

/// What this node itself holds.
pub(crate) trait Own {
    /// What is free here, and how much is held.
    fn load(&self) -> Load;
    /// How many slots of a workload are held here, those whose claim is not durable yet included.
    fn held_here(&self, name: &WorkloadName) -> u32;
    /// Those of them that drain.
    fn ending_here(&self, name: &WorkloadName) -> u32;
    /// Whether this node takes none of a workload for a while, after failures.
    fn is_backing_off(&self, name: &WorkloadName) -> bool;
    /// All slots that are held here.
    fn slots(&self) -> Box<dyn Iterator<Item = OwnSlot<'_>> + '_>;
    /// Whether the release that a slot would run is refused here.
    fn is_refused(&self, name: &WorkloadName, slot: u32) -> bool;
    /// Whether a workload is amid a rollout.
    fn is_rolling_out(&self, name: &WorkloadName) -> bool;
}

/// A slot that this node holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnSlot<'a> {
    pub key: &'a (WorkloadName, u32),
    pub epoch: u64,
    pub score: i64,
    pub phase: Phase,
    /// Since when it is in this phase.
    pub since: Mono,
    /// Whether its claim is not durable yet.
    pub is_staged: bool,
}
