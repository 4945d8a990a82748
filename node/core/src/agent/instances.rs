//! The instance manager: starts the desired revision in each slot, retries failed instances, and stops
//! drained ones.

use super::prefetch::PrefetchState;
use super::slot::{Instance, StartupStage};
use super::{Agent, ComponentFetch, SlotAction, SlotKey};
use crate::catalogue::{Catalogue, DesiredWorkload};
use crate::common::Backoff;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::io::{ExecutorEvent, PROGRAM_ENDED_PREFIX, Start};
use crate::workload::resources_per_replica;
use orbweave_model::{Hash, InstanceId, Mono, WorkloadName};
use orbweave_scheduler::contract::Replace;
use orbweave_scheduler::rivals::Phase;
use std::time::Duration;

/// Time for which a draining instance keeps serving, while other nodes learn that it is draining.
const INSTANCE_DRAIN_DURATION: Duration = Duration::from_secs(2);
/// How long a node refuses a slot that it released this soon after claiming it. Otherwise a placer with
/// another view, or a malicious one, makes it claim and release the slot as fast as its disk allows.
const SLOT_RECLAIM_DELAY: Duration = Duration::from_secs(1);
/// Backoff between attempts to start an instance on this node.
const START_RETRY_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Delay between start attempts while a node on scheduled links is out of contact.
const OUT_OF_CONTACT_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Number of failed starts after which this node releases the slot, so that another node can try to run it.
pub(super) const START_FAILURES_MAX: u32 = 3;
/// The reason reported when a leaving node stops its slots.
const REASON_NODE_LEAVING: &str = "this node is leaving";

/// A period in which this node refuses the slots of a workload that failed here.
#[derive(Debug)]
pub(super) struct WorkloadBackoff {
    /// Number of slots that were released because of the failures.
    release_count: u32,
    pub(super) until: Mono,
    /// The workload's latest revision or deviation at the time, if a failed start caused the backoff.
    revision_hash: Option<Hash>,
}

impl Agent {
    /// Carries out the action that was decided for a slot: runs, keeps, suspends or releases it.
    pub fn apply_slot_action(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        key: &SlotKey,
        action: SlotAction,
    ) {
        match action {
            SlotAction::Run => {
                if let Some(slot) = self.slots.get_mut(key) {
                    slot.resumes_previous_revision &= slot.current_instance.is_none();
                }
                let wanted =
                    self.desired_revision(catalogue, &key.0, key.1).filter(|wanted| wanted.release.is_ok());
                self.stop_unwanted_replacement_instance(ctx, key, wanted.map(|wanted| wanted.revision_hash));
                self.start_desired_revision(ctx, catalogue, key);
            }
            SlotAction::KeepUntilReplaced => {
                self.stop_unwanted_replacement_instance(ctx, key, None);
                if let Some(slot) = self.slots.get_mut(key) {
                    (slot.retry_at, slot.resumes_previous_revision) = (None, true);
                }
            }
            SlotAction::Suspend(why) => self.suspend_slot(ctx, key, why),
            SlotAction::Release(why) => self.drain_slot(ctx, key, why),
        }
    }

