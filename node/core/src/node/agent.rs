//! Connects the agent to the rest of the node, and applies its decisions.

use crate::agent::view::{AgentView, LocalPlacementQueries, MemberQueries, ZoneQueries};
use crate::agent::{Agent, AgentChanges, ComponentFetch, OfferDecision, PendingClaim, SlotAction};
use crate::catalogue::Catalogue;
use crate::claim::Claim;
use crate::claim_fields::{AllotmentFields, MoveReason};
use crate::context::Context;
use crate::handover::RemainingSlots;
use crate::interface::Output;
use crate::io::ExecutorEvent;
use crate::leases::REASON_NO_LEASE;
use crate::message::{Answer, Datagram, Load, Offer};
use crate::node::Node;
use crate::protocol::reports::ServingReport;
use crate::rollout::Progress;
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Hash, InstanceId, NodeId, Resources, SlotRange, WorkloadName};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::membership::MemberState;

impl Node {
    /// Returns a read-only view of the node's state for the agent, the subsystem that runs this node's
    /// replicas.
    fn agent_view(&self) -> AgentView<'_> {
        AgentView {
            me: self.ctx.me,
            local_node_info: &self.own_node_info,
            is_leaving: self.is_leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            authority: &self.authority,
            members: self,
            zones: self,
            placement: self,
        }
    }

    /// Calls `act` on the agent, the subsystem that runs this node's replicas. Then queues the affected
    /// workloads for re-evaluation and starts the requested blob fetches.
    pub(super) fn with_agent<T>(&mut self, act: impl FnOnce(&mut Agent, &mut Context, &Catalogue) -> T) -> T {
        let result = act(&mut self.replica_agent, &mut self.ctx, &self.catalogue);
        let AgentChanges { workloads_to_evaluate: touched, fetches } = self.replica_agent.take_changes();
        self.reconcile_queue.enqueue_many(touched);
        for ComponentFetch { hash, size_bytes: size, workload } in fetches {
            let providers = self.component_sources(&workload);
            self.announce_fetch(hash);
            self.ctx.emit(Output::Fetch { hash, size, providers });
        }
        result
    }

    /// Handles an offer of slots from a placer, which may be this node.
    pub(crate) fn on_offer(&mut self, from: NodeId, offer: Offer) {
        match self.replica_agent.evaluate_offer(&self.ctx, &self.agent_view(), from, &offer) {
            OfferDecision::Respond(verdict) => {
                if verdict == Verdict::Fits && from != self.ctx.me && !self.is_on_scheduled_links() {
                    // The placer has missed this node's claim, and would next offer the slot to another node.
                    self.send_claim(from, &offer.workload);
                }
                self.respond_to_offer(from, offer.id, &offer.workload, verdict)
            }
            OfferDecision::WaitForDurableClaim => {}
            OfferDecision::Claim(slots) => {
                self.with_agent(|agent, ctx, catalogue| {
                    agent.claim_slots(ctx, catalogue, from, &offer, slots)
                });
            }
        }
    }

    fn respond_to_offer(&mut self, to: NodeId, id: u64, workload: &WorkloadName, verdict: Verdict) {
        let Load { free, slots, .. } = self.current_load();
        let response = Answer { id, verdict, free, held: self.local_slot_count(workload), load: slots };
        if to == self.ctx.me {
            self.on_offer_response(to, &response);
        } else {
            self.ctx.emit(Output::Datagram { to, bytes: Datagram::Answer(response).encode() });
        }
    }

    /// Notifies the offering node that its offer of a slot is accepted, unless the slot has since been
    /// released. Called once the claim on the slot is durable.
    pub(super) fn accept_offer(&mut self, to: NodeId, offer: u64, key: &(WorkloadName, u32)) {
        if self.replica_agent.holds_slot(key) {
            self.respond_to_offer(to, offer, &key.0, Verdict::Fits);
        }
    }

    /// Reconciles this node's slots of a workload with the desired state. Slots are handled in order, because
    /// the decision for one may depend on the earlier ones.
    pub(crate) fn reconcile_slots(&mut self, name: &WorkloadName) {
        self.apply_scaling_decision(name);
        let rollout = self.replica_agent.compute_rollout_state(&self.agent_view(), name);
        self.with_agent(|agent, ctx, catalogue| agent.update_rollout(ctx, catalogue, name, rollout));
        if let Some(why) = self.replica_agent.decide_rollback(self.ctx.now.mono, &self.agent_view(), name) {
            self.with_agent(|agent, ctx, catalogue| agent.roll_back(ctx, catalogue, name, why));
        }
        self.update_pin(name);
        let downloads = self
            .catalogue
            .workloads()
            .get(name)
            .and_then(|of| of.pin.as_ref())
            .is_some_and(|pin| pin.downloads_newest);
        if downloads && self.local_slot_count(name) > 0 {
            self.prefetch_components_for_peers(name);
        }
        let is_rolled_back = self.replica_agent.is_rolled_back(&self.catalogue, name);
        self.catalogue.set_rolled_back(name, is_rolled_back);
        let mut review = self.replica_agent.start_slot_review(&self.agent_view(), name);
        review.keeps_surplus =
            self.surplus_replicas.review(self.ctx.now.mono, name, self.remaining_slots(name));
        for slot in &review.slots {
            let key = (name.clone(), *slot);
            let decision = match self.replica_agent.decide_slot_action(&self.agent_view(), &key, &review) {
                SlotAction::Run | SlotAction::KeepUntilReplaced if !self.check_or_request_lease(&key) => {
                    SlotAction::Suspend(REASON_NO_LEASE)
                }
                decision => decision,
            };
            self.with_agent(|agent, ctx, catalogue| agent.apply_slot_action(ctx, catalogue, &key, decision));
        }
        let moves = self.replica_agent.decide_moves(self.ctx.now.mono, &self.agent_view(), name);
        self.replica_agent.apply_moves(&self.ctx, name, moves);
    }

    /// Returns the progress of the slots that a scale-down leaves, if this node runs a surplus replica that could
    /// serve in their place. The slots of exclusive work are not interchangeable.
    fn remaining_slots(&self, name: &WorkloadName) -> Option<RemainingSlots> {
        let desired = self.catalogue.workloads().get(name)?;
        let count = desired.slot_count();
        let own = self.replica_agent.slots_of_workload(name).rev();
        let mut surplus = own.take_while(|(number, _)| *number >= desired.replica_count());
        if count == 0
            || desired.spec.exclusive.is_some()
            || !surplus.any(|(_, slot)| slot.running_instance_id().is_some())
        {
            return None;
        }
        let has_slot_in = |phase: Phase| {
            let mut local = self.claimed_slots(name, move |claimed| claimed == phase);
            let mut remote =
                self.zones.remote_assignment_records(name).flat_map(|(_, record)| &record.claim.ranges);
            local.any(|(holder, slots)| slots.start < count && MemberQueries::is_healthy(self, holder))
                || remote.any(|range| range.slots.start < count && range.phase == phase)
        };
        Some(if has_slot_in(Phase::Running) {
            RemainingSlots::Running
        } else if has_slot_in(Phase::Preparing) {
            RemainingSlots::Starting
        } else if self.evaluate_fit(name, 0) == Verdict::Fits
            || self.has_other_candidate(name, 0)
            || (self.slot_zone_assignment(name, 0) != SlotZoneAssignment::ThisZone
                && self.can_move_to_other_zone(name, 0))
        {
            RemainingSlots::Placeable
        } else {
            RemainingSlots::Unplaceable
        })
    }

    /// Starts to hand over this node's replicas, and leaves afterwards.
    pub(super) fn on_stop(&mut self) {
        self.with_agent(|agent, ctx, _| agent.start_handover(ctx.now.mono));
        self.leave_after_handover();
    }

    pub(super) fn leave_after_handover(&mut self) {
        if !self.is_leaving && self.replica_agent.is_handover_finished(self.ctx.now.mono, &self.agent_view())
        {
            // The only node of a mesh has nothing to report.
            if self.zones.is_multi_zone() || self.alive_count() > 1 {
                let view = self.agent_view();
                let pending = self.replica_agent.pending_handovers(&view);
                self.not_handed_over = pending.map(|(name, of)| (name.clone(), of.explain())).collect();
            }
            self.on_leave();
        }
    }

    /// Returns the workloads whose replicas this node has stopped before a replacement ran, each with the reason.
    #[doc(hidden)]
    pub fn not_handed_over(&self) -> impl Iterator<Item = (&WorkloadName, &'static str)> {
        self.not_handed_over.iter().map(|(name, why)| (name, *why))
    }

    /// Returns whether this node has announced that it leaves.
    #[doc(hidden)]
    pub fn has_left(&self) -> bool {
        self.is_leaving
    }

    /// Prepares a workload's component if this node is a standby for it.
    pub(crate) fn prepare_standby(&mut self, name: &WorkloadName) {
        if let Some(release) = self.replica_agent.pending_standby_release(&self.agent_view(), name) {
            self.with_agent(|agent, ctx, _| agent.prepare_as_standby(ctx, name, release));
        }
    }

    /// Fetches the components that a workload's new instances currently use, so that other nodes can get them
    /// from this node. Returns, for each component from newest to oldest, whether it is already stored
    /// locally.
    pub(crate) fn prefetch_components_for_peers(&mut self, name: &WorkloadName) -> Vec<bool> {
        self.with_agent(|agent, _, catalogue| agent.prefetch_for_other_nodes(catalogue, name))
    }

    /// Handles the result of fetching a blob, which is a component or a job's data.
    pub(super) fn on_blob_fetched(&mut self, hash: Hash, outcome: &Result<(), String>) {
        let is_fetched = outcome.is_ok();
        self.set_download_percent(hash, None);
        if self.with_agent(|agent, ctx, catalogue| agent.on_prefetched(ctx, catalogue, hash, is_fetched)) {
            self.with_zones(|zones, _, view| zones.on_component_fetched(view, hash));
            for node in self.links.linked_scheduled_peers().collect::<Vec<_>>() {
                self.retry_placement_on(node);
            }
        }
        self.on_job_blob_fetched(hash, outcome);
        let has_contact = self.can_reach_other_nodes();
        self.with_agent(|agent, ctx, catalogue| {
            agent.on_component_fetched(ctx, catalogue, hash, outcome, has_contact);
        });
    }

    pub(super) fn on_executor_event(&mut self, instance: InstanceId, event: ExecutorEvent) {
        let has_contact = self.can_reach_other_nodes();
        self.with_agent(|agent, ctx, catalogue| {
            agent.on_executor_event(ctx, catalogue, instance, event, has_contact);
        });
    }

    /// Records the requests that local instances have handled. Returns whether a workload must be evaluated.
    pub(super) fn on_serving_reports(&mut self, reports: &[ServingReport]) -> bool {
        self.record_load(reports);
        self.with_agent(|agent, ctx, catalogue| agent.on_serving_reports(ctx, catalogue, reports))
    }

    /// Returns whether this node can reach other nodes. This is false only for a node on scheduled links that
    /// is between contacts.
    #[doc(hidden)]
    pub fn can_reach_other_nodes(&self) -> bool {
        !self.is_on_scheduled_links() || self.links.is_attached_to_ground_node()
    }

    /// Returns the workload, number of exits and last exit reason of each local program that keeps exiting.
    #[doc(hidden)]
    pub fn exiting_programs(&self) -> Vec<(WorkloadName, u32, String)> {
        self.replica_agent.exiting_programs(self.ctx.now.mono)
    }

    /// Releases slots that have finished draining, and restarts failed instances whose backoff has elapsed.
    pub(super) fn advance_slots(&mut self) {
        for key in self.replica_agent.due_slots(self.ctx.now.mono) {
            self.with_agent(|agent, ctx, catalogue| agent.handle_slot_deadlines(ctx, catalogue, &key));
        }
    }

    /// Signs and stages the claims that are due.
    pub(super) fn publish_claims(&mut self) {
        for (name, PendingClaim { after_commit_actions: after, is_correction: contradicts, .. }) in
            self.replica_agent.take_due_claims(self.ctx.now.mono)
        {
            let claim = self.replica_agent.build_claim(&name);
            let body = self.replica_agent.build_claim_fields(&self.catalogue, &name).encode_with(&claim);
            self.stage_claim(&name, body, after, contradicts);
        }
    }

    /// Returns the nodes from which to fetch a workload's component, most likely source first.
    pub(super) fn component_sources(&self, name: &WorkloadName) -> Vec<NodeId> {
        let origin = self.catalogue.workloads().get(name).and_then(|d| d.spec.origin);
        let holders = self.catalogue.claims().get(name).into_iter().flatten();
        let running = holders.filter(|(_, c)| c.ranges.iter().any(|r| r.phase == Phase::Running));
        let mut providers: Vec<NodeId> = Vec::new();
        for node in running.map(|(n, _)| *n).chain(origin).chain(self.links.linked_local_peers()) {
            if node != self.ctx.me && !providers.contains(&node) && self.counts(node) {
                providers.push(node);
            }
        }
        providers.extend(self.remote_component_sources(name));
        providers
    }

    /// Returns this node's current load: its free resources and the number of slots that it holds.
    pub(crate) fn current_load(&self) -> Load {
        let (jobs, writes) = (self.resources_used_by_jobs_and_stores(), self.ctx.disk.is_writable());
        Load {
            free: self.replica_agent.free_capacity(&self.own_node_info.capacity, jobs, writes),
            slots: self.replica_agent.slots().len() as u32,
            coordinate: Some(self.links.coordinate()),
        }
    }

    /// Returns the number of a workload's slots on this node, including those whose claim is not durable yet.
    pub(crate) fn local_slot_count(&self, name: &WorkloadName) -> u32 {
        self.replica_agent.held_slot_count(name)
    }

    /// Returns the claims on a slot by holders that are present.
    pub(crate) fn claims_on_slot(&self, name: &WorkloadName, slot: u32) -> Vec<Holding> {
        self.replica_agent.claims_on_slot(&self.agent_view(), name, slot)
    }

    /// Returns whether a holder should give up a slot so that the replica moves to another node.
    pub(crate) fn should_move_replica(&self, name: &WorkloadName, slot: u32, holder: NodeId) -> bool {
        self.replica_agent.should_yield(&self.agent_view(), name, slot, holder)
    }

    /// Splits a holder's slots into ranges that should move to another node (`true`) and ranges that may stay
    /// (`false`).
    pub(crate) fn split_into_moving_and_staying_slots<'a>(
        &'a self,
        name: &'a WorkloadName,
        holder: NodeId,
        slots: SlotRange,
    ) -> impl Iterator<Item = (SlotRange, bool)> + 'a {
        let parts = self.agent_view().group_slots_that_move_together(name, holder, slots);
        parts.map(move |part| (part, self.should_move_replica(name, part.start, holder)))
    }

    /// Returns the reason why a holder's replica should move to another node, or `None` if it may stay.
    pub(crate) fn replica_move_reason(
        &self,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
    ) -> Option<String> {
        self.replica_agent.yield_reason(&self.agent_view(), name, slot, holder)
    }

    /// Returns the reason why a holder's replica would have to move to another node under `spec`, which may
    /// not be in effect yet.
    pub(crate) fn replica_move_reason_for_spec(
        &self,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
        spec: &WorkloadSpec,
    ) -> Option<String> {
        self.replica_agent.yield_reason_for_spec(&self.agent_view(), name, slot, holder, spec)
    }

    /// Returns the nodes that have a workload's component ready for a failover.
    pub(crate) fn standby_nodes(&self, name: &WorkloadName) -> Vec<NodeId> {
        self.agent_view().standbys(name)
    }

    /// Returns the reason why this node rejects the release that a slot would run, or `None` if it accepts
    /// the release.
    pub(crate) fn release_rejection_reason(&self, name: &WorkloadName, slot: u32) -> Option<&String> {
        self.replica_agent.desired_revision(&self.catalogue, name, slot)?.release.as_ref().err()
    }

    /// Returns the progress of a workload's rollout, or `None` if there is no previous revision to roll back
    /// to.
    pub fn progress(&self, name: &WorkloadName) -> Option<Progress> {
        self.replica_agent.rollout_progress(&self.agent_view(), name)
    }
}

