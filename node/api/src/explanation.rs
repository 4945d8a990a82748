//! Admin API types that explain placement and change: the placement of a slot, the effect of a manifest, and
//! the progress of a rollout.

#![expect(deprecated, reason = "`Why::last_failure` is a released field")]

use crate::instance::InstanceView;
use orbweave_model::{NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An explanation of why a slot is placed on its node, or is not placed, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Why {
    /// The workload that the slot belongs to.
    pub workload: WorkloadName,
    /// The workload's desired generation.
    pub generation: u64,
    /// The slot number.
    pub slot: u32,
    /// The explanation as text.
    pub answer: String,
    /// The claims on the slot, with their epochs.
    pub claims: Vec<InstanceView>,
    /// The node whose claim on the slot wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<NodeRef>,
    /// The nodes that are responsible for choosing a node for the slot when it is vacant, in priority order.
    pub placers: Vec<NodeRef>,
    /// The node to which the responding node has offered the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offered_to: Option<NodeRef>,
    /// Milliseconds until the responding node tries to place the slot, if it stays vacant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acts_in_ms: Option<u64>,
    /// The reasons why nodes cannot take the slot, most frequent first.
    pub reasons: Vec<ReasonView>,
    /// The evaluation of every known node as a candidate for the slot. Eligible nodes come first, in order of
    /// descending score.
    pub places: Vec<PlaceView>,
    /// A description of each scoring rule for candidate nodes, keyed by the rule's name.
    pub terms: BTreeMap<String, String>,
    /// The slot's most recent failure on any node, if it is not running. `orbweave why` fills this in by
    /// querying all nodes; a single node's response omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<crate::event::NodeEvent>")]
    pub last_failure: Option<crate::event::Event>,
}

/// A node's id and name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeRef {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
}

/// A reason why nodes cannot take a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReasonView {
    /// The reason as text. For a resource shortage, it shows the smallest shortfall.
    pub text: String,
    /// Number of nodes to which the reason applies.
    pub nodes: u32,
}

/// The evaluation of a node as a candidate for a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlaceView {
    /// The candidate node.
    pub node: NodeRef,
    /// Whether the node can take the slot.
    pub fits: bool,
    /// The reason why the node can or cannot take the slot.
    pub text: String,
    /// Number of the workload's other slots that the node holds.
    pub held: u32,
    /// The node's score, if it is eligible; higher is better.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<i64>,
    /// The contribution of each scoring rule to the node's score, if the node is eligible.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, i64>,
}

/// The changes that a new generation of a workload would cause, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The workload that the plan applies to.
    pub workload: WorkloadName,
    /// Whether anything would change.
    pub changes: bool,
    /// Whether all desired replicas could be placed.
    pub fits: bool,
    /// The reason why the specification would be rejected: a problem with its release or its route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The planned outcome for each slot.
    pub slots: Vec<PlannedView>,
    /// Number of slots that are omitted from `slots` because no placement was computed for them.
    pub unsought: u32,
}

/// The planned outcome for one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlannedView {
    /// The slot number.
    pub slot: u32,
    /// The planned action.
    pub fate: Fate,
    /// The node that currently holds the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<NodeRef>,
    /// The node that would hold the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeRef>,
    /// The reason for the action, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The planned action for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Fate {
    /// The replica is unchanged.
    Stays,
    /// A new replica starts.
    Starts,
    /// The replica restarts on the same node. The old instance keeps serving until the new one is running.
    BeginsAnew,
    /// The replica moves to another node, because its current node is ineligible.
    Moves,
    /// The replica stops.
    Ends,
    /// No node can take the slot.
    Nowhere,
}

/// The state of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// Replicas are being updated to the new revision, a few at a time.
    Progressing,
    /// The rollout is paused: no further replicas are updated.
    Paused,
    /// Every replica has run the new revision for at least the `settle` time.
    Complete,
    /// The new revision failed, and replicas run the previous revision.
    RolledBack,
}

/// A rollout: the gradual replacement of one revision by the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutView {
    /// The state of the rollout.
    pub state: RolloutState,
    /// The generation being rolled out.
    pub generation: u64,
    /// The previous generation, which a rollback returns to.
    pub previous: u64,
    /// Number of replicas that run the new revision.
    pub updated: u32,
    /// Number of updated replicas that have run the new revision for at least the settle time.
    pub settled: u32,
    /// Maximum number of replicas that may be unavailable at the same time. A replica counts as unavailable
    /// until it has run for the settle time.
    pub max_unavailable: u32,
    /// Time in milliseconds for which a replica must run the new revision before it counts as stable.
    pub settle_ms: u64,
}

/// The latest rollout of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WorkloadRollout {
    /// The workload that is being rolled out.
    pub workload: WorkloadName,
    /// The rollout's progress.
    #[serde(flatten)]
    pub rollout: RolloutView,
}

impl WorkloadRollout {
    /// Pairs a workload with its rollout.
    pub fn new(workload: WorkloadName, rollout: RolloutView) -> Self {
        Self { workload, rollout }
    }
}
