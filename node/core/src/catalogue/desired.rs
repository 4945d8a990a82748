//! The specification in effect for a workload, and what follows from it.

use crate::messaging::Topics;
use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::Restore;
use crate::protocol::register::StoreVoters;
use crate::workload::{Rollout, WorkloadSpec, resources_per_replica};
use orbweave_model::uses::{Autoscale, Uses};
use orbweave_model::{Hash, Hlc, Namespace, PublicKey, Resources, SlotRange, Wall, WorkloadName, limit};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::lots;
use orbweave_scheduler::quota::Covered;
use orbweave_scheduler::rivals::Reconcile;
use orbweave_state::record::Record;
use orbweave_trust::Release;
use std::sync::Arc;

/// The specification in effect for a workload, with the result of verifying its release on this node.
#[derive(Debug, Clone)]
pub(crate) struct DesiredWorkload {
    pub spec: Arc<WorkloadSpec>,
    pub record_hlc: Hlc,
    pub revision_hash: Hash,
    pub release: Result<Release, String>,
    /// The previous revision, if a rollout can roll back to it.
    pub previous_revision: Option<PreviousRevision>,
    /// The revision that this zone runs instead, because of a wave, a hold or a deviation.
    pub pin: Option<Arc<super::Pin>>,
    /// Whether all slots have returned to the previous revision.
    pub(super) is_rolled_back: bool,
    /// The number of replicas that the namespace's quota allows, and the limit that caps it. `None` if there
    /// is no quota.
    pub quota_coverage: Option<Covered>,
    /// The number of replicas that this zone has decided to add because of load.
    pub extra_replicas: u32,
    /// The topics that the workload may publish and subscribe to.
    pub topics: Arc<Topics>,
    /// The resources outside the mesh that the workload may access.
    pub uses: Arc<Uses>,
    /// The voters of the stores that the workload's replicas share.
    pub store_voters: Option<Arc<StoreVoters>>,
    /// The ID of the stores or the exclusive data, if the record states it.
    pub data_id: Option<Wall>,
    /// The time at which concurrent versions were last replaced by one.
    pub(super) last_merged_at: Option<Wall>,
    /// Whether the data is deleted together with the workload.
    pub deletes_stores_with_workload: bool,
    /// Whether the voters of the stores should be in different zones.
    pub spreads_voters_across_zones: bool,
    /// The record of the version in effect. That of a site's workload decides only about its data, and may be unsigned.
    pub record: Record,
    pub body: Arc<WorkloadRecordBody>,
    /// When this node first accepted `record`.
    pub received_at: Wall,
    /// The key whose revocation stopped the workload, if any. In that case `release` holds an error that
    /// explains the stop.
    pub revoked_key: Option<PublicKey>,
    /// The component hash of a workload that a revocation stopped. Nodes retain the component so that the
    /// workload can be signed again.
    pub(super) retained_component: Option<Hash>,
}

/// A workload's previous revision, with the result of verifying its release on this node.
#[derive(Debug, Clone)]
pub(crate) struct PreviousRevision {
    pub revision_hash: Hash,
    pub release: Result<Release, String>,
}

impl DesiredWorkload {
    /// Returns the rollout settings, if there is a valid previous revision to roll back to.
    pub fn rollout(&self) -> Option<&Rollout> {
        let good = self.previous_revision.as_ref().is_some_and(|previous| previous.release.is_ok());
        self.spec.rollout.as_ref().filter(|rollout| good && rollout.previous.is_some())
    }

    /// Returns the number of slots that should have a holder.
    pub fn slot_count(&self) -> u32 {
        let wanted = if self.spec.deleted { 0 } else { self.spec.replicas + self.requested_extra_replicas() };
        self.quota_coverage.map_or(wanted, |covered| covered.replicas.min(wanted))
    }

    /// Returns the number of slots that the zones divide among them. Each zone has its own extra slots after these.
    pub fn shared_slot_count(&self) -> u32 {
        self.slot_count().min(self.spec.replicas)
    }

    /// Returns the slots that this zone has added because of load.
    pub fn extra_slots(&self) -> SlotRange {
        SlotRange { start: self.shared_slot_count(), end: self.slot_count() }
    }

    /// Returns the specified number of replicas, plus the extra ones of this zone.
    pub fn replica_count(&self) -> u32 {
        self.spec.replicas + self.extra_slots().len()
    }

    /// Returns the settings for scaling, if they apply.
    pub fn autoscale(&self) -> Option<Autoscale> {
        let spec = &self.spec;
        let applies =
            !spec.deleted && spec.replicas > 0 && spec.exclusive.is_none() && !spec.is_on_each_node();
        self.uses.autoscale.filter(|_| applies)
    }

