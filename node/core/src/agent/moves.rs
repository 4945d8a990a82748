//! Decides which of its slots this node asks other nodes to take over, for reasons that only it can see. The request
//! is part of its claim, and makes the slots [yield](super::yielding).

use super::view::AgentView;
use super::{Agent, AssignedSlot};
use crate::catalogue::{Catalogue, DesiredWorkload};
use crate::claim_fields::{ClaimFields, MoveReason, MoveRequest};
use crate::context::Context;
use crate::workload::resources_per_replica;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Mono, WorkloadName};
use orbweave_scheduler::contract::Replace;
use orbweave_scheduler::rivals::Phase;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a stopping node waits for other nodes to claim its slots.
const HANDOVER_CLAIM_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which it waits for another zone to take them, if one could.
const HANDOVER_ZONE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which it waits in total, until their replicas are running.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The result of the last review, for each workload that needs a move.
    reports: BTreeMap<WorkloadName, ClaimFields>,
    /// When this node began to hand over its replicas in order to stop.
    stopping_since: Option<Mono>,
    /// The workloads whose replicas were still running here when the handover ended, each with the reason.
    not_handed_over: BTreeMap<WorkloadName, &'static str>,
    workloads_with_failing_plugin: BTreeSet<WorkloadName>,
}

impl AgentView<'_> {
    /// Returns whether a workload's replicas may move without an operator.
    pub(super) fn may_move(&self, name: &WorkloadName, desired: &DesiredWorkload) -> bool {
        let contract = self.catalogue.partition_contracts().get(name);
        !desired.is_on_each_node() && contract.is_none_or(|contract| contract.replace != Replace::Never)
    }

    /// Exclusive work cannot start beside its predecessor, and some contracts wait for a holder to return.
    fn is_handed_over_at_stop(&self, name: &WorkloadName) -> bool {
        let is_movable = |desired| self.may_move(name, desired) && desired.spec.exclusive.is_none();
        self.catalogue.workloads().get(name).is_some_and(is_movable)
            && self.catalogue.partition_contracts().get(name).is_none_or(|contract| !contract.waits_at_all())
    }
}

impl Agent {
    /// Starts to move this node's replicas away, and refuses further slots.
    pub fn start_handover(&mut self, now: Mono) {
        self.moves.stopping_since.get_or_insert(now);
        self.pending_changes.workloads_to_evaluate.extend(self.slots.keys().map(|(name, _)| name.clone()));
    }

    pub fn is_stopping(&self) -> bool {
        self.moves.stopping_since.is_some()
    }

    /// Returns whether this node is stopping, and further waiting would move no replica.
    pub fn is_handover_finished(&self, now: Mono, view: &AgentView<'_>) -> bool {
        let Some(waited) = self.moves.stopping_since.map(|since| now.since(since)) else { return false };
        let is_moving = |(name, slot): (&WorkloadName, u32)| {
            self.has_replacement(view, name, slot)
                || (waited < HANDOVER_CLAIM_TIMEOUT && view.placement.has_other_candidate(name, slot))
                || (waited < HANDOVER_ZONE_TIMEOUT && may_leave_zone(view, name, slot))
        };
        waited >= HANDOVER_TIMEOUT || !self.slots_to_hand_over(view).any(is_moving)
    }

