//! Decides which of its slots this node asks other nodes to take over, for reasons that only it can see. The request
//! is part of its claim, and makes the slots [yield](super::yielding).

use super::view::AgentView;
use super::{Agent, AssignedSlot};
use crate::catalogue::Catalogue;
use crate::claim_fields::{ClaimFields, MoveReason, MoveRequest};
use crate::context::Context;
use crate::handover::PendingHandover;
use crate::workload::resources_per_replica;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Mono, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The result of the last review, for each workload that needs a move.
    reports: BTreeMap<WorkloadName, ClaimFields>,
    /// When this node began to hand over its replicas in order to stop.
    stopping_since: Option<Mono>,
    workloads_with_failing_plugin: BTreeSet<WorkloadName>,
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
        !self.pending_handovers(view).any(|(_, handover)| handover.is_moving(waited))
    }

    /// Returns the replicas that still wait for a replacement.
    pub fn pending_handovers<'a>(
        &'a self,
        view: &'a AgentView<'_>,
    ) -> impl Iterator<Item = (&'a WorkloadName, PendingHandover)> {
        let running = self.slots.iter().filter(|(_, slot)| slot.running_instance_id().is_some());
        let running = running.filter(|(key, _)| !view.is_surplus(key));
        let pending = running.filter(|((name, _), _)| view.catalogue.is_handed_over_at_stop(name));
        pending.map(|((name, slot), _)| (name, self.handover_of(view, name, *slot)))
    }

    fn handover_of(&self, view: &AgentView<'_>, name: &WorkloadName, slot: u32) -> PendingHandover {
        let holdings = self.claims_on_slot(view, name, slot);
        PendingHandover {
            has_replacement: holdings.iter().any(|of| of.holder != view.me && of.phase != Phase::Draining)
                || view.zones.slot_zone_assignment(name, slot) == SlotZoneAssignment::PreparingInOtherZone,
            has_candidate_in_zone: view.placement.has_other_candidate(name, slot),
            can_move_to_other_zone: view.zones.can_move_to_other_zone(name, slot),
            has_other_replica: view.zones.has_other_replica(name),
        }
    }

    pub fn set_workloads_with_failing_plugin(&mut self, names: BTreeSet<WorkloadName>) {
        let changed = names.symmetric_difference(&self.moves.workloads_with_failing_plugin);
        self.pending_changes.workloads_to_evaluate.extend(changed.cloned());
        self.moves.workloads_with_failing_plugin = names;
    }

    pub(super) fn has_failing_plugin(&self, name: &WorkloadName) -> bool {
        self.moves.workloads_with_failing_plugin.contains(name)
    }

    pub(super) fn requests_move(&self, name: &WorkloadName) -> bool {
        self.moves.reports.get(name).is_some_and(|report| report.move_request.is_some())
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
        if !view.catalogue.may_move(name, desired) {
            return ClaimFields { lacks_capacity: too_large().map(|_| true), ..fields };
        }
        let request = if let Some(since) =
            self.moves.stopping_since.filter(|_| view.catalogue.is_handed_over_at_stop(name))
        {
            let first = active().next().map(|(slot, _)| self.handover_of(view, name, slot));
            let leaves_zone = first.is_some_and(|handover| handover.leaves_zone(now.since(since)));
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