    /// Returns the number of replicas that all zones together may add.
    pub fn extra_replicas_max(&self) -> u32 {
        let max = self.autoscale().map_or(0, |settings| settings.replicas_max.min(limit::REPLICAS_MAX));
        max.saturating_sub(self.spec.replicas)
    }

    pub fn requested_extra_replicas(&self) -> u32 {
        self.extra_replicas.min(self.extra_replicas_max())
    }

    /// Returns the number of slots that are placed together. This is 1 if the policy has spread limits, which
    /// depend on the other replicas.
    pub fn placement_batch_size(&self) -> u32 {
        if self.spec.policy().looks_around() { 1 } else { lots::size(self.spec.replicas) }
    }

    /// Returns the accepted releases that instances may run: the current one, the previous one, and pinned ones.
    pub fn releases(&self) -> impl Iterator<Item = &Release> {
        let previous = self.previous_revision.as_ref().and_then(|previous| previous.release.as_ref().ok());
        self.release.as_ref().ok().into_iter().chain(previous).chain(self.pins().flat_map(|pin| &pin.release))
    }

    /// Returns whether the current or previous release uses this component.
    pub fn uses_component(&self, component: Hash) -> bool {
        self.releases().any(|release| release.statement().blake3 == component)
    }

    /// Returns the namespace that owns the workload's name. A live workload owns its name, and so does a
    /// deleted workload whose data is kept. Deletions by older CLI releases specify no namespace, and leave
    /// the name free.
    pub fn owning_namespace(&self) -> Option<Namespace> {
        if !self.spec.deleted {
            return Some(self.spec.namespace());
        }
        self.spec.namespace.clone().filter(|_| self.has_data())
    }

    /// Returns whether the mesh keeps data for the workload: stores, or the data of exclusive work.
    pub fn has_data(&self) -> bool {
        (self.spec.exclusive.is_some() || self.store_voters.is_some()) && !self.deletes_stores_with_workload
    }

    /// Returns whether this is exclusive work that was deleted with its data, so that any work may take its name.
    pub fn is_exclusive_name_free(&self) -> bool {
        self.spec.exclusive.is_some() && self.deletes_stores_with_workload
    }

    pub fn data_created_at(&self) -> Option<Wall> {
        self.body.data_created_at()
    }

    pub fn restore(&self) -> Option<Restore> {
        self.body.lineage.as_ref()?.restore
    }

    pub fn is_being_restored(&self) -> bool {
        self.restore().is_some_and(|restore| !restore.is_complete)
    }

    pub fn is_on_each_node(&self) -> bool {
        self.spec.is_on_each_node()
    }

    /// Returns whether each zone has its own replicas.
    pub fn runs_in_each_zone(&self) -> bool {
        self.is_on_each_node() || self.uses.per_site.is_some()
    }

    /// Returns whether the newest revision stays in its first slots until an operator promotes it.
    pub fn is_in_canary(&self) -> bool {
        self.body.canary.is_some_and(|canary| !canary.is_promoted) && self.rollout().is_some()
    }

    /// Returns the resources that one replica requires: those of a pinned revision, those of the previous revision after a rollback, and
    /// otherwise those of the newest, even for a slot that the rollout has not reached.
    pub fn replica_resources(&self) -> Resources {
        let previous = self.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let restored =
            self.pin.as_ref().map(|pin| &pin.revision).or(previous.filter(|_| self.is_rolled_back));
        resources_per_replica(restored.map_or(&self.spec.need, |revision| &revision.need))
    }

    /// Returns the placement requirements of one slot.
    pub fn placement_requirements<'a>(&'a self, name: &'a WorkloadName, slot: u32) -> Need<'a> {
        let imports = self.release.as_ref().map_or(&[][..], |release| &release.statement().imports);
        Need {
            resources: self.replica_resources(),
            ..placement_requirements(name, slot, &self.spec, imports)
        }
    }

    pub fn conflict_policy(&self) -> Reconcile {
        self.spec.reconcile.unwrap_or_default()
    }
}

/// Returns the placement requirements of a slot under `spec`, which need not be in effect yet.
pub(crate) fn placement_requirements<'a>(
    name: &'a WorkloadName,
    slot: u32,
    spec: &'a WorkloadSpec,
    imports: &'a [String],
) -> Need<'a> {
    Need {
        workload: name.as_str(),
        slot,
        requires: &spec.requires,
        resources: resources_per_replica(&spec.need),
        policy: spec.policy(),
        imports,
    }
}
