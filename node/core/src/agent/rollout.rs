//! Rollouts: decide which revision of a workload each slot runs.
//!
//! A new revision is applied to a few slots at a time, in slot order. Each instance must run for the settle
//! time before the next one starts. If the revision [fails](super::failures), all slots return to the previous
//! one. Every node decides for its own slots using only the claims, which report the revision that has settled and
//! the revision that failed.

use super::progress::RolloutState;
use super::trial::Trial;
use super::{Agent, SlotKey};
use crate::catalogue::{Catalogue, DesiredRevision, DesiredWorkload};
use crate::claim::ClaimRange;
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::protocol::lineage::hash_prefix;
use crate::workload::{WorkloadSpec, resources_per_replica};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, NodeId, Resources, WorkloadName};
use orbweave_trust::Release;
use std::time::Duration;

/// The progress of a rollout, according to the claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Number of slots that run the new revision.
    pub updated: u32,
    /// Number of updated slots in which the new revision has settled.
    pub settled: u32,
    /// Whether the rollout is complete: the new revision has settled in every slot at some point.
    pub is_over: bool,
    /// The node with the lowest ID that reported the rollout as failed.
    pub failed: Option<NodeId>,
}

/// Returns a revision's mark: the number that identifies the revision in claims. The mark stays the same
/// across generations that do not affect instances. It changes when an operator retries a revision that was
/// rolled back.
pub fn mark(run_key: &Hash, attempt: u64) -> u64 {
    hash_prefix(&Hash::of(&[&run_key.0[..], &attempt.to_be_bytes()].concat()))
}

/// Returns the number that identifies a specification's revision in claims. See [`mark`].
pub fn mark_of(spec: &WorkloadSpec) -> u64 {
    mark(&spec.run_key(), rollout_attempt(spec))
}

/// Returns the rollout's attempt number, which is an input to the revision's [`mark`]. Each new deployment of
/// the workload's application also counts as a new attempt.
fn rollout_attempt(spec: &WorkloadSpec) -> u64 {
    let attempt = spec.rollout.as_ref().and_then(|rollout| rollout.attempt).unwrap_or(0);
    let change = spec.part_of.as_ref().map_or(0, |part| part.generation);
    change.rotate_left(32).wrapping_add(attempt)
}

impl DesiredWorkload {
    pub(crate) fn revision_mark(&self) -> u64 {
        mark(&self.revision_hash, rollout_attempt(&self.spec))
    }

    /// Returns the resources of the previous revision, if these slots have yet to move to a larger one.
    pub(super) fn smaller_revision_in(&self, range: &ClaimRange) -> Option<Resources> {
        let previous = self.rollout()?.previous.as_ref()?;
        let is_outdated = range.generation.is_none_or(|generation| generation <= previous.generation)
            && range.settled != Some(self.revision_mark());
        let need = resources_per_replica(&previous.need);
        (is_outdated && !need.fits(&resources_per_replica(&self.spec.need))).then_some(need)
    }
}

impl Agent {
    /// Returns whether all slots of a workload should run the previous revision, because the rollout has
    /// failed or this node rejects the new release.
    pub fn is_rolled_back(&self, catalogue: &Catalogue, name: &WorkloadName) -> bool {
        let has_failed = self.rollouts.get(name).is_some_and(RolloutState::has_failed)
            && !plant::on(Plant::RollbackUndone);
        let desired = catalogue.workloads().get(name);
        desired.is_some_and(|desired| desired.rollout().is_some() && (has_failed || desired.release.is_err()))
    }

    /// Returns whether the revision with this mark has failed in this zone.
    pub fn has_rollout_failed(&self, name: &WorkloadName, mark: u64) -> bool {
        self.rollouts.get(name).is_some_and(|state| state.failure_reporter(mark).is_some())
            && !plant::on(Plant::RollbackUndone)
    }

