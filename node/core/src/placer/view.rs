//! The placer's read-only view of the rest of the node.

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

/// A read-only snapshot of the node state that the placer needs.
#[derive(Clone, Copy)]
pub(crate) struct PlacerView<'a> {
    pub me: NodeId,
    pub now: Mono,
    /// The contents of this node's own node record.
    pub own_info: &'a NodeInfo,
    pub is_leaving: bool,
    /// All nodes of this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub catalogue: &'a Catalogue,
    pub links: &'a Links,
    pub zones: &'a Zones,
    pub members: &'a dyn MemberLookup,
    pub holder_lookup: &'a dyn SlotHolderLookup,
    pub local_slots: &'a dyn LocalSlotLookup,
}

/// Queries about the members of this zone.
pub(crate) trait MemberLookup {
    /// Returns the live members, including this node.
    fn live_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Returns whether a member is known to be alive even though this node has no working link to it.
    fn is_seen_indirectly(&self, node: NodeId) -> bool;
    /// Returns whether this node suspects that it is isolated: it has lost contact with most of its zone, so
    /// its view of which members are alive is unreliable.
    fn is_isolation_suspected(&self) -> bool;
    /// Returns the load that a member last reported.
    fn load_of(&self, node: NodeId) -> Option<Load>;
    /// Returns a node's network coordinate, which is used to estimate round-trip times.
    fn coordinate_of(&self, node: NodeId) -> Option<Coordinate>;
    /// Returns a node's display name.
    fn node_name(&self, node: NodeId) -> String;
}

/// Queries about the holders of slots, based on the claims that are in effect.
pub(crate) trait SlotHolderLookup {
    /// Returns whether the claims of `node` are in effect.
    fn claims_are_effective(&self, node: NodeId) -> bool;
    /// Returns the claims on a slot that are in effect.
    fn effective_claims(&self, name: &WorkloadName, slot: u32) -> Vec<Holding>;
    /// Returns the slot ranges of a workload that are held and not draining, each with its holder.
    fn held_ranges<'a>(
        &'a self,
        name: &'a WorkloadName,
    ) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a>;
    /// Splits a holder's slots into ranges that should move to another node (`true`) and ranges that stay
    /// (`false`).
    fn split_into_moving_and_staying_slots(
        &self,
        name: &WorkloadName,
        holder: NodeId,
        slots: SlotRange,
    ) -> Vec<(SlotRange, bool)>;
    /// Returns the nodes that have compiled a workload's component in advance.
    fn standby_nodes(&self, name: &WorkloadName) -> Vec<NodeId>;
    /// Returns whether this node must leave the placement of a workload to nodes that can reach more of the
    /// zone.
    fn must_defer_placement_to_majority(&self, name: &WorkloadName) -> bool;
}

/// Queries about the slots that this node holds.
pub(crate) trait LocalSlotLookup {
    /// Returns this node's free resources and number of slots.
    fn current_load(&self) -> Load;
    /// Returns the number of a workload's slots on this node, including those whose claim is not durable yet.
    fn held_slot_count(&self, name: &WorkloadName) -> u32;
    /// Returns the number of a workload's slots that are draining on this node.
    fn draining_slot_count(&self, name: &WorkloadName) -> u32;
    /// Returns whether this node temporarily refuses a workload's slots after failures.
    fn is_refusing_workload_after_failures(&self, name: &WorkloadName) -> bool;
    /// Returns all slots that this node holds.
    fn slots(&self) -> Box<dyn Iterator<Item = LocalSlot<'_>> + '_>;
    /// Returns whether this node rejects the release that a slot would run.
    fn is_release_refused(&self, name: &WorkloadName, slot: u32) -> bool;
    /// Returns whether a rollout of the workload is in progress.
    fn is_rolling_out(&self, name: &WorkloadName) -> bool;
}

/// A slot that this node holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalSlot<'a> {
    pub slot_key: &'a (WorkloadName, u32),
    pub epoch: u64,
    pub placement_score: i64,
    pub phase: Phase,
    /// Time at which the slot entered its current phase.
    pub phase_started_at: Mono,
    /// Whether the claim on the slot is not durable yet.
    pub is_claim_unpersisted: bool,
}
