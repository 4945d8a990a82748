//! Decides whether instances that keep failing are the fault of a new revision or of a node.
//!
//! The first node on which the revision fails reports that in its claim, and keeps the previous revision. The rollout
//! continues with the next holder, or the slot [moves](super::moves). It fails if a second node has the same result,
//! or if no other node can try the revision.

use super::progress::RolloutState;
use super::trial::Trial;
use super::view::AgentView;
use super::{Agent, AssignedSlot, SlotKey};
use crate::catalogue::Catalogue;
use crate::context::Context;
use orbweave_model::{Hash, Mono, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of instance failures in one slot after which a revision counts as failing on this node.
const REVISION_FAILURES_MAX: u32 = 3;
/// Time for another node to start the revision. The rollout's `settle` time is added.
const SECOND_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Time after its failures for which a node does not retry a revision that works elsewhere.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The known failures of a workload's newest revision.
#[derive(Debug)]
pub(super) struct RevisionFailures {
    mark: u64,
    own: Option<OwnFailure>,
    /// Whether another node has reported a failure. Its report ends when its slot has moved here.
    has_failed_elsewhere: bool,
    /// Whether the revision has been seen to settle on another node, and in enough slots. The claims stop showing
    /// that during a partition, and for a moment after each new generation.
    is_confirmed: bool,
    is_proven: bool,
}

#[derive(Debug)]
pub(super) struct OwnFailure {
    since: Mono,
    reason: String,
    /// Whether one slot tries the revision again, because it works elsewhere and the slots have had time to move.
    is_retrying: bool,
}

impl RevisionFailures {
    /// Returns the entry for a revision, with what the claims show now.
    fn update<'a>(
        all: &'a mut BTreeMap<WorkloadName, Self>,
        name: &WorkloadName,
        mark: u64,
        state: &RolloutState,
    ) -> &'a mut Self {
        let none =
            || Self { mark, own: None, has_failed_elsewhere: false, is_confirmed: false, is_proven: false };
        let known = all.entry(name.clone()).or_insert_with(none);
        if known.mark != mark {
            *known = none();
        }
        known.has_failed_elsewhere |= state.is_failing_elsewhere;
        known.is_proven |= state.has_settled_in_enough_slots();
        known.is_confirmed |= known.is_proven || state.has_settled_elsewhere;
        known
    }
}

impl Agent {
    /// Records an instance failure, and returns whether the slot now returns to the previous revision.
    pub(super) fn record_rollout_failure(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        key: &SlotKey,
        run_key: Hash,
        why: &str,
    ) -> bool {
        let (name, number) = (&key.0, key.1);
        let desired = catalogue.workloads().get(name).filter(|desired| desired.rollout().is_some());
        let Some(desired) =
            desired.filter(|desired| desired.revision_hash == run_key && desired.pin.is_none())
        else {
            return false;
        };
        let mark = desired.revision_mark();
        let (Some(slot), Some(state)) = (self.slots.get_mut(key), self.rollouts.get(name)) else {
            return false;
        };
        let failures = match slot.revision_mark_and_failure_count {
            Some((failed_mark, failures)) if failed_mark == mark => failures.saturating_add(1),
            _ => 1,
        };
        slot.revision_mark_and_failure_count = Some((mark, failures));
        // With a proven revision, an empty slot has nothing to return to.
        if failures < REVISION_FAILURES_MAX
            || state.has_failed()
            || state.has_revision_ever_settled(number)
            || slot.settled_revision_mark == Some(mark)
            || (state.has_settled_in_enough_slots() && slot.current_instance.is_none())
        {
            return false;
        }
        let known = RevisionFailures::update(&mut self.revision_failures, name, mark, state);
        let reason = format!("{failures} failures: {why}");
        if known.has_failed_elsewhere && !known.is_proven {
            self.fail_rollout(ctx, desired, key, reason);
            return true;
        }
        if known.own.is_some() {
            return false;
        }
        known.own = Some(OwnFailure { since: ctx.now.mono, reason, is_retrying: false });
        (slot.consecutive_failures, slot.retry_at) = (0, None);
        self.schedule_claim_publication(ctx, name);
        self.pending_changes.workloads_to_evaluate.insert(name.clone());
        true
    }

    /// Notes the reports of other nodes, and forgets failures that no longer matter.
    pub(super) fn update_revision_failures(
        &mut self,
        ctx: &Context,
        catalogue: &Catalogue,
        name: &WorkloadName,
    ) {
        let had_own = self.revision_failures.get(name).is_some_and(|known| known.own.is_some());
        let state = self.rollouts.get(name).filter(|state| !state.has_failed());
        let is_relevant =
            |state: &&RolloutState| state.is_failing_elsewhere || self.revision_failures.contains_key(name);
        let mut is_needed = false;
        if let Some((state, desired)) = state.filter(is_relevant).zip(catalogue.workloads().get(name)) {
            let (mark, has_slots) = (desired.revision_mark(), self.held_slot_count(name) > 0);
            let has_unsettled_slot = self.first_unsettled_slot(name, mark).is_some();
            let settled =
                self.slots_of_workload(name).filter(|(_, slot)| slot.settled_revision_mark == Some(mark));
            let last_start =
                settled.filter_map(|(_, slot)| Some(slot.current_instance.as_ref()?.started_at)).max();
            let known = RevisionFailures::update(&mut self.revision_failures, name, mark, state);
            known.own.take_if(|own| last_start > Some(own.since));
            if let Some(own) = &mut known.own {
                own.is_retrying = known.is_confirmed && ctx.now.mono >= own.since + RETRY_DELAY;
            }
            is_needed = has_unsettled_slot || (!has_slots && !known.is_proven && known.own.is_some());
        }
        if !is_needed {
            self.revision_failures.remove(name);
        }
        if had_own && self.own_revision_failure(catalogue, name).is_none() && self.held_slot_count(name) > 0 {
            self.schedule_claim_publication(ctx, name);
        }
    }

