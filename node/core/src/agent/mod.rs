//! The node agent: manages the slots and instances on this node.
//!
//! An offered slot is [admitted](admission) and claimed, and its [instances] are started. A [review] decides
//! which slots the node keeps, and a [rollout] decides which revision each slot runs. [Claims](claims) report
//! the state of the slots to other nodes. A slot that belongs on another node [yields](yielding): its replica
//! stops here once another node runs it. Components are [prefetched](prefetch) for failovers and for other
//! nodes.
//!
//! Methods that make decisions read the rest of the node through a [view] and have no side effects. Methods
//! that apply a decision record the follow-up work for other subsystems in [`AgentChanges`].

mod admission;
mod application;
mod claims;
mod failures;
mod fallback;
mod instances;
mod moves;
mod prefetch;
mod programs;
mod progress;
mod review;
pub mod rollout;
pub(crate) mod serving;
mod slot;
mod slot_table;
mod trial;
pub(crate) mod view;
mod yielding;

pub(crate) use admission::OfferDecision;
pub(crate) use claims::PendingClaim;
pub(crate) use review::SlotAction;
pub(crate) use slot::AssignedSlot;

use crate::catalogue::Catalogue;
use crate::claim_fields::ScalingDecision;
use crate::context::Context;
use orbweave_model::{Hash, Mono, Resources, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use prefetch::PrefetchState;
use progress::RolloutState;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The key that identifies a slot: the workload name and the slot number.
pub(crate) type SlotKey = (WorkloadName, u32);

/// The slots that this node holds and the instances that it runs.
pub(crate) struct Agent {
    /// Slots assigned to this node, including those whose claim is not yet durable.
    slots: slot_table::SlotTable,
    /// Number of instances that this node has started, across restarts. Used to assign unique instance IDs.
    started_instance_count: u64,
    /// The backoff of each workload that failed on this node.
    backoff_by_workload: BTreeMap<WorkloadName, instances::WorkloadBackoff>,
    /// Slots that this node released right after claiming them, and until when it refuses them.
    refused_slots: BTreeMap<SlotKey, Mono>,
    /// Components being fetched for slots, each with the workload that needs it.
    component_fetches: BTreeSet<(Hash, WorkloadName)>,
    prefetches: BTreeMap<Hash, PrefetchState>,
    last_components: BTreeMap<WorkloadName, fallback::LastComponent>,
    rollouts: BTreeMap<WorkloadName, RolloutState>,
    revision_failures: BTreeMap<WorkloadName, failures::RevisionFailures>,
    outcomes: serving::OutcomesByRevision,
    trials: BTreeMap<WorkloadName, trial::Trial>,
    /// The decisions about scaling that this node has made, until the catalogue has them.
    own_scaling_decisions: BTreeMap<WorkloadName, ScalingDecision>,
    /// Whether the next pruning may find unused components.
    may_have_unused_components: bool,
    moves: moves::Moves,
    pending_claims: BTreeMap<WorkloadName, PendingClaim>,
    /// For each workload, when this node last published a correction of its claim.
    last_claim_correction_by_workload: BTreeMap<WorkloadName, Mono>,
    pending_changes: AgentChanges,
}

/// Follow-up work that the agent's changes cause for other subsystems.
#[derive(Debug, Default)]
pub(crate) struct AgentChanges {
    /// Workloads whose scheduling must be re-evaluated.
    pub workloads_to_evaluate: BTreeSet<WorkloadName>,
    /// Components to fetch, in order. The fetches start after all outputs that are already queued for the
    /// driver.
    pub fetches: Vec<ComponentFetch>,
}

/// A request to fetch a workload's component from the nodes that have it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ComponentFetch {
    pub hash: Hash,
    pub size_bytes: u64,
    pub workload: WorkloadName,
}