    /// Stops the instance that is starting as a replacement in this slot, unless it runs the `wanted`
    /// revision. A replacement becomes unwanted when its release is revoked or an operator rolls back.
    fn stop_unwanted_replacement_instance(&mut self, ctx: &mut Context, key: &SlotKey, wanted: Option<Hash>) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        if let Some(instance) = slot.next_instance.take_if(|next| wanted != Some(next.revision_hash)) {
            ctx.emit(Output::Stop { instance: instance.id });
        }
    }

    /// Starts the desired revision of a slot.
    fn start_desired_revision(&mut self, ctx: &mut Context, catalogue: &Catalogue, key: &SlotKey) {
        let Some(wanted) = self.desired_revision(catalogue, &key.0, key.1) else { return };
        let Ok(release) = wanted.release else { return };
        let (run_key, generation, statement) = (wanted.revision_hash, wanted.generation, release.statement());
        let Some(slot) = self.slots.get_mut(key) else { return };
        // A new revision may fix the failure, so it does not wait for the backoff. For a program that keeps
        // exiting, so may new options.
        let had_exits = slot.last_attempted_generation != generation && slot.program_exits.take().is_some();
        let is_deviating = catalogue.workloads().get(&key.0).is_some_and(DesiredWorkload::is_deviating);
        let has_rejoined = std::mem::replace(&mut slot.is_deviating, is_deviating) && !is_deviating;
        let is_new_revision = (generation > slot.last_attempted_generation || has_rejoined)
            && slot.last_attempted_revision.is_some_and(|attempted| attempted != run_key);
        if had_exits || is_new_revision {
            slot.retry_at = None;
        }
        // Do not restart the instance for a generation that does not affect it.
        let is_older = |current: &&mut Box<Instance>| {
            current.revision_hash == run_key && current.generation != generation
        };
        if let Some(current) = slot.current_instance.as_mut().filter(is_older) {
            current.generation = generation;
            self.schedule_claim_publication(ctx, &key.0);
            return;
        }
        if slot.instances().any(|instance| instance.revision_hash == run_key) || slot.retry_at.is_some() {
            return;
        }
        slot.required_resources = resources_per_replica(&wanted.required_resources);
        if slot.last_attempted_generation != generation {
            (slot.last_attempted_generation, slot.consecutive_failures) = (generation, 0);
        }
        slot.last_attempted_revision = Some(run_key);
        self.started_instance_count += 1;
        ctx.is_node_state_entry_dirty = true;
        slot.next_instance = Some(Box::new(Instance {
            id: InstanceId(self.started_instance_count),
            revision_hash: run_key,
            generation,
            component: statement.blake3,
            publishers: statement
                .part_publishers()
                .map(|(_, key)| key)
                .chain([statement.publisher])
                .collect(),
            required_resources: slot.required_resources,
            stage: StartupStage::Fetching,
            started_at: ctx.now.mono,
        }));
        self.watch_fetch(ctx.now.mono, key, statement.blake3);
        self.fetch_component(ctx, key, (statement.blake3, statement.size));
    }

    /// Fetches a component, once for all slots of a workload that wait for it.
    fn fetch_component(&mut self, ctx: &mut Context, key: &SlotKey, (hash, size): (Hash, u64)) {
        let workload = key.0.clone();
        if !self.component_fetches.insert((hash, workload.clone())) {
            return;
        }
        let text = format!("fetching the component of {workload}");
        ctx.emit_event(Event::new(EventKind::FetchStarted, text).of(&workload).slot(key.1));
        // A prefetch in progress serves this slot too.
        if !matches!(
            self.prefetches.get(&hash),
            Some(PrefetchState::Fetching | PrefetchState::FetchingForOtherNodes(_))
        ) {
            self.pending_changes.fetches.push(ComponentFetch { hash, size_bytes: size, workload });
        }
    }

    /// Handles the result of a component fetch. `has_contact` is false if this node is on scheduled links and
    /// could not reach any peer.
    pub fn on_component_fetched(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        hash: Hash,
        outcome: &Result<(), String>,
        has_contact: bool,
    ) {
        self.component_fetches.retain(|(fetched, _)| *fetched != hash);
        if outcome.is_ok() {
            self.on_delayed_component_fetched(hash);
        }
        for key in self.slots.waiting_for(hash) {
            match outcome {
                Ok(()) => self.start_instance(ctx, catalogue, &key),
                Err(why) => {
                    let text = format!("cannot fetch the component of {}", key.0);
                    let event = Event::new(EventKind::FetchFailed, text).of(&key.0).slot(key.1);
                    ctx.emit_event(event.because(why.clone()));
                    self.on_start_failed(ctx, catalogue, &key, why, has_contact);
                }
            }
        }
    }

    fn start_instance(&mut self, ctx: &mut Context, catalogue: &Catalogue, key: &SlotKey) {
        let Some(wanted) = self.desired_revision(catalogue, &key.0, key.1) else { return };
        // Check the release again just before the start: it may have been revoked in the meantime.
        let Ok(release) = wanted.release else { return };
        let Some(next) = self.slots.get_mut(key).and_then(|slot| slot.next_instance.as_mut()) else { return };
        if next.revision_hash != wanted.revision_hash {
            // The desired revision changed during the fetch, so this instance is about to be stopped.
            return;
        }
        next.stage = StartupStage::Compiling;
        let revision = wanted.revision();
        let desired = catalogue.workloads().get(&key.0);
        let start = Start {
            instance: next.id,
            workload: key.0.clone(),
            slot: key.1,
            release: release.clone(),
            env: revision.env.into_iter().collect(),
            memory_bytes: revision.need.memory_bytes,
            call_time: Duration::from_millis(revision.call_time_ms),
            concurrency: revision.concurrency,
            health: revision.health,
            links: revision.links.unwrap_or_default(),
            exclusive: desired.is_some_and(|desired| desired.spec.exclusive.is_some()),
        };
        let event = Event::new(EventKind::FetchDone, format!("fetched the component of {}", key.0));
        let took = ctx.now.mono.since(next.started_at);
        ctx.emit_event(event.of(&key.0).slot(key.1).instance(next.id).took(took));
        ctx.emit(Output::Start(Box::new(start)));
    }

    /// Handles a state change that the executor reports for an instance. Events may still arrive for an
    /// instance that was stopped.
    pub fn on_executor_event(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        instance: InstanceId,
        event: ExecutorEvent,
        has_contact: bool,
    ) {
        let Some(key) = self.slots.find_instance(instance) else { return };
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let instance_event =
            |kind, text: String| Event::new(kind, text).of(&key.0).slot(key.1).instance(instance);
        match event {
            ExecutorEvent::Compiled { cached, took } => {
                if let Some(next) = slot.next_instance.as_mut() {
                    next.stage = StartupStage::Starting;
                }
                let how = if cached { "was loaded from the cache" } else { "is compiled" };
                let text = format!("the component of {} {how}", key.0);
                ctx.emit_event(instance_event(EventKind::Compiled, text).took(took));
            }
            ExecutorEvent::Running => {
                let now = ctx.now.mono;
                let Some(mut next) = slot.next_instance.take_if(|next| next.id == instance) else { return };
                next.stage = StartupStage::Running;
                let took = now.since(std::mem::replace(&mut next.started_at, now));
                let component = next.component;
                let replaced = slot.current_instance.replace(next);
                (slot.consecutive_failures, slot.has_run_on_this_node, slot.failed_deviation) =
                    (0, true, None);
                if slot.phase == Phase::Preparing {
                    (slot.phase, slot.phase_entered_at) = (Phase::Running, now);
                }
                if let Some(replaced) = replaced {
                    ctx.emit(Output::Stop { instance: replaced.id });
                }
                let text = format!("{}/{} is running", key.0, key.1);
                ctx.emit_event(instance_event(EventKind::Started, text).epoch(slot.epoch).took(took));
                self.backoff_by_workload.remove(&key.0);
                self.on_component_running(ctx, &key.0, component);
                self.publish_claim_batched(ctx, &key.0);
                ctx.emit(Output::WorkloadChanged(key.0.clone()));
            }
            ExecutorEvent::Failed { reason } => {
                let text = format!("{}/{} failed", key.0, key.1);
                ctx.emit_event(instance_event(EventKind::Failed, text).because(reason.clone()));
                self.on_instance_failed(ctx, catalogue, &key, instance, &reason, has_contact);
            }
        }
    }

    fn on_instance_failed(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        key: &SlotKey,
        instance: InstanceId,
        reason: &str,
        has_contact: bool,
    ) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let ended = slot.current_instance.take_if(|current| current.id == instance);
        let run_time = ended.as_ref().map_or(Duration::ZERO, |ended| ctx.now.mono.since(ended.started_at));
        let ended = ended.map(|ended| ended.revision_hash);
        let next = slot.next_instance.as_ref().map(|next| (next.id, next.revision_hash));
        if ended.is_some() {
            if slot.phase == Phase::Draining {
                return self.release_slot(
                    ctx,
                    key,
                    EventKind::Stopped,
                    "the replica failed while draining".to_owned(),
                );
            }
            slot.phase = Phase::Preparing;
            // The failures counted so far belong to the replacement, not to this instance.
            slot.consecutive_failures = 0;
            self.schedule_claim_publication(ctx, &key.0);
        }
        // The replacement instance continues to start.
        if next.is_some_and(|(id, _)| id != instance) {
            return;
        }
        let failed = ended.or(next.map(|(_, run_key)| run_key));
        if failed.is_some_and(|run_key| self.record_rollout_failure(ctx, catalogue, key, run_key, reason)) {
            self.slots.get_mut(key).into_iter().for_each(|slot| slot.next_instance = None);
            return;
        }
        if reason.starts_with(PROGRAM_ENDED_PREFIX) {
            let slot = self.slots.get_mut(key).filter(|_| ended.is_none());
            if slot.is_some_and(|slot| slot.fall_back_from_deviation(ctx.now.mono, catalogue, &key.0)) {
                return;
            }
            return self.schedule_program_restart(ctx.now.mono, key, run_time, reason);
        }
        self.on_start_failed(ctx, catalogue, key, reason, has_contact);
    }

    /// Handles a failed start: retries on this node with backoff, and eventually releases the slot to other
    /// nodes.
    fn on_start_failed(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        key: &SlotKey,
        why: &str,
        has_contact: bool,
    ) {
        let now = ctx.now.mono;
        let contract = catalogue.partition_contracts().get(&key.0);
        let is_pinned = contract.is_some_and(|contract| contract.replace == Replace::Never);
        self.on_start_delayed(key, true);
        let Some(slot) = self.slots.get_mut(key) else { return };
        let was_starting = slot.next_instance.take().is_some();
        if !has_contact {
            // No peer was reachable to provide the component, so this does not count as a failure.
            slot.retry_at = Some(now + OUT_OF_CONTACT_RETRY_DELAY);
            return;
        }
        slot.consecutive_failures += 1;
        slot.resumes_previous_revision &= slot.consecutive_failures < START_FAILURES_MAX;
        if was_starting && slot.fall_back_from_deviation(now, catalogue, &key.0) {
            return;
        }
        let stays = slot.current_instance.is_some() || (is_pinned && slot.has_run_on_this_node);
        if slot.consecutive_failures < START_FAILURES_MAX || stays {
            let retry_at = now + START_RETRY_BACKOFF.delay_after_failures(slot.consecutive_failures);
            slot.retry_at = Some(retry_at);
        } else {
            self.release_slot_and_back_off(ctx, key, format!("failed {START_FAILURES_MAX} times: {why}"));
            if let Some(backoff) = self.backoff_by_workload.get_mut(&key.0) {
                backoff.revision_hash =
                    catalogue.workloads().get(&key.0).map(DesiredWorkload::deployed_revision_hash);
            }
        }
    }

    /// Ends the backoff that failed starts have caused, if the workload has a new revision since then.
    pub(super) fn end_backoff_of_replaced_revision(&mut self, catalogue: &Catalogue, name: &WorkloadName) {
        let Some(failed) = self.backoff_by_workload.get(name).and_then(|backoff| backoff.revision_hash)
        else {
            return;
        };
        if catalogue.workloads().get(name).is_some_and(|desired| desired.deployed_revision_hash() != failed) {
            self.backoff_by_workload.remove(name);
        }
    }

    /// Releases a slot that cannot run on this node, and refuses slots of its workload for a backoff period.
    pub fn release_slot_and_back_off(&mut self, ctx: &mut Context, key: &SlotKey, why: String) {
        let now = ctx.now.mono;
        let before = self
            .backoff_by_workload
            .get(&key.0)
            .filter(|backoff| backoff.until + START_RETRY_BACKOFF.max_delay > now);
        let times = before.map_or(0, |backoff| backoff.release_count);
        let pause = START_RETRY_BACKOFF.delay_after_failures(times.saturating_add(4));
        let backoff = WorkloadBackoff {
            release_count: times.saturating_add(1),
            until: now + pause,
            revision_hash: None,
        };
        self.backoff_by_workload.insert(key.0.clone(), backoff);
        self.release_slot(ctx, key, EventKind::ClaimReleased, why);
    }

    /// Stops a slot's instances immediately because its lease has expired.
    pub fn on_lease_expired(&mut self, ctx: &mut Context, key: &SlotKey, why: &str) {
        match self.slots.get(key) {
            Some(slot) if slot.phase == Phase::Draining => {
                self.release_slot(ctx, key, EventKind::Stopped, why.to_owned());
            }
            Some(slot) if slot.has_instance() => self.suspend_slot(ctx, key, why),
            _ => {}
        }
    }

    /// Stops a slot's instances. The slot stays assigned to this node unless another node takes it in the
    /// meantime.
    fn suspend_slot(&mut self, ctx: &mut Context, key: &SlotKey, why: &str) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        slot.retry_at = None;
        if !slot.has_instance() {
            return;
        }
        slot.instance_ids().for_each(|instance| ctx.emit(Output::Stop { instance }));
        (slot.current_instance, slot.next_instance) = (None, None);
        (slot.phase, slot.phase_entered_at) = (Phase::Preparing, ctx.now.mono);
        let text = format!("{}/{} is suspended on this node", key.0, key.1);
        ctx.emit_event(Event::new(EventKind::Stopped, text).of(&key.0).slot(key.1).because(why));
        self.schedule_claim_publication(ctx, &key.0);
        ctx.emit(Output::WorkloadChanged(key.0.clone()));
    }

    /// Stops routing new calls to a slot's instance, and stops the instance once other nodes have had time to
    /// notice.
    fn drain_slot(&mut self, ctx: &mut Context, key: &SlotKey, why: String) {
        let now = ctx.now.mono;
        let Some(slot) = self.slots.get_mut(key) else { return };
        if slot.current_instance.is_none() {
            if now < slot.phase_entered_at + SLOT_RECLAIM_DELAY {
                self.refused_slots.retain(|_, until| now < *until);
                self.refused_slots.insert(key.clone(), now + SLOT_RECLAIM_DELAY);
            }
            return self.release_slot(ctx, key, EventKind::ClaimReleased, why);
        }
        (slot.phase, slot.phase_entered_at, slot.drain_deadline) =
            (Phase::Draining, now, Some(now + INSTANCE_DRAIN_DURATION));
        // Cancel the replacement instance too.
        slot.retry_at = None;
        if let Some(next) = slot.next_instance.take() {
            ctx.emit(Output::Stop { instance: next.id });
        }
        let text = format!("{}/{} is draining", key.0, key.1);
        ctx.emit_event(Event::new(EventKind::Drained, text).of(&key.0).slot(key.1).because(why));
        self.schedule_claim_publication(ctx, &key.0);
        ctx.emit(Output::WorkloadChanged(key.0.clone()));
    }

    /// Releases a slot and stops its instances.
    fn release_slot(&mut self, ctx: &mut Context, key: &SlotKey, kind: EventKind, why: String) {
        let Some(slot) = self.slots.remove(key) else { return };
        slot.instance_ids().for_each(|instance| ctx.emit(Output::Stop { instance }));
        let text = format!("{}/{} is released by this node", key.0, key.1);
        ctx.emit_event(Event::new(kind, text).of(&key.0).slot(key.1).epoch(slot.epoch).because(why));
        self.schedule_claim_publication(ctx, &key.0);
        self.pending_changes.workloads_to_evaluate.insert(key.0.clone());
        ctx.emit(Output::WorkloadChanged(key.0.clone()));
    }

    /// Drains all slots because this node is leaving.
    ///
    /// Some workloads have a partition contract that waits for an absent holder to return. Their slots are
    /// suspended instead, unless this node's key was revoked (`is_revoked`).
    pub fn drain_all_slots(&mut self, ctx: &mut Context, catalogue: &Catalogue, is_revoked: bool) {
        for key in self.slots.keys().cloned().collect::<Vec<_>>() {
            let waits =
                catalogue.partition_contracts().get(&key.0).is_some_and(|contract| contract.waits_at_all());
            if waits && !is_revoked {
                self.suspend_slot(ctx, &key, REASON_NODE_LEAVING);
            } else {
                self.drain_slot(ctx, &key, REASON_NODE_LEAVING.to_owned());
            }
        }
    }

    /// Returns the slots whose deadline has passed.
    pub fn due_slots(&mut self, now: Mono) -> Vec<SlotKey> {
        self.slots.due(now)
    }

    /// Handles a slot's expired deadlines: releases the slot if it has drained, or retries a failed start.
    pub fn handle_slot_deadlines(&mut self, ctx: &mut Context, catalogue: &Catalogue, key: &SlotKey) {
        let now = ctx.now.mono;
        let Some(slot) = self.slots.get_mut(key) else { return };
        if slot.settles_at.take_if(|at| *at <= now).is_some() {
            self.pending_changes.workloads_to_evaluate.insert(key.0.clone());
        }
        let is_slow = slot.fetch_overdue_at.take_if(|at| *at <= now).is_some()
            && slot.next_instance.as_ref().is_some_and(|next| next.stage == StartupStage::Fetching);
        if slot.drain_deadline.is_some_and(|at| at <= now) {
            self.release_slot(ctx, key, EventKind::Stopped, "the replica finished draining".to_owned());
        } else if slot.retry_at.take_if(|at| *at <= now).is_some() {
            self.start_desired_revision(ctx, catalogue, key);
        } else if is_slow {
            self.on_start_delayed(key, false);
        }
    }

    pub(super) fn prune_backoffs(&mut self, now: Mono) {
        self.backoff_by_workload.retain(|_, backoff| backoff.until + START_RETRY_BACKOFF.max_delay > now);
    }
}
