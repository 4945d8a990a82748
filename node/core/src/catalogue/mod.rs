//! The catalogue: the workloads, claims, cordons and quotas in effect, each chosen from possibly conflicting
//! records. All other subsystems read it. Only records change it, and it reports the effects as
//! [`CatalogueChanges`].

mod claims;
mod cordons;
mod desired;
mod heads;
mod moves;
mod permissions;
mod pins;
mod quotas;
mod revisions;
mod revoked;
mod scaling;
mod secrets;
mod sites;
mod topics;
mod versions;
pub(crate) mod view;
mod workloads;

pub(crate) use desired::{DesiredWorkload, placement_requirements};
pub(crate) use heads::Submitter;
pub(crate) use pins::Pin;
pub(crate) use quotas::format_quota_shortfall;
pub(crate) use revisions::DesiredRevision;
pub(crate) use scaling::ExtraReplicaLimit;
pub(crate) use secrets::SecretHead;
pub(crate) use sites::{requirements_in_zone, site_records, site_status, unsigned_record};
pub(crate) use versions::SpecVersion;

use crate::claim::Claim;
use crate::claim_fields::ClaimFields;
use crate::cordon::Cordon;
use crate::quota::Quota;
use orbweave_model::isolation::Isolation;
use orbweave_model::{Hash, Mono, Namespace, NodeId, Wall, WorkloadName};
use orbweave_scheduler::contract::Contract;
use orbweave_scheduler::quota::DataBounds;
use orbweave_state::record::Record;
use orbweave_trust::RollbackGuard;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The workloads, claims, cordons and quotas that are in effect.
pub(crate) struct Catalogue {
    /// Rejects releases that are older than one already accepted.
    rollback_guard: RollbackGuard,
    desired_workloads: BTreeMap<WorkloadName, DesiredWorkload>,
    /// The versions of each workload from which no other descends, the one in effect first.
    heads: BTreeMap<WorkloadName, Vec<SpecVersion>>,
    /// Likewise the changes to each secret, highest version first.
    secret_heads: BTreeMap<String, Vec<SecretHead>>,
    /// Workloads whose release this node does not accept.
    workloads_with_refused_release: BTreeSet<WorkloadName>,
    /// Workloads with rules that restrict which replicas may be co-located.
    workloads_with_colocation_rules: BTreeSet<WorkloadName>,
    /// Workloads with a non-default partition contract.
    partition_contracts: BTreeMap<WorkloadName, Contract>,
    /// Workloads that subscribe to topics.
    subscribing_workloads: BTreeSet<WorkloadName>,
    /// The workloads of each application.
    workloads_by_application: BTreeMap<WorkloadName, BTreeSet<WorkloadName>>,
    /// Non-empty claims, by workload and holder.
    claims: BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>>,
    /// The further fields of the few claims that have any.
    claim_fields: BTreeMap<WorkloadName, BTreeMap<NodeId, ClaimFields>>,
    /// For each node, the sorted names of the workloads that it claims.
    claimed_workloads_by_node: BTreeMap<NodeId, Vec<WorkloadName>>,
    /// The cordon in effect for each node, with the time of its record.
    cordons: BTreeMap<NodeId, (Cordon, Wall)>,
    /// Drained nodes whose copies of data stay in place.
    drained_nodes_keeping_data: BTreeSet<NodeId>,
    /// Orphaned specification records, by workload. A record is orphaned if it was in effect when its
    /// author's key lost its permissions, and no other key has signed a replacement. Such a workload is
    /// treated as stopped.
    records_of_revoked_authors: BTreeMap<WorkloadName, Record>,
    /// The state of the first reconciliation after startup. Until it is done, the catalogue may lack some
    /// workloads.
    initial_sync: InitialSync,
    /// The quota of each namespace, with the time of its record.
    quotas: BTreeMap<Namespace, (Quota, Wall)>,
    /// The limits on data and jobs of the namespaces that have any.
    data_bounds: BTreeMap<String, DataBounds>,
    isolation: Arc<Isolation>,
    site_index: sites::SiteIndex,
    /// The hash and the size of the components with which zones deviate, by workload and zone.
    deviating_components: BTreeMap<(WorkloadName, String), (Hash, u64)>,
    changes: CatalogueChanges,
}