    fn slots_to_hand_over<'a>(
        &'a self,
        view: &'a AgentView<'_>,
    ) -> impl Iterator<Item = (&'a WorkloadName, u32)> {
        let running = self.slots.iter().filter(|(_, slot)| slot.running_instance_id().is_some());
        running.map(|((name, slot), _)| (name, *slot)).filter(|(name, _)| view.is_handed_over_at_stop(name))
    }

    /// Returns whether another node or zone has taken a slot, and is starting its replica.
    fn has_replacement(&self, view: &AgentView<'_>, name: &WorkloadName, slot: u32) -> bool {
        let holdings = self.claims_on_slot(view, name, slot);
        holdings.iter().any(|other| other.holder != view.me && other.phase != Phase::Draining)
            || view.zones.slot_zone_assignment(name, slot) == SlotZoneAssignment::PreparingInOtherZone
    }

    /// Returns the workloads whose replicas still wait for a replacement, each with the reason.
    pub fn explain_pending_handovers(&self, view: &AgentView<'_>) -> BTreeMap<WorkloadName, &'static str> {
        let explain = |(name, slot): (&WorkloadName, u32)| {
            let why = if self.has_replacement(view, name, slot) {
                "the replacement did not start in time"
            } else if view.placement.has_other_candidate(name, slot) || may_leave_zone(view, name, slot) {
                "no other node took it in time"
            } else if view.zones.has_other_replica(name) {
                "no other node of this zone can run it, and other replicas keep serving"
            } else {
                "no other node of this zone or of a hub in reach can run it"
            };
            (name.clone(), why)
        };
        self.slots_to_hand_over(view).map(explain).collect()
    }

    pub fn set_not_handed_over(&mut self, reasons: BTreeMap<WorkloadName, &'static str>) {
        self.moves.not_handed_over = reasons;
    }

    pub fn not_handed_over(&self) -> &BTreeMap<WorkloadName, &'static str> {
        &self.moves.not_handed_over
    }

    pub fn set_workloads_with_failing_plugin(&mut self, names: BTreeSet<WorkloadName>) {
        let changed = names.symmetric_difference(&self.moves.workloads_with_failing_plugin);
        self.pending_changes.workloads_to_evaluate.extend(changed.cloned());
        self.moves.workloads_with_failing_plugin = names;
    }

    pub(super) fn has_failing_plugin(&self, name: &WorkloadName) -> bool {
        self.moves.workloads_with_failing_plugin.contains(name)
    }

    /// Returns the workloads whose moves depend on time or on free capacity, and so need a periodic review.
    pub fn workloads_with_pending_moves(&self) -> impl Iterator<Item = &WorkloadName> {
        self.moves.reports.keys().chain(self.revision_failures.keys()).chain(self.workloads_on_trial())
    }

    /// Returns the request for the slots of a workload that other nodes should take over.
    pub fn decide_moves(&self, now: Mono, view: &AgentView<'_>, name: &WorkloadName) -> ClaimFields {
        let active = || self.slots_of_workload(name).filter(|(_, slot)| slot.phase != Phase::Draining);
        let Some(desired) = view.catalogue.workloads().get(name).filter(|_| active().next().is_some()) else {
            return ClaimFields::default();
        };
        let too_large = || active().find(|(number, slot)| self.lacks_capacity(view, name, *number, slot));
        let fields =
            ClaimFields { serving_revision: self.refuting_mark(desired, name), ..ClaimFields::default() };
        if !view.may_move(name, desired) {
            return ClaimFields { lacks_capacity: too_large().map(|_| true), ..fields };
        }
        let request =
            if let Some(since) = self.moves.stopping_since.filter(|_| view.is_handed_over_at_stop(name)) {
                // The nodes of this zone come first.
                let leaves_zone = active().next().is_some_and(|(slot, _)| {
                    may_leave_zone(view, name, slot)
                        && (now.since(since) >= HANDOVER_CLAIM_TIMEOUT
                            || !view.placement.has_other_candidate(name, slot))
                });
                Some((None, if leaves_zone { MoveReason::LEAVING_ZONE } else { MoveReason::STOPPING }))
            } else if self.has_failing_plugin(name) {
                Some((None, MoveReason::FAILING_PLUGIN))
            } else if let Some(slot) = self
                .slot_to_try_elsewhere(view.catalogue, name)
                .or_else(|| self.slot_to_move_after_trial(desired, name))
            {
                Some((Some(slot), MoveReason::FAILING_REVISION))
            } else {
                too_large().map(|(slot, _)| (Some(slot), MoveReason::NO_CAPACITY))
            };
        ClaimFields { move_request: request.map(|(slot, reason)| MoveRequest { slot, reason }), ..fields }
    }

    /// Returns whether a slot is due for the newest revision, which needs more resources than this node has free.
    pub(super) fn lacks_capacity(
        &self,
        view: &AgentView<'_>,
        name: &WorkloadName,
        number: u32,
        slot: &AssignedSlot,
    ) -> bool {
        let Some(wanted) = self.desired_revision(view.catalogue, name, number) else { return false };
        let reserved = slot.reserved_resources();
        let needed = resources_per_replica(&wanted.required_resources);
        wanted.is_latest() && slot.current_instance.is_some() && !reserved.fits(&needed) && {
            let jobs = view.placement.resources_used_by_jobs();
            !self.free_capacity(&view.local_node_info.capacity, jobs, true).regained(&reserved).fits(&needed)
        }
    }

    pub fn apply_moves(&mut self, ctx: &Context, name: &WorkloadName, report: ClaimFields) {
        let before = match report == ClaimFields::default() {
            true => self.moves.reports.remove(name),
            false => self.moves.reports.insert(name.clone(), report),
        };
        if before.unwrap_or_default() != report {
            self.schedule_claim_publication(ctx, name);
        }
    }

    pub fn build_claim_fields(&self, catalogue: &Catalogue, name: &WorkloadName) -> ClaimFields {
        if self.slots_of_workload(name).next().is_none() {
            return ClaimFields::default();
        }
        let (failing_revision, scaling) =
            (self.failing_mark(catalogue, name), self.scaling_decision(catalogue, name));
        ClaimFields { failing_revision, scaling, ..self.moves.reports.get(name).copied().unwrap_or_default() }
    }
}

/// A replica does not return to its zone, so it leaves only to prevent an outage.
fn may_leave_zone(view: &AgentView<'_>, name: &WorkloadName, slot: u32) -> bool {
    view.zones.can_move_to_other_zone(name, slot) && !view.zones.has_other_replica(name)
}
