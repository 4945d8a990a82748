//! What holds: of rival records about one thing the one that counts, for workloads, claims, cordons and
//! quotas. All others read it. It changes by records alone, and says [what changed](Changes).

mod claims;
mod cordons;
mod quotas;
mod revoked;
mod topics;
pub(crate) mod view;
mod workloads;

pub(crate) use quotas::short;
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

/// What holds.
pub(crate) struct Catalogue {
    /// Against releases that are older than one that was accepted.
    guard: RollbackGuard,
    desired: BTreeMap<WorkloadName, Desired>,
    /// Workloads whose release is not accepted here.
    refused: BTreeSet<WorkloadName>,
    /// Workloads with rules about where their replicas may be together.
    ruled: BTreeSet<WorkloadName>,
    /// Workloads with a contract of their own for partitions.
    contracts: BTreeMap<WorkloadName, Contract>,
    /// Workloads that subscribe to topics.
    subscribing: BTreeSet<WorkloadName>,
    /// The workloads of each application.
    applications: BTreeMap<WorkloadName, BTreeSet<WorkloadName>>,
    /// Claims on at least one slot.
    claims: BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>>,
    /// The same by holder, in order.
    claimed_by: BTreeMap<NodeId, Vec<WorkloadName>>,
    /// What operators said of nodes, and when.
    cordons: BTreeMap<NodeId, (Cordon, Wall)>,
    /// Drained nodes whose copies of data stay in place.
    keeping_data: BTreeSet<NodeId>,
    /// Winning records whose author lost its rights before anybody signed a successor.
    orphans: BTreeMap<WorkloadName, Record>,
    /// Whether workloads may be missing because the node has just started.
    catch_up: CatchUp,
    /// What namespaces may have, and when that was said.
    quotas: BTreeMap<Namespace, (Quota, Wall)>,
    changes: Changes,
}

/// The wait for the first reconciliation after a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// The node has joined and knows nothing of the mesh yet.
    Pending,
    /// The node has restarted. If no peer responds by this time, the records on its disk count as complete.
    Until(Mono),
    Done,
}

/// What others have to look at after records changed something.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Workloads to evaluate.
    pub touched: BTreeSet<WorkloadName>,
    /// Workloads of which another zone may hold slots now.
    pub unassigned: BTreeSet<WorkloadName>,
    /// Workloads with another specification.
    pub specified: BTreeSet<WorkloadName>,
    /// Workloads without any specification.
    pub forgotten: BTreeSet<WorkloadName>,
    /// Nodes that are a place for work, or are none any more.
    pub services: BTreeSet<NodeId>,
    /// Some component may not be wanted any more.
    pub components: bool,
    /// Some workload has another contract.
    pub contracts: bool,
    /// Some workload stops after another time out of sight.
    pub stops: bool,
}

impl Catalogue {
    pub fn new(guard: RollbackGuard) -> Self {
        Self {
            guard,
            desired: BTreeMap::new(),
            refused: BTreeSet::new(),
            ruled: BTreeSet::new(),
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

    /// What changed since this was asked last.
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

    /// The specifications that hold.
    pub fn workloads(&self) -> &BTreeMap<WorkloadName, Desired> {
        &self.desired
    }

    /// Workloads with rules about where their replicas may be together.
    pub fn ruled(&self) -> &BTreeSet<WorkloadName> {
        &self.ruled
    }

    /// Workloads with a contract of their own for partitions.
    pub fn contracts(&self) -> &BTreeMap<WorkloadName, Contract> {
        &self.contracts
    }

    /// The workloads of each application.
    pub fn applications(&self) -> &BTreeMap<WorkloadName, BTreeSet<WorkloadName>> {
        &self.applications
    }

    /// Claims on at least one slot.
    pub fn claims(&self) -> &BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>> {
        &self.claims
    }

    /// The workloads that a node claims, in order.
    pub fn claimed_by(&self, node: NodeId) -> &[WorkloadName] {
        self.claimed_by.get(&node).map_or(&[], Vec::as_slice)
    }

    /// What namespaces may have, and when that was said.
    pub fn quotas(&self) -> &BTreeMap<Namespace, (Quota, Wall)> {
        &self.quotas
    }
}

#[cfg(test)]
mod tests;
