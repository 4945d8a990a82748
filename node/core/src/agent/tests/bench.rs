//! Test harness for the agent without its node. The test controls the rest of the node; fetches and instance
//! starts complete immediately.

use crate::agent::view::{AgentView, LocalPlacementQueries, MemberQueries, ZoneQueries};
use crate::agent::{Agent, AgentChanges, OfferDecision, SlotAction};
use crate::catalogue::{self, Catalogue};
use crate::claim::{Claim, ClaimRange};
use crate::context::{AfterCommitAction, Context};
use crate::cordon::{Cordon, Service};
use crate::interface::Output;
use crate::io::ExecutorEvent;
use crate::message::Offer;
use crate::node_info::NodeInfo;
use crate::quota::Quota;
use crate::testing::{START_TIME, ShortIdNames, TestMesh, node_info};
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Hash, InstanceId, Label, NodeId, Resources, WorkloadName};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::quota::Bounds;
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::RollbackGuard;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The only other node in the zone.
pub const OTHER: NodeId = NodeId([99; 32]);
/// The reason reported while exclusive work waits for its lease.
pub const NO_LEASE: &str = "no lease";

/// A configurable mock of the rest of the node.
pub struct MockNode {
    pub me: NodeId,
    /// Whether the other node is unresponsive but not yet declared dead.
    pub is_suspected: bool,
    /// Whether the other node joined only recently.
    pub is_new: bool,
    pub is_cut_off: bool,
    pub assignment: SlotZoneAssignment,
    /// The placement verdict for this node.
    pub verdict: Verdict,
    /// Whether the other node is loaded enough that this node may take over its slots.
    pub may_relieve: bool,
    pub all_running: bool,
    pub has_other_candidate: bool,
    pub has_remote_capacity: bool,
    /// The assignment of another zone.
    pub remote: Option<(Claim, crate::claim_fields::AllotmentFields)>,
}

impl MemberQueries for MockNode {
    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new([self.me, OTHER].into_iter())
    }

    fn is_healthy(&self, _: NodeId) -> bool {
        !self.is_suspected
    }

    fn has_recently_joined(&self, _: NodeId) -> bool {
        self.is_new
    }

    fn has_effective_claims(&self, _: NodeId) -> bool {
        true
    }

    fn is_awaited(&self, _: NodeId) -> bool {
        false
    }

    fn is_holder_serving_workload(&self, _: &WorkloadName, _: NodeId) -> bool {
        true
    }

    fn is_cut_off_too_long_for(&self, _: &WorkloadName) -> bool {
        self.is_cut_off
    }

    fn display_name(&self, node: NodeId) -> String {
        if node == OTHER { "other".to_owned() } else { node.short() }
    }
}

impl ZoneQueries for MockNode {
    fn slot_zone_assignment(&self, _: &WorkloadName, _: u32) -> SlotZoneAssignment {
        self.assignment
    }

    fn describe_remote_holder(&self, _: &WorkloadName, _: u32) -> Option<String> {
        (self.assignment == SlotZoneAssignment::RunningInOtherZone)
            .then(|| "another zone keeps the slot".to_owned())
    }

    fn remote_claims(&self, _: &WorkloadName) -> Vec<(NodeId, &Claim)> {
        self.remote.iter().map(|(claim, _)| (NodeId([98; 32]), claim)).collect()
    }

    fn remote_fields(&self, _: &WorkloadName) -> Vec<&crate::claim_fields::AllotmentFields> {
        self.remote.iter().map(|(_, fields)| fields).collect()
    }

    fn are_all_slots_in_zone_running(&self, _: &WorkloadName) -> bool {
        self.all_running
    }

    fn has_remote_capacity(&self, _: &Need<'_>) -> bool {
        self.has_remote_capacity
    }

    fn has_other_replica(&self, _: &WorkloadName) -> bool {
        false
    }

    fn can_move_to_other_zone(&self, _: &WorkloadName, _: u32) -> bool {
        self.has_remote_capacity
    }
}

impl LocalPlacementQueries for MockNode {
    fn evaluate_fit(&self, _: &WorkloadName, _: u32) -> Verdict {
        self.verdict.clone()
    }

