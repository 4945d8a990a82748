//! The agent, what it sees of the rest of the node, and what follows from its decisions.

use crate::agent::view::{Members, Place, View, Zones};
use crate::agent::{Agent, Changes, Fate, Fetch, PendingClaim, Response};
use crate::catalogue::Catalogue;
use crate::claim::Claim;
use crate::context::Context;
use crate::io::{ExecutorEvent, Output};
use crate::leases::NOT_LENT;
use crate::message::{Answer, Load, Message, Offer};
use crate::node::Node;
use crate::rollout::Progress;
use crate::workload::WorkloadSpec;
use crate::zones::Assignment;
use orbweave_model::{Hash, InstanceId, NodeId, Resources, SlotRange, WorkloadName};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::membership::MemberState;

impl Node {
    /// What the agent sees of the rest of the node.
    fn agent_view(&self) -> View<'_> {
        View {
            me: self.ctx.me,
            info: &self.info,
            is_leaving: self.leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            authority: &self.authority,
            members: self,
            zones: self,
            place: self,
        }
    }

    /// Has the agent do something, and does what follows from that.
    pub(super) fn with_agent<T>(&mut self, act: impl FnOnce(&mut Agent, &mut Context, &Catalogue) -> T) -> T {
        let result = act(&mut self.agent, &mut self.ctx, &self.catalogue);
        let Changes { touched, fetches } = self.agent.take_changes();
        self.queue.enqueue_each(touched);
        for Fetch { hash, size, workload } in fetches {
            let providers = self.providers(&workload);
            self.ctx.emit(Output::Fetch { hash, size, providers });
        }
        result
    }

    /// A placer offers slots, which may be this node itself.
    pub(crate) fn on_offer(&mut self, from: NodeId, offer: Offer) {
        match self.agent.consider(&self.ctx, &self.agent_view(), from, &offer) {
            Response::Answer(verdict) => self.answer(from, offer.id, &offer.workload, verdict),
            Response::Wait => {}
            Response::Claim(slots) => {
                self.with_agent(|agent, ctx, catalogue| agent.claim(ctx, catalogue, from, &offer, slots));
            }
        }
    }

    fn answer(&mut self, to: NodeId, id: u64, workload: &WorkloadName, verdict: Verdict) {
        let Load { free, slots, .. } = self.load_now();
        let answer = Answer { id, verdict, free, held: self.held_here(workload), load: slots };
        if to == self.ctx.me {
            self.on_answer(to, &answer);
        } else {
            self.ctx.emit(Output::Datagram { to, bytes: Message::Answer(answer).encode() });
        }
    }

    /// The claim is durable: the placer is told, unless the slot was given up meanwhile.
    pub(super) fn accept_offer(&mut self, to: NodeId, offer: u64, key: &(WorkloadName, u32)) {
        if self.agent.holds(key) {
            self.answer(to, offer, &key.0, Verdict::Fits);
        }
    }

    /// Brings what this node holds of a workload in line with what is wanted, one slot after the other: what
    /// becomes of one may depend on those before it.
    pub(crate) fn review_slots(&mut self, name: &WorkloadName) {
        let rollout = self.agent.read_rollout(&self.agent_view(), name);
        self.with_agent(|agent, ctx, catalogue| agent.follow_rollout(ctx, catalogue, name, rollout));
        let review = self.agent.review(&self.agent_view(), name);
        for slot in &review.slots {
            let key = (name.clone(), *slot);
            let fate = match self.agent.fate(&self.agent_view(), &key, &review) {
                Fate::Runs | Fate::GoesOn if !self.may_run(&key) => Fate::Waits(NOT_LENT),
                fate => fate,
            };
            self.with_agent(|agent, ctx, catalogue| agent.apply(ctx, catalogue, &key, fate));
        }
    }

    /// Prepares the component of a workload for which this node stands by.
    pub(crate) fn review_standby(&mut self, name: &WorkloadName) {
        if let Some(release) = self.agent.release_to_prepare(&self.agent_view(), name) {
            self.with_agent(|agent, ctx, _| agent.prepare(ctx, name, release));
        }
    }

    /// Whether the components are here of which instances of a workload start now, the newest first. What is not
    /// here is fetched for other nodes.
    pub(crate) fn prefetch(&mut self, name: &WorkloadName) -> Vec<bool> {
        self.with_agent(|agent, _, catalogue| agent.prefetch(catalogue, name))
    }

    /// A blob is here, or could not be fetched: a component, or data of a job.
    pub(super) fn on_blob(&mut self, hash: Hash, outcome: &Result<(), String>) {
        let is_here = outcome.is_ok();
        if self.with_agent(|agent, ctx, catalogue| agent.on_prefetched(ctx, catalogue, hash, is_here)) {
            self.with_zones(|zones, _, view| zones.on_component(view, hash));
        }
        self.on_job_blob(hash, outcome);
        let has_contact = self.has_contact();
        self.with_agent(|agent, ctx, catalogue| {
            agent.on_component(ctx, catalogue, hash, outcome, has_contact);
        });
    }

    pub(super) fn on_executor(&mut self, instance: InstanceId, event: ExecutorEvent) {
        let has_contact = self.has_contact();
        self.with_agent(|agent, ctx, catalogue| {
            agent.on_executor(ctx, catalogue, instance, event, has_contact);
        });
    }

    /// Whether this node can ask others for anything: one on scheduled links cannot while it is dark.
    fn has_contact(&self) -> bool {
        !self.is_intermittent() || self.links.is_attached()
    }

    /// Ends slots that have drained, and starts again what failed a while ago.
    pub(super) fn advance_slots(&mut self) {
        let now = self.ctx.now.mono;
        let Some(due) = self.agent.due_slots(now) else { return };
        for key in due {
            self.with_agent(|agent, ctx, catalogue| agent.advance(ctx, catalogue, &key));
        }
        self.agent.schedule(now);
    }

    /// Signs and stages the claims that are due.
    pub(super) fn publish_claims(&mut self) {
        for (name, PendingClaim { after, contradicts, .. }) in self.agent.take_due_claims(self.ctx.now.mono) {
            let claim = self.agent.claim_of(&name);
            self.stage_claim(&name, &claim, after, contradicts);
        }
    }

    /// Whom to ask for a workload's component, the likeliest first.
    fn providers(&self, name: &WorkloadName) -> Vec<NodeId> {
        let origin = self.catalogue.workloads().get(name).and_then(|d| d.spec.origin);
        let holders = self.catalogue.claims().get(name).into_iter().flatten();
        let running = holders.filter(|(_, c)| c.ranges.iter().any(|r| r.phase == Phase::Running));
        let mut providers: Vec<NodeId> = Vec::new();
        for node in running.map(|(n, _)| *n).chain(origin).chain(self.links.linked()) {
            if node != self.ctx.me && !providers.contains(&node) && self.counts(node) {
                providers.push(node);
            }
        }
        providers.extend(self.remote_providers(name));
        providers
    }

    /// What is free here, and how much is held.
    pub(crate) fn load_now(&self) -> Load {
        let (jobs, writes) = (self.taken_beside_slots(), self.ctx.disk.writes());
        Load {
            free: self.agent.free(&self.info.capacity, jobs, writes),
            slots: self.agent.slots().len() as u32,
            coordinate: Some(self.links.coordinate()),
        }
    }

    /// Slots of a workload that are assigned to this node, those included whose claim is not durable yet.
    pub(crate) fn held_here(&self, name: &WorkloadName) -> u32 {
        self.agent.held(name)
    }

    /// The claims on a slot of holders that are there.
    pub(crate) fn holdings(&self, name: &WorkloadName, slot: u32) -> Vec<Holding> {
        self.agent.holdings(&self.agent_view(), name, slot)
    }

    /// Whether the slot of this holder should be elsewhere.
    pub(crate) fn yields(&self, name: &WorkloadName, slot: u32, holder: NodeId) -> bool {
        self.agent.yields(&self.agent_view(), name, slot, holder)
    }

    /// Splits some slots of this holder into those that should be elsewhere (`true`) and those that may stay.
    pub(crate) fn yielding<'a>(
        &'a self,
        name: &'a WorkloadName,
        holder: NodeId,
        slots: SlotRange,
    ) -> impl Iterator<Item = (SlotRange, bool)> + 'a {
        let parts = self.agent_view().alike(name, slots);
        parts.map(move |part| (part, self.yields(name, part.start, holder)))
    }

    /// Why the slot of this holder should be elsewhere.
    pub(crate) fn why_it_yields(&self, name: &WorkloadName, slot: u32, holder: NodeId) -> Option<String> {
        self.agent.why_it_yields(&self.agent_view(), name, slot, holder)
    }

    /// The same under a specification that may not hold yet.
    pub(crate) fn why_it_would_yield(
        &self,
        name: &WorkloadName,
        slot: u32,
        holder: NodeId,
        spec: &WorkloadSpec,
    ) -> Option<String> {
        self.agent.why_it_would_yield(&self.agent_view(), name, slot, holder, spec)
    }

    /// The nodes that have the component of a workload ready for a failover.
    pub(crate) fn standbys(&self, name: &WorkloadName) -> Vec<NodeId> {
        self.agent_view().standbys(name)
    }

    /// Why the release that a slot would run is refused here, if it is.
    pub(crate) fn refusal_of(&self, name: &WorkloadName, slot: u32) -> Option<&String> {
        self.agent.wanted(&self.catalogue, name, slot)?.release.as_ref().err()
    }

    /// How far the rollout of a workload is. `None` where there is nothing to go back to.
    pub fn progress(&self, name: &WorkloadName) -> Option<Progress> {
        self.agent.progress(&self.agent_view(), name)
    }
}