    /// Returns the mark of the newest revision and its failure, if it keeps failing on this node.
    pub(super) fn own_revision_failure(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
    ) -> Option<(u64, &OwnFailure)> {
        let known = self.revision_failures.get(name)?;
        let own = known.own.as_ref()?;
        (catalogue.workloads().get(name)?.revision_mark() == known.mark).then_some((known.mark, own))
    }

    /// Returns the mark of the newest revision, if its instances or its requests keep failing on this node.
    pub(super) fn failing_mark(&self, catalogue: &Catalogue, name: &WorkloadName) -> Option<u64> {
        let desired = catalogue.workloads().get(name)?;
        let is_failing = self.own_revision_failure(catalogue, name).is_some()
            || self.trial(desired, name).is_some_and(Trial::is_failing);
        is_failing.then(|| desired.revision_mark())
    }

    /// Returns whether a slot must not start the newest revision, because that keeps failing on this node.
    pub(super) fn is_revision_held_back(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
        slot: u32,
    ) -> bool {
        self.own_revision_failure(catalogue, name).is_some_and(|(mark, own)| {
            !own.is_retrying || self.first_unsettled_slot(name, mark) != Some(slot)
        })
    }

    fn first_unsettled_slot(&self, name: &WorkloadName, mark: u64) -> Option<u32> {
        let is_unsettled =
            |slot: &AssignedSlot| slot.phase != Phase::Draining && slot.settled_revision_mark != Some(mark);
        self.slots_of_workload(name).find(|(_, slot)| is_unsettled(slot)).map(|(number, _)| number)
    }

    fn first_outdated_slot(&self, name: &WorkloadName, revision: Hash) -> Option<u32> {
        let is_outdated = |slot: &AssignedSlot| {
            slot.phase != Phase::Draining
                && slot.current_instance.as_ref().is_none_or(|current| current.revision_hash != revision)
        };
        self.slots_of_workload(name).find(|(_, slot)| is_outdated(slot)).map(|(number, _)| number)
    }

    /// Returns the slot that should move, because the newest revision fails here and no other holder is trying it.
    pub(super) fn slot_to_try_elsewhere(&self, catalogue: &Catalogue, name: &WorkloadName) -> Option<u32> {
        let (mark, _) = self.own_revision_failure(catalogue, name)?;
        if self.revision_failures.get(name)?.is_confirmed {
            return self.first_unsettled_slot(name, mark);
        }
        self.rollouts.get(name).filter(|state| !state.is_due_elsewhere)?;
        self.first_outdated_slot(name, catalogue.workloads().get(name)?.revision_hash)
    }

    /// Returns the reason to roll back, if this node's failure is repeated elsewhere or no other node can refute it.
    pub fn decide_rollback(&self, now: Mono, view: &AgentView<'_>, name: &WorkloadName) -> Option<String> {
        let desired = view.catalogue.workloads().get(name)?;
        if let Some(reason) = self.decide_rollback_after_trial(now, desired, name) {
            return Some(reason);
        }
        let (_, own) = self.own_revision_failure(view.catalogue, name)?;
        let known = self.revision_failures.get(name).filter(|known| !known.is_proven)?;
        let timeout = SECOND_ATTEMPT_TIMEOUT + Duration::from_millis(desired.rollout()?.settle_ms);
        // Exclusive work would have to stop here before another node could try.
        let can_move = |slot| {
            desired.spec.exclusive.is_none()
                && view.catalogue.may_move(name, desired)
                && view.placement.has_other_candidate(name, slot)
        };
        let cannot_be_refuted = || {
            now.since(own.since) >= timeout
                || self.slot_to_try_elsewhere(view.catalogue, name).is_some_and(|slot| !can_move(slot))
        };
        (known.has_failed_elsewhere || (!known.is_confirmed && cannot_be_refuted()))
            .then(|| own.reason.clone())
    }

    pub fn roll_back(&mut self, ctx: &mut Context, catalogue: &Catalogue, name: &WorkloadName, why: String) {
        let Some(desired) = catalogue.workloads().get(name) else { return };
        let any_slot = || self.slots_of_workload(name).next().map(|(number, _)| number);
        if let Some(slot) = self.first_outdated_slot(name, desired.revision_hash).or_else(any_slot) {
            self.fail_rollout(ctx, desired, &(name.clone(), slot), why);
        }
    }
}