    fn has_other_candidate(&self, _: &WorkloadName, _: u32) -> bool {
        self.has_other_candidate
    }

    fn resources_used_by_jobs(&self) -> Resources {
        Resources::default()
    }

    fn may_take_load_from(&self, _: NodeId) -> bool {
        self.may_relieve
    }
}

pub struct Bench {
    pub papers: TestMesh,
    pub ctx: Context,
    pub agent: Agent,
    pub info: NodeInfo,
    pub is_leaving: bool,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    pub catalogue: Catalogue,
    pub mock: MockNode,
    pub has_lease: bool,
    /// Whether component fetches fail. `starts_fail` does the same for instance starts.
    pub fetches_fail: bool,
    pub starts_fail: bool,
    /// A component whose fetches never finish.
    pub stalled: Option<Hash>,
    /// Whether this node can reach other nodes.
    pub has_contact: bool,
    /// The running instances.
    pub running: BTreeSet<InstanceId>,
    /// Number of instances started.
    pub started: u32,
    /// Number of component fetches.
    pub fetched: u32,
    /// The slots whose acceptance was reported to placers.
    pub accepted: Vec<u32>,
    /// The text and cause of each emitted event.
    pub events: Vec<(String, Option<String>)>,
}

pub fn shop() -> WorkloadName {
    "shop".parse().unwrap()
}

impl Bench {
    /// Creates a node that has the specification of a workload with four replicas, and holds none of its
    /// slots.
    pub fn new() -> Self {
        let papers = TestMesh::new();
        let ctx = papers.context(1);
        let info = node_info("here");
        let nodes = [ctx.me, OTHER].map(|node| (node, Arc::new(info.clone())));
        let mock = MockNode {
            me: ctx.me,
            is_suspected: false,
            is_new: false,
            is_cut_off: false,
            assignment: SlotZoneAssignment::ThisZone,
            verdict: Verdict::Fits,
            may_relieve: false,
            all_running: false,
            has_other_candidate: false,
            has_remote_capacity: false,
            remote: None,
        };
        let mut bench = Self {
            agent: Agent::new(0),
            papers,
            ctx,
            info,
            is_leaving: false,
            nodes: nodes.into(),
            catalogue: Catalogue::new(RollbackGuard::new()),
            mock,
            has_lease: true,
            fetches_fail: false,
            starts_fail: false,
            stalled: None,
            has_contact: true,
            running: BTreeSet::new(),
            started: 0,
            fetched: 0,
            accepted: Vec::new(),
            events: Vec::new(),
        };
        bench.deploy(|_| {});
        bench
    }

    /// Returns the first generation of the workload, modified by `change`.
    pub fn spec(&self, change: impl FnOnce(&mut WorkloadSpec)) -> WorkloadSpec {
        let mut spec = self.papers.spec(4);
        change(&mut spec);
        spec
    }

    /// Submits the next generation of the workload: the first generation, modified by `change`.
    pub fn deploy(&mut self, change: impl FnOnce(&mut WorkloadSpec)) {
        let known = self.catalogue.workloads().get(&shop()).map_or(0, |desired| desired.spec.generation);
        let mut spec = self.spec(change);
        spec.generation = known + 1;
        self.papers.submit_spec((&mut self.ctx, &mut self.catalogue), &shop(), &spec, false);
        self.run_until_idle();
    }

    /// Applies a cordon record for this node, or a quota record for the workload's namespace.
    fn apply_record(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) {
        let bytes = self.papers.sign_record(&self.papers.operator, kind, key, body.clone());
        let by_admission = self.papers.sign_record(&self.papers.admission, kind, key, body);
        let mut store = Store::new(1);
        for bytes in [bytes, by_admission] {
            store.merge(Record::open(&bytes, self.papers.mesh, &*self.ctx.signature_verifier).unwrap());
        }
        let (store, authority) = (&store, &self.papers.authority);
        let view = catalogue::view::CatalogueView {
            record_store: store,
            authority,
            is_multi_zone: false,
            node_names: &ShortIdNames,
        };
        self.catalogue.resolve_cordon(&mut self.ctx, &view, self.mock.me);
        self.catalogue.resolve_quota(&mut self.ctx, &view, &self.papers.spec(1).namespace());
        self.run_until_idle();
    }