impl Agent {
    /// Creates an agent without slots. `instances` is the number of instances that the node started before.
    pub fn new(instances: u64) -> Self {
        Self {
            slots: slot_table::SlotTable::default(),
            started_instance_count: instances,
            backoff_by_workload: BTreeMap::new(),
            refused_slots: BTreeMap::new(),
            component_fetches: BTreeSet::new(),
            prefetches: BTreeMap::new(),
            last_components: BTreeMap::new(),
            rollouts: BTreeMap::new(),
            revision_failures: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            trials: BTreeMap::new(),
            own_scaling_decisions: BTreeMap::new(),
            may_have_unused_components: false,
            moves: moves::Moves::default(),
            pending_claims: BTreeMap::new(),
            last_claim_correction_by_workload: BTreeMap::new(),
            pending_changes: AgentChanges::default(),
        }
    }

    /// Returns and clears the changes accumulated since the previous call.
    pub fn take_changes(&mut self) -> AgentChanges {
        self.slots.reindex();
        std::mem::take(&mut self.pending_changes)
    }

    pub fn note_unused_components(&mut self) {
        self.may_have_unused_components = true;
    }

    /// Forgets expired backoffs and unused components. This reads all workloads, so it runs once per tick.
    pub fn prune(&mut self, ctx: &mut Context, catalogue: &Catalogue) {
        self.prune_backoffs(ctx.now.mono);
        if std::mem::take(&mut self.may_have_unused_components) {
            self.prune_prefetches(catalogue);
            self.prune_last_components(ctx, catalogue);
        }
    }

    /// Returns the time at which the agent next has work to do.
    pub fn next_deadline(&self) -> Option<Mono> {
        let claims = self.pending_claims.values().map(|claim| claim.publish_at);
        claims.chain(self.next_prefetch_retry()).chain(self.slots.next_deadline()).min()
    }

    /// Returns the number of instances that this node has started, across restarts.
    pub fn started_instance_count(&self) -> u64 {
        self.started_instance_count
    }

    /// Returns the slots assigned to this node, including those whose claim is not yet durable.
    pub fn slots(&self) -> &BTreeMap<SlotKey, AssignedSlot> {
        &self.slots
    }

    /// Returns whether the slot is assigned to this node.
    pub fn holds_slot(&self, key: &SlotKey) -> bool {
        self.slots.contains_key(key)
    }

    /// Returns this node's slots of a workload, in ascending order.
    pub fn slots_of_workload<'a>(
        &'a self,
        name: &WorkloadName,
    ) -> impl DoubleEndedIterator<Item = (u32, &'a AssignedSlot)> + use<'a> {
        self.slots.range(workload_key_range(name)).map(|((_, number), slot)| (*number, slot))
    }

    /// Returns the number of slots of a workload that this node holds.
    pub fn held_slot_count(&self, name: &WorkloadName) -> u32 {
        self.slots_of_workload(name).count() as u32
    }

    /// Returns the number of slots of a workload that are draining on this node.
    pub fn draining_slot_count(&self, name: &WorkloadName) -> u32 {
        self.slots_of_workload(name).filter(|(_, slot)| slot.phase == Phase::Draining).count() as u32
    }

    /// Returns whether no instance is running or starting on this node.
    pub fn is_idle(&self) -> bool {
        self.slots.values().all(|slot| !slot.has_instance())
    }

    /// Returns whether this node is temporarily refusing slots of a workload because the workload failed
    /// here.
    pub fn is_backing_off(&self, now: Mono, name: &WorkloadName) -> bool {
        self.backoff_by_workload.get(name).is_some_and(|backoff| backoff.until > now)
    }

    /// Returns the capacity not used by slots or jobs. Returns zero if the disk is not writable, so that
    /// placers and job coordinators skip this node.
    pub fn free_capacity(&self, capacity: &Resources, jobs: Resources, is_disk_writable: bool) -> Resources {
        let used = self.slots.reserved_resources(jobs);
        capacity.minus(if is_disk_writable { &used } else { capacity })
    }
}

/// Returns the key range that covers all slots of a workload.
fn workload_key_range(name: &WorkloadName) -> RangeInclusive<SlotKey> {
    (name.clone(), 0)..=(name.clone(), u32::MAX)
}

#[cfg(test)]
mod tests;