impl MemberQueries for Node {
    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        self.membership.state(node) == MemberState::Alive
    }

    fn has_recently_joined(&self, node: NodeId) -> bool {
        self.partition_detector.is_new_member(node)
    }

    fn has_effective_claims(&self, node: NodeId) -> bool {
        Node::counts(self, node)
    }

    fn is_awaited(&self, node: NodeId) -> bool {
        self.placer.is_awaiting_member(node) && !self.counts(node)
    }

    fn is_holder_serving_workload(&self, name: &WorkloadName, holder: NodeId) -> bool {
        Node::is_holder_serving_slots(self, name, holder)
    }

    fn is_cut_off_too_long_for(&self, name: &WorkloadName) -> bool {
        Node::is_cut_off_too_long_for(self, name)
    }

    fn display_name(&self, node: NodeId) -> String {
        Node::name(self, node)
    }
}

impl ZoneQueries for Node {
    fn slot_zone_assignment(&self, name: &WorkloadName, slot: u32) -> SlotZoneAssignment {
        Node::slot_zone_assignment(self, name, slot)
    }

    fn describe_remote_holder(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        Node::describe_zone_running_slot(self, name, slot)
    }

    fn remote_claims(&self, name: &WorkloadName) -> Vec<(NodeId, &Claim)> {
        let allotted = self.zones.remote_assignment_records(name);
        allotted.map(|(leader, allotment)| (leader, &allotment.claim)).collect()
    }