    /// Returns the revision that a local slot should run. Returns `None` if the slot should keep its current
    /// revision, or if the workload is unknown.
    pub fn desired_revision<'a>(
        &self,
        catalogue: &'a Catalogue,
        name: &WorkloadName,
        slot: u32,
    ) -> Option<DesiredRevision<'a>> {
        let desired = catalogue.workloads().get(name)?;
        let assigned = self.slots.get(&(name.clone(), slot));
        let runs =
            assigned.and_then(|slot| slot.current_instance.as_ref()).map(|current| current.revision_hash);
        if let Some(pinned) = desired.pinned_revision() {
            let has_failed =
                assigned.is_some_and(|slot| slot.failed_deviation == Some((pinned.revision_hash, true)));
            let earlier = desired.revision_before_deviation().filter(|earlier| {
                runs.is_none() && (has_failed || self.can_fall_back(name, earlier, &pinned))
            });
            return earlier.or(Some(pinned));
        }
        let (Some(rollout), Some(previous)) = (desired.rollout(), desired.previous_revision()) else {
            return Some(desired.latest_revision());
        };
        let trial = self.trial(desired, name);
        if self.is_rolled_back(catalogue, name) || trial.is_some_and(Trial::needs_previous_revision) {
            return Some(previous);
        }
        // The state is computed when the workload is evaluated. Until then, no instance of the new revision
        // starts.
        let state = self.rollouts.get(name);
        let starts = runs == Some(desired.revision_hash)
            || assigned.is_some_and(|slot| slot.settled_revision_mark == Some(desired.revision_mark()))
            || trial.is_some_and(|trial| trial.has_slot(slot))
            || plant::on(Plant::GateIgnored)
            || state.is_some_and(|state| {
                // An empty slot can safely start a revision that is proven elsewhere. A node that only has
                // capacity for the previous revision waits.
                let proven = runs.is_none() && state.has_settled_in_enough_slots();
                proven
                    || state.has_revision_ever_settled(slot)
                    || (!rollout.paused
                        && state.may_start_new_revision(slot)
                        && !self.is_revision_held_back(catalogue, name, slot))
            });
        let falls_back = || {
            self.can_fall_back(name, &previous, &desired.latest_revision())
                && state.is_some_and(|state| !state.has_revision_ever_settled(slot))
        };
        match runs {
            None if assigned.is_some_and(|slot| slot.resumes_previous_revision) || falls_back() => {
                Some(previous)
            }
            _ if starts => Some(desired.latest_revision()),
            // An instance of neither revision keeps running until the rollout reaches its slot.
            Some(runs) if runs != previous.revision_hash => None,
            _ => Some(previous),
        }
    }

    /// Returns the releases from which an instance may currently start on any node, newest first. There are
    /// two during a rollout.
    pub(super) fn startable_releases<'a>(
        &self,
        catalogue: &'a Catalogue,
        name: &WorkloadName,
    ) -> impl Iterator<Item = &'a Release> + use<'a> {
        let state = self.rollouts.get(name);
        let has_failed = state.is_some_and(RolloutState::has_failed);
        let is_proven = !has_failed && state.is_some_and(RolloutState::has_settled_in_enough_slots);
        let desired = catalogue.workloads().get(name);
        let is_wanted = |desired: &&DesiredWorkload| {
            !has_failed && desired.pin.as_ref().is_none_or(|pin| pin.downloads_newest)
        };
        let latest = desired.filter(is_wanted).map(DesiredWorkload::latest_revision);
        let previous = desired.filter(|_| !is_proven).and_then(DesiredWorkload::previous_revision);
        let previous = desired.and_then(DesiredWorkload::pinned_revision).or(previous);
        let both = latest.into_iter().chain(previous);
        both.filter_map(|wanted| wanted.release.as_ref().ok())
    }

    /// Applies a newly computed rollout state, if any, to the local slots, and marks the slots that have
    /// settled.
    ///
    /// If another node reported a failure, copies the report into this node's claim, so that it survives the
    /// loss of that node. As a result, even a failure that a single member fabricated is final for that
    /// rollout attempt.
    pub fn update_rollout(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        name: &WorkloadName,
        state: Option<RolloutState>,
    ) {
        self.end_backoff_of_replaced_revision(catalogue, name);
        let desired = catalogue.workloads().get(name);
        let rollout = desired.and_then(|desired| Some((desired, desired.rollout()?)));
        let (Some(state), Some((desired, rollout))) = (state, rollout) else {
            self.rollouts.remove(name);
            self.trials.remove(name);
            return self.update_revision_failures(ctx, catalogue, name);
        };
        let (now, settle) = (ctx.now.mono, Duration::from_millis(rollout.settle_ms));
        let (run_key, mark) = (desired.revision_hash, desired.revision_mark());
        let failed = state.has_failed().then_some(mark);
        let is_new_failure =
            failed.is_some() && self.rollouts.get(name).is_none_or(|s| s.failure_reporter(mark).is_none());
        let (mut changed, mut rolls_back) = (false, false);
        let may_settle = !self.trial(desired, name).is_some_and(Trial::is_active)
            && !desired.is_in_canary()
            && desired.pin.is_none();
        for (number, slot) in self.slots.of_workload_mut(name) {
            let current = slot.current_instance.as_ref().filter(|current| current.revision_hash == run_key);
            let settles_at = current
                .map(|current| current.started_at + settle)
                .filter(|_| may_settle && slot.settled_revision_mark != Some(mark));
            slot.settles_at = settles_at.filter(|at| *at > now);
            // A slot that has settled stays settled across holders, until a holder runs it without having
            // settled.
            let has_settled = settles_at.is_some_and(|at| at <= now)
                || (may_settle && slot.current_instance.is_none() && state.has_revision_ever_settled(number));
            let settled = if has_settled { Some(mark) } else { slot.settled_revision_mark };
            changed |= (slot.settled_revision_mark, slot.failed_revision_mark) != (settled, failed);
            rolls_back |= failed.is_some() && slot.failed_revision_mark != failed;
            (slot.settled_revision_mark, slot.failed_revision_mark) = (settled, failed);
        }
        if let Some(other) = state.failed_sibling_workload().filter(|_| rolls_back) {
            let event =
                Event::new(EventKind::RolledBack, format!("{name} is rolled back together with {other}"));
            ctx.emit_event(
                event.of(name).because(
                    "both workloads were deployed together, and the other workload's rollout failed",
                ),
            );
        }
        self.rollouts.insert(name.clone(), state);
        self.update_revision_failures(ctx, catalogue, name);
        self.advance_trial(ctx, desired, name);
        if is_new_failure {
            self.queue_sibling_workloads(catalogue, name);
        }
        if changed {
            self.schedule_claim_publication(ctx, name);
        }
    }

    /// Reports in a slot's claim that the latest revision has failed, which rolls back all slots.
    pub(super) fn fail_rollout(
        &mut self,
        ctx: &mut Context,
        desired: &DesiredWorkload,
        key: &SlotKey,
        why: String,
    ) {
        let (name, number) = (&key.0, key.1);
        let Some(slot) = self.slots.get_mut(key) else { return };
        slot.failed_revision_mark = Some(desired.revision_mark());
        (slot.consecutive_failures, slot.retry_at) = (0, None);
        let text = format!("generation {} of {name} is rolled back", desired.spec.generation);
        ctx.emit_event(Event::new(EventKind::RolledBack, text).of(name).slot(number).because(why));
        self.schedule_claim_publication(ctx, name);
        self.pending_changes.workloads_to_evaluate.insert(name.clone());
    }
}
