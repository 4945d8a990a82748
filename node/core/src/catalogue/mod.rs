//! The catalogue: the workloads, claims, cordons and quotas in effect, each chosen from possibly conflicting
//! records. All other subsystems read it. Only records change it, and it reports the effects as [`Changes`].

mod claims;
mod cordons;
mod quotas;
mod revoked;
mod topics;
pub(crate) mod view;
mod workloads;

pub(crate) use quotas::format_shortfall;
pub(crate) use workloads::{Desired, need};

use crate::claim::Claim;
use crate::cordon::Cordon;
use crate::quota::Quota;
use orbweave_model::{Mono, Namespace, NodeId, Wall, WorkloadName};
use orbweave_scheduler::contract::Contract;
use orbweave_state::record::Record;
use orbweave_trust::RollbackGuard;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The workloads, claims, cordons and quotas that are in effect.
pub(crate) struct Catalogue {
    /// Rejects releases that are older than one already accepted.
    guard: RollbackGuard,
    desired: BTreeMap<WorkloadName, Desired>,
    /// Workloads whose release this node does not accept.
    refused: BTreeSet<WorkloadName>,
    /// Workloads with rules that restrict which replicas may be co-located.
    constrained: BTreeSet<WorkloadName>,
    /// Workloads with a non-default partition contract.
    contracts: BTreeMap<WorkloadName, Contract>,
    /// Workloads that subscribe to topics.
    subscribing: BTreeSet<WorkloadName>,
    /// The workloads of each application.
    applications: BTreeMap<WorkloadName, BTreeSet<WorkloadName>>,
    /// Non-empty claims, by workload and holder.
    claims: BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>>,
    /// For each node, the sorted names of the workloads that it claims.
    claimed_by: BTreeMap<NodeId, Vec<WorkloadName>>,
    /// The cordon in effect for each node, with the time of its record.
    cordons: BTreeMap<NodeId, (Cordon, Wall)>,
    /// Drained nodes whose copies of data stay in place.
    keeping_data: BTreeSet<NodeId>,
    /// Winning records whose author lost its permissions before a successor record was signed.
    orphans: BTreeMap<WorkloadName, Record>,
    /// Whether workloads may be missing because the node has just started.
    catch_up: CatchUp,
    /// The quota of each namespace, with the time of its record.
    quotas: BTreeMap<Namespace, (Quota, Wall)>,
    changes: Changes,
}

/// The state of the first reconciliation after startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// The node has just joined, and has not received any records yet.
    Pending,
    /// The node has restarted. If no peer responds by this time, the records on its disk count as complete.
    Until(Mono),
    Done,
}

/// Changes to the catalogue that other subsystems must react to.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Workloads to evaluate.
    pub touched: BTreeSet<WorkloadName>,
    /// Workloads whose zone assignment must be recomputed.
    pub to_reassign: BTreeSet<WorkloadName>,
    /// Workloads whose specification changed.
    pub spec_changed: BTreeSet<WorkloadName>,
    /// Workloads that have no specification left.
    pub removed: BTreeSet<WorkloadName>,
    /// Nodes whose service state (open, cordoned or drained) changed.
    pub service_changed: BTreeSet<NodeId>,
    /// Whether a component may have become unused.
    pub components_changed: bool,
    /// Whether the partition contract of any workload changed.
    pub contracts_changed: bool,
    /// Whether the `stopAfter` time of any workload changed.
    pub stop_after_changed: bool,
}

impl Catalogue {
    pub fn new(guard: RollbackGuard) -> Self {
        Self {
            guard,
            desired: BTreeMap::new(),
            refused: BTreeSet::new(),
            constrained: BTreeSet::new(),
            contracts: BTreeMap::new(),
            subscribing: BTreeSet::new(),
            applications: BTreeMap::new(),
            claims: BTreeMap::new(),
            claimed_by: BTreeMap::new(),
            cordons: BTreeMap::new(),
            keeping_data: BTreeSet::new(),
            orphans: BTreeMap::new(),
            catch_up: CatchUp::Done,
            quotas: BTreeMap::new(),
            changes: Changes::default(),
        }
    }

    /// Returns and clears the changes accumulated since the previous call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    pub fn catch_up(&self) -> CatchUp {
        self.catch_up
    }

    pub fn set_catch_up(&mut self, catch_up: CatchUp) {
        self.catch_up = catch_up;
    }

    pub fn guard(&self) -> &RollbackGuard {
        &self.guard
    }

    /// Returns the specifications in effect.
    pub fn workloads(&self) -> &BTreeMap<WorkloadName, Desired> {
        &self.desired
    }

    /// Returns the workloads with rules that restrict which replicas may be co-located.
    pub fn constrained(&self) -> &BTreeSet<WorkloadName> {
        &self.constrained
    }

    /// Returns the workloads with a non-default partition contract.
    pub fn contracts(&self) -> &BTreeMap<WorkloadName, Contract> {
        &self.contracts
    }

    /// Returns the workloads of each application.
    pub fn applications(&self) -> &BTreeMap<WorkloadName, BTreeSet<WorkloadName>> {
        &self.applications
    }

    /// Returns the non-empty claims, by workload and holder.
    pub fn claims(&self) -> &BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>> {
        &self.claims
    }

    /// Returns the sorted names of the workloads that a node claims.
    pub fn claimed_by(&self, node: NodeId) -> &[WorkloadName] {
        self.claimed_by.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Returns the quota of each namespace, with the time of its record.
    pub fn quotas(&self) -> &BTreeMap<Namespace, (Quota, Wall)> {
        &self.quotas
    }
}

#[cfg(test)]
mod tests;
