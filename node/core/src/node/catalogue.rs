//! Connects the catalogue to the rest of the node, and propagates its changes.

use crate::catalogue::view::{CatalogueView, NodeNames};
use crate::catalogue::{Catalogue, CatalogueChanges};
use crate::context::Context;
use crate::cordon::{Cordon, Service};
use crate::node::Node;
use crate::node::links::node_display_name;
use crate::quota::NamespaceReport;
use crate::workload::resources_per_replica;
use orbweave_model::{Namespace, NodeId, Wall, WorkloadName};
use orbweave_scheduler::quota::DataBounds;
use orbweave_trust::Certificate;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Node {
    /// Calls `act` on the catalogue, then propagates the resulting changes to the other subsystems.
    pub(crate) fn with_catalogue<T>(
        &mut self,
        act: impl FnOnce(&mut Catalogue, &mut Context, &CatalogueView<'_>) -> T,
    ) -> T {
        let view = CatalogueView {
            record_store: self.records.store(),
            authority: &self.authority,
            is_multi_zone: self.zones.is_multi_zone(),
            node_names: &self.certificates,
        };
        let result = act(&mut self.catalogue, &mut self.ctx, &view);
        let changes = self.catalogue.take_changes();
        self.apply_catalogue_changes(changes);
        result
    }

    fn apply_catalogue_changes(&mut self, changes: CatalogueChanges) {
        let CatalogueChanges {
            workloads_to_evaluate: touched,
            workloads_needing_zone_assignment: unassigned,
            changed_workloads: specified,
            removed_workloads: forgotten,
            nodes_with_changed_cordon: services,
            may_have_unused_components: components,
            partition_contracts_changed: contracts,
            stop_after_setting_changed: stops,
            has_new_displaced_record,
        } = changes;
        if has_new_displaced_record {
            let linked: Vec<NodeId> =
                self.links.linked_local_peers().chain(self.links.linked_remote_peers()).collect();
            self.push_displaced_versions_to(linked);
        }
        if !specified.is_empty() || !services.is_empty() {
            self.spares.invalidate_plan();
        }
        self.reconcile_queue.enqueue_many(touched);
        self.zones.mark_assignments_stale(unassigned);
        for name in forgotten {
            self.update_pin(&name);
            self.leases.remove_workload(&name);
            self.reconcile_queue.remove_workload(&name);
        }
        if components {
            self.replica_agent.note_unused_components();
        }
        for name in specified {
            self.align_data_with_spec(&name);
            self.update_voters(&name);
            self.update_pin(&name);
        }
        for node in services {
            self.enqueue_workloads_claimed_by(node);
            // Slots that could not be placed may fit now.
            self.reconcile_queue.enqueue_many(self.placer.workloads_with_vacant_slots().cloned());
            self.reconcile_queue.enqueue_per_node_workloads(&self.catalogue);
        }
        // Lost zones and majority visibility are tracked only while some workload has a contract.
        if contracts && self.zones.is_multi_zone() {
            self.zones.request_leader_selection();
        }
        if stops {
            self.check_zone_majority();
        }
    }

    /// Records the creation time of a workload's data. If this node lost its state before that time, the
    /// loss cannot have affected the workload's data.
    pub(super) fn record_data_creation_time(&mut self, name: &WorkloadName) {
        let Some(desired) = self.catalogue.workloads().get(name) else { return };
        if let Some((stores, created_at)) = desired.store_voters.as_ref().zip(desired.data_created_at()) {
            self.leases.record_stores_creation(&mut self.ctx, name, stores.since, created_at);
        }
        let first_record_time = (desired.spec.generation == 1).then_some(desired.record_hlc.wall);
        if let Some(created_at) =
            desired.data_created_at().or(first_record_time).filter(|_| desired.spec.exclusive.is_some())
        {
            self.leases.record_workload_creation(&mut self.ctx, name, created_at);
        }
    }

    /// Returns whether a node is open for work, cordoned or drained.
    pub fn service(&self, node: NodeId) -> Service {
        self.catalogue.cordon_state(node)
    }

    /// Returns a node's latest cordon record and its timestamp, or `None` if it has never had one.
    pub fn cordon(&self, node: NodeId) -> Option<(Cordon, Wall)> {
        self.catalogue.cordon(node)
    }

    /// Returns a report for every namespace that has a workload or a quota, sorted by name.
    pub fn namespaces(&self) -> Vec<NamespaceReport> {
        let mut all: BTreeMap<Namespace, NamespaceReport> = BTreeMap::new();
        for (namespace, (quota, set_at)) in self.catalogue.quotas() {
            let report = all.entry(namespace.clone()).or_default();
            (report.generation, report.said, report.bounds) = (quota.generation, *set_at, quota.bounds);
        }
        for (name, desired) in self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted)
        {
            let report = all.entry(desired.spec.namespace()).or_default();
            let each = resources_per_replica(&desired.spec.need);
            // A workload that runs on every node is charged only for the slots that are held.
            let (charged, uncovered) = if desired.is_on_each_node() {
                (self.held_slot_count_in_zone(name), 0)
            } else {
                (
                    desired.slot_count().saturating_add(self.remote_extra_replicas(name).wanted),
                    desired.spec.replicas - desired.shared_slot_count(),
                )
            };
            report.used = report.used.plus(&each.times(charged));
            report.uncovered = report.uncovered.saturating_add(uncovered);
        }
        all.into_iter().map(|(namespace, report)| NamespaceReport { namespace, ..report }).collect()
    }

    /// Returns a namespace's limits on data and jobs, and the sum of the sizes of its stores and containers.
    #[doc(hidden)]
    pub fn data_quota(&self, namespace: &Namespace) -> (DataBounds, u64) {
        (self.catalogue.data_bounds(namespace.as_str()), self.catalogue.storage_bytes(namespace))
    }

    /// Returns the number of a workload's slots held by nodes in this zone.
    fn held_slot_count_in_zone(&self, name: &WorkloadName) -> u32 {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        claims.filter(|(holder, _)| self.counts(**holder)).map(|(_, claim)| claim.len()).sum()
    }
}

impl NodeNames for BTreeMap<NodeId, Arc<Certificate>> {
    fn name(&self, node: NodeId) -> String {
        node_display_name(self, node)
    }
}