    pub fn drain_this_node(&mut self) {
        let body = Cordon { generation: 1, service: Service::Drained }.encode();
        self.apply_record(RecordKind::CORDON, &self.mock.me.to_string(), body);
    }

    /// Limits the workload's namespace to this many instances.
    pub fn set_quota(&mut self, instances: u32) {
        let bounds = Bounds { instances: Some(instances.into()), ..Bounds::default() };
        let body = Quota { generation: 1, bounds }.encode();
        self.apply_record(RecordKind::QUOTA, self.papers.spec(1).namespace().as_str(), body);
    }

    /// Sets a label on the other node.
    pub fn label_other_node(&mut self, label: &str) {
        let mut info = self.info.clone();
        info.labels = [label.parse::<Label>().unwrap()].into_iter().collect();
        self.nodes.insert(OTHER, Arc::new(info));
    }

    /// Applies a claim of the other node on a slot.
    pub fn claim_elsewhere(&mut self, slot: u32, epoch: u64, phase: Phase) {
        let claim = Claim::of([ClaimRange::one(slot, epoch, phase, 0, Some(1))].into_iter());
        self.catalogue.on_claim(&mut self.ctx, shop(), OTHER, Arc::new(claim));
        self.run_until_idle();
    }

    pub fn view(&self) -> AgentView<'_> {
        AgentView {
            me: self.ctx.me,
            local_node_info: &self.info,
            is_leaving: self.is_leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            authority: &self.papers.authority,
            members: &self.mock,
            zones: &self.mock,
            placement: &self.mock,
        }
    }

    /// Builds an offer from the other node, with the correct count of slots that this node holds.
    pub fn offer(&self, slot: u32) -> Offer {
        let held = self.agent.held_slot_count(&shop());
        Offer { id: 1, workload: shop(), generation: 1, slot, epoch_seen: 0, held, score: 0, count: None }
    }

    pub fn evaluate_offer(&self, offer: &Offer) -> OfferDecision {
        self.agent.evaluate_offer(&self.ctx, &self.view(), OTHER, offer)
    }

    /// Claims the offered slots, without making the claim durable.
    pub fn claim(&mut self, offer: &Offer) {
        let OfferDecision::Claim(slots) = self.evaluate_offer(offer) else { panic!("{offer:?} is refused") };
        self.agent.claim_slots(&self.ctx, &self.catalogue, OTHER, offer, slots);
    }

    /// Claims a slot, and runs it if possible.
    pub fn hold(&mut self, slot: u32) {
        self.claim(&self.offer(slot));
        self.run_until_idle();
    }

    /// Does the node's work until none is left: reviews workloads, publishes claims and simulates the
    /// executor.
    pub fn run_until_idle(&mut self) {
        loop {
            let AgentChanges { workloads_to_evaluate: mut touched, fetches } = self.agent.take_changes();
            touched.extend(self.catalogue.take_changes().workloads_to_evaluate);
            let claims = self.agent.take_due_claims(self.ctx.now.mono);
            let output = self.ctx.poll_output();
            if touched.is_empty() && fetches.is_empty() && claims.is_empty() && output.is_none() {
                return;
            }
            for fetch in fetches {
                self.fetched += 1;
                if self.stalled == Some(fetch.hash) {
                    continue;
                }
                let outcome = if self.fetches_fail { Err("no provider".to_owned()) } else { Ok(()) };
                let Self { agent, ctx, catalogue, .. } = self;
                agent.on_prefetched(ctx, catalogue, fetch.hash, outcome.is_ok());
                agent.on_component_fetched(ctx, catalogue, fetch.hash, &outcome, self.has_contact);
            }
            touched.iter().for_each(|name| self.review(name));
            for (name, pending) in claims {
                let claim = Arc::new(self.agent.build_claim(&name));
                let fields = self.agent.build_claim_fields(&self.catalogue, &name);
                self.catalogue.set_claim_fields(&name, self.mock.me, fields);
                self.catalogue.on_claim(&mut self.ctx, name, self.mock.me, claim);
                pending.after_commit_actions.into_iter().for_each(|after| self.on_durable(after));
            }
            output.into_iter().for_each(|output| self.handle_output(output));
        }
    }

    pub fn review(&mut self, name: &WorkloadName) {
        let rollout = self.agent.compute_rollout_state(&self.view(), name);
        self.agent.update_rollout(&mut self.ctx, &self.catalogue, name, rollout);
        if let Some(why) = self.agent.decide_rollback(self.ctx.now.mono, &self.view(), name) {
            self.agent.roll_back(&mut self.ctx, &self.catalogue, name, why);
        }
        let review = self.agent.start_slot_review(&self.view(), name);
        for slot in &review.slots {
            let key = (name.clone(), *slot);
            let action = match self.agent.decide_slot_action(&self.view(), &key, &review) {
                SlotAction::Run if !self.has_lease => SlotAction::Suspend(NO_LEASE),
                action => action,
            };
            self.agent.apply_slot_action(&mut self.ctx, &self.catalogue, &key, action);
        }
        let moves = self.agent.decide_moves(self.ctx.now.mono, &self.view(), name);
        self.agent.apply_moves(&self.ctx, name, moves);
        if let Some(release) = self.agent.pending_standby_release(&self.view(), name) {
            self.agent.prepare_as_standby(&mut self.ctx, name, release);
        }
    }

    fn on_durable(&mut self, after: AfterCommitAction) {
        match after {
            AfterCommitAction::StartClaimedSlots { workload, slots } => {
                self.agent.on_claim_durable(&mut self.ctx, &workload, slots);
            }
            AfterCommitAction::AcceptOffer { workload, slot, .. }
                if self.agent.holds_slot(&(workload.clone(), slot)) =>
            {
                self.accepted.push(slot);
            }
            _ => {}
        }
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Start(start) => {
                self.started += 1;
                if self.starts_fail {
                    return self.fail(start.instance);
                }
                self.running.insert(start.instance);
                self.report(start.instance, ExecutorEvent::Running);
            }
            Output::Stop { instance } => drop(self.running.remove(&instance)),
            Output::Notify(event) => self.events.push((event.text, event.cause)),
            _ => {}
        }
    }

    /// Reports a failure of an instance to the agent.
    pub fn fail(&mut self, instance: InstanceId) {
        self.running.remove(&instance);
        self.report(instance, ExecutorEvent::Failed { reason: "it trapped".to_owned() });
    }

    fn report(&mut self, instance: InstanceId, event: ExecutorEvent) {
        let Self { agent, ctx, catalogue, .. } = self;
        agent.on_executor_event(ctx, catalogue, instance, event, self.has_contact);
    }

    /// Advances time in steps of 250 ms.
    pub fn advance_secs(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            let now = &mut self.ctx.now;
            let step = Duration::from_millis(250);
            (now.mono, now.wall) = (now.mono + step, now.wall + step);
            let now = now.mono;
            self.agent.retry_due_prefetches(now, &self.catalogue);
            for key in self.agent.due_slots(now) {
                self.agent.handle_slot_deadlines(&mut self.ctx, &self.catalogue, &key);
                self.run_until_idle();
            }
            self.agent.prune(&mut self.ctx, &self.catalogue);
            for name in self.agent.workloads_with_pending_moves().cloned().collect::<Vec<_>>() {
                self.review(&name);
            }
            self.run_until_idle();
        }
    }

    /// Returns the slots that this node holds, and whether each is running.
    pub fn slots(&self) -> Vec<(u32, bool)> {
        let runs = |slot: &crate::agent::AssignedSlot| slot.phase == Phase::Running;
        self.agent.slots_of_workload(&shop()).map(|(number, slot)| (number, runs(slot))).collect()
    }

    /// Returns the cause of the latest event whose text contains `pattern`.
    pub fn last_cause(&self, pattern: &str) -> Option<&str> {
        let event = self.events.iter().rev().find(|(text, _)| text.contains(pattern));
        event.and_then(|(_, why)| why.as_deref())
    }

    /// Returns the simulated time since the start of the test.
    pub fn elapsed(&self) -> Duration {
        self.ctx.now.mono.since(START_TIME.mono)
    }
}