    fn remote_fields(&self, name: &WorkloadName) -> Vec<&AllotmentFields> {
        self.zones.remote_assignment_fields(name).collect()
    }

    fn are_all_slots_in_zone_running(&self, name: &WorkloadName) -> bool {
        let running = self.claimed_slots(name, |phase| phase == Phase::Running).map(|(_, slots)| slots);
        self.assigned_slots(name, true).next().is_some()
            && self.zones.local_slots_except(&self.catalogue, name, running).next().is_none()
    }

    fn has_remote_capacity(&self, need: &Need<'_>) -> bool {
        self.describe_zones_with_capacity(need).is_some()
    }

    fn has_other_replica(&self, name: &WorkloadName) -> bool {
        let stays = |holder: NodeId| {
            let reason = self.catalogue.claim_fields(name, holder).move_request.map(|request| request.reason);
            holder != self.ctx.me && !matches!(reason, Some(MoveReason::STOPPING | MoveReason::LEAVING_ZONE))
        };
        let mut remote =
            self.zones.remote_assignment_records(name).flat_map(|(_, record)| &record.claim.ranges);
        remote.any(|range| range.phase == Phase::Running)
            || self.claimed_slots(name, |phase| phase == Phase::Running).any(|(holder, _)| stays(holder))
    }