impl Members for Node {
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        self.membership.state(node) == MemberState::Alive
    }

    fn is_new(&self, node: NodeId) -> bool {
        self.partition.is_new(node)
    }

    fn counts(&self, node: NodeId) -> bool {
        Node::counts(self, node)
    }

    fn serves(&self, name: &WorkloadName, holder: NodeId) -> bool {
        Node::serves(self, name, holder)
    }

    fn is_cut_off_from(&self, name: &WorkloadName) -> bool {
        Node::is_cut_off_from(self, name)
    }

    fn name(&self, node: NodeId) -> String {
        Node::name(self, node)
    }
}

impl Zones for Node {
    fn assignment(&self, name: &WorkloadName, slot: u32) -> Assignment {
        Node::assignment(self, name, slot)
    }

    fn who_runs_elsewhere(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        Node::who_runs_elsewhere(self, name, slot)
    }

    fn held_elsewhere(&self, name: &WorkloadName) -> Vec<(NodeId, &Claim)> {
        let allotted = self.zones.allotted_elsewhere(name);
        allotted.map(|(leader, allotment)| (leader, &allotment.claim)).collect()
    }

    fn all_run_here(&self, name: &WorkloadName) -> bool {
        let running = self.claimed(name, |phase| phase == Phase::Running).map(|(_, slots)| slots);
        self.assigned(name, true).next().is_some()
            && self.zones.others_here(&self.catalogue, name, running).next().is_none()
    }

    fn have_room_elsewhere(&self, spec: &WorkloadSpec) -> bool {
        self.zones_with_room(spec).is_some()
    }
}

impl Place for Node {
    fn judge(&self, name: &WorkloadName, slot: u32) -> Verdict {
        self.placer.judge_this_node(&self.placer_view(), name, slot)
    }

    fn taken_by_jobs(&self) -> Resources {
        self.taken_beside_slots()
    }

    fn relieves(&self, holder: NodeId) -> bool {
        self.placer_view().may_relieve(holder)
    }
}