/// The state of the first reconciliation after startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InitialSync {
    /// The node has just joined, and has not received any records yet.
    Pending,
    /// The node has restarted. If no peer responds by this time, the records on its disk count as complete.
    PendingUntil(Mono),
    Done,
}

/// Changes to the catalogue that other subsystems must react to.
#[derive(Debug, Default)]
pub(crate) struct CatalogueChanges {
    /// Workloads whose scheduling must be re-evaluated.
    pub workloads_to_evaluate: BTreeSet<WorkloadName>,
    /// Workloads whose zone assignment must be recomputed.
    pub workloads_needing_zone_assignment: BTreeSet<WorkloadName>,
    /// Workloads whose specification changed.
    pub changed_workloads: BTreeSet<WorkloadName>,
    /// Workloads that were removed because no valid specification record remains for them.
    pub removed_workloads: BTreeSet<WorkloadName>,
    /// Nodes whose service state (open, cordoned or drained) changed.
    pub nodes_with_changed_cordon: BTreeSet<NodeId>,
    /// Whether a component may have become unused.
    pub may_have_unused_components: bool,
    /// Whether the partition contract of any workload changed.
    pub partition_contracts_changed: bool,
    /// Whether the `stopAfter` time of any workload changed.
    pub stop_after_setting_changed: bool,
    /// Whether there is a new concurrent version that the record store lacks.
    pub has_new_displaced_record: bool,
}

impl Catalogue {
    pub fn new(guard: RollbackGuard) -> Self {
        Self {
            rollback_guard: guard,
            desired_workloads: BTreeMap::new(),
            heads: BTreeMap::new(),
            secret_heads: BTreeMap::new(),
            workloads_with_refused_release: BTreeSet::new(),
            workloads_with_colocation_rules: BTreeSet::new(),
            partition_contracts: BTreeMap::new(),
            subscribing_workloads: BTreeSet::new(),
            workloads_by_application: BTreeMap::new(),
            claims: BTreeMap::new(),
            claim_fields: BTreeMap::new(),
            claimed_workloads_by_node: BTreeMap::new(),
            cordons: BTreeMap::new(),
            drained_nodes_keeping_data: BTreeSet::new(),
            records_of_revoked_authors: BTreeMap::new(),
            initial_sync: InitialSync::Done,
            quotas: BTreeMap::new(),
            data_bounds: BTreeMap::new(),
            isolation: Arc::default(),
            site_index: sites::SiteIndex::default(),
            deviating_components: BTreeMap::new(),
            changes: CatalogueChanges::default(),
        }
    }

    /// Returns and clears the changes accumulated since the previous call.
    pub fn take_changes(&mut self) -> CatalogueChanges {
        std::mem::take(&mut self.changes)
    }

    pub fn initial_sync(&self) -> InitialSync {
        self.initial_sync
    }

    pub fn set_initial_sync(&mut self, catch_up: InitialSync) {
        self.initial_sync = catch_up;
    }

    pub fn rollback_guard(&self) -> &RollbackGuard {
        &self.rollback_guard
    }

    /// Returns the specifications in effect.
    pub fn workloads(&self) -> &BTreeMap<WorkloadName, DesiredWorkload> {
        &self.desired_workloads
    }

    /// Returns the workloads with rules that restrict which replicas may be co-located.
    pub fn workloads_with_colocation_rules(&self) -> &BTreeSet<WorkloadName> {
        &self.workloads_with_colocation_rules
    }

    /// Returns the workloads with a non-default partition contract.
    pub fn partition_contracts(&self) -> &BTreeMap<WorkloadName, Contract> {
        &self.partition_contracts
    }

    /// Returns the workloads of each application.
    pub fn workloads_by_application(&self) -> &BTreeMap<WorkloadName, BTreeSet<WorkloadName>> {
        &self.workloads_by_application
    }

    /// Returns the non-empty claims, by workload and holder.
    pub fn claims(&self) -> &BTreeMap<WorkloadName, BTreeMap<NodeId, Arc<Claim>>> {
        &self.claims
    }

    /// Returns the sorted names of the workloads that a node claims.
    pub fn workloads_claimed_by(&self, node: NodeId) -> &[WorkloadName] {
        self.claimed_workloads_by_node.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Returns the quota of each namespace, with the time of its record.
    pub fn quotas(&self) -> &BTreeMap<Namespace, (Quota, Wall)> {
        &self.quotas
    }
}

#[cfg(test)]
mod tests;