    fn can_move_to_other_zone(&self, name: &WorkloadName, slot: u32) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let need = desired.placement_requirements(name, slot);
        // Leaves take no slot that a hub could run, and no zone takes those that another has added for its load.
        let hubs = self.zones.hub_zones();
        let is_hub_in_reach = |zone: &str| hubs.contains(zone) && !self.next_hops_to_zone(zone).is_empty();
        !self.is_on_scheduled_links()
            && desired.uses.site.is_none()
            && slot < desired.shared_slot_count()
            && self.zones.zones_with_capacity_for_replica(self.zone(), &need).into_iter().any(is_hub_in_reach)
    }
}

impl LocalPlacementQueries for Node {
    fn evaluate_fit(&self, name: &WorkloadName, slot: u32) -> Verdict {
        self.placer.evaluate_local_node(&self.placer_view(), name, slot)
    }

    fn has_other_candidate(&self, name: &WorkloadName, slot: u32) -> bool {
        !self.is_on_scheduled_links() && self.placer.has_other_candidate(&self.placer_view(), name, slot)
    }

    fn resources_used_by_jobs(&self) -> Resources {
        self.resources_used_by_jobs_and_stores()
    }

    fn may_take_load_from(&self, holder: NodeId) -> bool {
        self.placer_view().may_take_over_from(holder)
    }
}
