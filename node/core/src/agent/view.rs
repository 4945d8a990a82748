//! The agent's read-only view of the rest of the node.

use crate::catalogue::Catalogue;
use crate::claim::Claim;
use crate::claim_fields::AllotmentFields;
use crate::node_info::NodeInfo;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{NodeId, Resources, WorkloadName};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::verdict::Verdict;
use orbweave_trust::Authority;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A read-only view of the node's other subsystems, as needed by the agent.
#[derive(Clone, Copy)]
pub(crate) struct AgentView<'a> {
    pub me: NodeId,
    /// The information that this node publishes about itself.
    pub local_node_info: &'a NodeInfo,
    pub is_leaving: bool,
    /// All nodes in this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub catalogue: &'a Catalogue,
    pub authority: &'a Authority,
    pub members: &'a dyn MemberQueries,
    pub zones: &'a dyn ZoneQueries,
    pub placement: &'a dyn LocalPlacementQueries,
}

/// The agent's queries about the members of this zone, such as whether they are alive and whether their
/// claims are valid.
pub(crate) trait MemberQueries {
    /// Returns the live members, including this node.
    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_>;
    /// Returns whether a member is alive and not suspected.
    fn is_healthy(&self, node: NodeId) -> bool;
    /// Returns whether a member joined so recently that its claims may be outdated.
    fn has_recently_joined(&self, node: NodeId) -> bool;
    /// Returns whether a node's claims on slots are taken into account when scheduling.
    fn has_effective_claims(&self, node: NodeId) -> bool;
    /// Returns whether this node has only just learned of a node, and has not had time to reach it.
    fn is_awaited(&self, node: NodeId) -> bool;
    /// Returns whether `holder` still counts as serving its slots of a workload: it has not lost them, and no
    /// surrogate runs in its place.
    fn is_holder_serving_workload(&self, name: &WorkloadName, holder: NodeId) -> bool;
    /// Returns whether this node has been cut off from the majority of its zone for longer than the workload
    /// allows.
    fn is_cut_off_too_long_for(&self, name: &WorkloadName) -> bool;
    /// Returns a node's display name.
    fn display_name(&self, node: NodeId) -> String;
}

/// Queries about how the slots of a workload are divided among zones.
pub(crate) trait ZoneQueries {
    /// Returns the zone assignment of a slot.
    fn slot_zone_assignment(&self, name: &WorkloadName, slot: u32) -> SlotZoneAssignment;
    /// If another zone runs the slot, returns a message that names that zone.
    fn describe_remote_holder(&self, name: &WorkloadName, slot: u32) -> Option<String>;
    /// Returns the claims of other zones on a workload, each with the zone's leader.
    fn remote_claims(&self, name: &WorkloadName) -> Vec<(NodeId, &Claim)>;
    /// Returns what those zones report beside their claims.
    fn remote_fields(&self, name: &WorkloadName) -> Vec<&AllotmentFields>;
    /// Returns whether this zone has slots of the workload, and all of them are running.
    fn are_all_slots_in_zone_running(&self, name: &WorkloadName) -> bool;
    /// Returns whether another zone has capacity for a replica.
    fn has_remote_capacity(&self, need: &Need<'_>) -> bool;
    /// Returns whether a replica runs in another zone, or on another node of this zone that is not stopping.
    fn has_other_replica(&self, name: &WorkloadName) -> bool;
    /// Returns whether another zone is in reach that could take a slot of this zone.
    fn can_move_to_other_zone(&self, name: &WorkloadName, slot: u32) -> bool;
}

/// Queries about this node as a candidate for a slot.
pub(crate) trait LocalPlacementQueries {
    /// Evaluates whether a slot fits on this node, by labels, resources and placement rules.
    fn evaluate_fit(&self, name: &WorkloadName, slot: u32) -> Verdict;
    /// Returns whether another node of this zone could take a slot of this node.
    fn has_other_candidate(&self, name: &WorkloadName, slot: u32) -> bool;
    /// Returns the resources that jobs use on this node.
    fn resources_used_by_jobs(&self) -> Resources;
    /// Returns whether this node may take over one of the running slots of `holder`. It may if the holder's
    /// load is sufficiently higher than its own.
    fn may_take_load_from(&self, holder: NodeId) -> bool;
}
