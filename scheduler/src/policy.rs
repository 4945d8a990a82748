//! A workload's placement policy: the constraints and preferences beyond required labels and resources.

use minicbor::{Decode, Encode};
use orbweave_model::{NodeId, Selector, WorkloadName};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of preferences per workload.
pub const PREFERENCES_MAX: usize = 16;
/// Maximum weight of a preference.
pub const WEIGHT_MAX: u32 = 100;
/// Maximum number of labels over which a workload's replicas are spread.
pub const SPREADS_MAX: usize = 4;
/// Maximum number of workloads in a policy's `apart_from`.
pub const APART_MAX: usize = 16;
/// Maximum number of targets in a policy's `near`.
pub const NEAR_MAX: usize = 4;
/// The pseudo label key that spreads replicas over individual nodes.
pub const OVER_NODES: &str = "node";

/// The placement preferences and constraints of one workload. The default has none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase", default)]
pub struct Policy {
    /// Label conditions that a node should preferably meet.
    #[n(0)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefers: Vec<Preference>,
    /// The labels over which replicas are spread, most important first.
    #[n(1)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
    /// Workloads that must not share a node with this workload.
    #[n(2)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart_from: Vec<WorkloadName>,
    /// Targets that the replicas should be near.
    #[n(3)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<Near>,
    /// Whether one replica runs on every eligible node, however many there are. See [`Policy::on_each_node`].
    #[n(4)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each_node: Option<bool>,
}

/// A weighted label selector that a node should preferably match.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Preference {
    /// The preferred labels.
    #[n(0)]
    pub wants: Selector,
    /// The weight of the preference, from 1 to [`WEIGHT_MAX`]. At the maximum weight, a match offsets the
    /// score penalty for one existing replica on the node.
    #[n(1)]
    pub weight: u32,
}

/// A rule that spreads replicas over the values of a label, or over nodes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Spread {
    /// The key of the label over whose values replicas are spread, or [`OVER_NODES`].
    #[n(0)]
    pub over: String,
    /// Maximum number of replicas per label value.
    #[n(1)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_most: Option<u32>,
    /// Maximum difference in replica count between a label value and the value with the fewest replicas.
    #[n(2)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_skew: Option<u32>,
}

/// A target that replicas should be near, by round-trip time.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Near {
    /// The node, label selector or workload that replicas should be near.
    #[n(0)]
    pub to: Target,
    /// Maximum round-trip time in milliseconds. If unset, nearer nodes are only preferred.
    #[n(1)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within_ms: Option<u32>,
}

/// The target of a proximity rule.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Target {
    /// A specific node.
    #[n(0)]
    Node(#[n(0)] NodeId),
    /// The nearest node whose labels match the selector.
    #[n(1)]
    Labels(#[n(0)] Selector),
    /// The nearest node that runs this workload.
    #[n(2)]
    Workload(#[n(0)] WorkloadName),
}

impl Policy {
    /// Returns a policy that places one replica on every eligible node. It includes a spread rule, so that
    /// nodes that ignore `each_node` also place at most one replica per node.
    pub fn on_each_node() -> Self {
        let spread = vec![Spread { over: OVER_NODES.to_owned(), at_most: Some(1), max_skew: None }];
        Self { spread, each_node: Some(true), ..Self::default() }
    }

    /// Returns whether the policy places one replica on every node.
    pub fn is_on_each_node(&self) -> bool {
        self.each_node == Some(true)
    }

    /// Returns whether the policy has no rules.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Validates the policy against its limits. Returns a description of the first setting that is out of
    /// range, together with the setting's maximum. Returns `None` if the policy is valid.
    pub fn beyond(&self) -> Option<(&'static str, u64)> {
        let has_invalid_weight = self.prefers.iter().any(|p| !(1..=WEIGHT_MAX).contains(&p.weight));
        let is_one_per_node = |spread: &Spread| spread.over == OVER_NODES && spread.at_most == Some(1);
        let allows_several_per_node = self.is_on_each_node() && !self.spread.iter().any(is_one_per_node);
        let has_zero_limit = self.spread.iter().any(|s| s.at_most == Some(0) || s.max_skew == Some(0));
        let limits = [
            (self.prefers.len() > PREFERENCES_MAX, "preferences", PREFERENCES_MAX as u64),
            (has_invalid_weight, "or less than 1 as a preference's weight", u64::from(WEIGHT_MAX)),
            (self.spread.len() > SPREADS_MAX, "labels to spread over", SPREADS_MAX as u64),
            (has_zero_limit, "or less than 1 as a spread rule's replica limit or skew", u64::from(u32::MAX)),
            (allows_several_per_node, "replica on each node", 1),
            (self.apart_from.len() > APART_MAX, "workloads to keep apart from", APART_MAX as u64),
            (self.near.len() > NEAR_MAX, "`near` targets", NEAR_MAX as u64),
        ];
        limits
            .into_iter()
            .find(|(is_exceeded, ..)| *is_exceeded)
            .map(|(_, description, max)| (description, max))
    }

    /// Returns whether evaluating a candidate requires the replica counts of other nodes.
    pub fn looks_around(&self) -> bool {
        self.spread.iter().any(|s| s.at_most.is_some() || s.max_skew.is_some())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "node {}", node.short()),
            Target::Labels(labels) => write!(f, "nodes with {labels}"),
            Target::Workload(name) => write!(f, "workload {name}"),
        }
    }
}
