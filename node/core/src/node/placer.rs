//! Connects the placer and the reconcile queue to the rest of the node, and applies their decisions.

use crate::message::{Answer, Load};
use crate::node::Node;
use crate::placer::FLAP_WINDOW;
use crate::placer::view::{Holders, LocalSlot, LocalSlots, Members, View};
use crate::workload::WorkloadSpec;
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::candidate::Candidate;
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::rivals::{Holding, Phase};

impl Node {
    /// Returns the placer's view of the rest of the node.
    pub(crate) fn placer_view(&self) -> View<'_> {
        View {
            me: self.ctx.me,
            now: self.ctx.now.mono,
            info: &self.info,
            is_leaving: self.leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            links: &self.links,
            zones: &self.zones,
            members: self,
            holders: self,
            local: self,
        }
    }

    /// Returns this node's view of `nodes` as candidates for a workload's slots. Nodes without a node record
    /// are omitted.
    pub(crate) fn candidates(
        &self,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Vec<Candidate<'_>> {
        self.placer.candidates(&self.placer_view(), nodes, name, spec)
    }

    /// Queues all workloads for re-evaluation.
    pub(crate) fn enqueue_all(&mut self) {
        self.queue.enqueue_each(self.catalogue.workloads().keys().cloned());
        self.queue.enqueue_each(self.agent.slots().keys().map(|(name, _)| name.clone()));
    }

    /// Queues the workloads claimed by a member, because the validity of its claims may have changed.
    pub(crate) fn enqueue_claims_of(&mut self, node: NodeId) {
        self.queue.enqueue_claims_of(&self.catalogue, node);
    }

    /// Evaluates a workload: reconciles this node's slots of it, and finds its vacant slots.
    pub(super) fn evaluate(&mut self, name: &WorkloadName) {
        self.assign_to_zones(name);
        self.reconcile_slots(name);
        if self.is_on_scheduled_links() {
            // A node on scheduled links does not know which members are alive, so it places no slots.
            return;
        }
        self.prepare_standby(name);
        let review = self.placer.review(&self.placer_view(), name);
        self.placer.apply_review(&mut self.ctx, name, review);
    }

    /// Offers the vacant slots that are due.
    pub(super) fn place_vacant(&mut self) {
        let now = self.ctx.now.mono;
        let Some(mut round) = self.placer.start_round(now) else { return };
        while let Some(batch) =
            self.placer.next_batch(now, &mut round, |name| self.queue.postponed_until(name))
        {
            let mut rng = self.ctx.rng.clone();
            let best = self.placer.choose_candidate(&self.placer_view(), &round, &batch, &mut rng);
            self.ctx.rng = rng;
            let best = best.filter(|best| {
                // A satellite has no links to other zones.
                let is_cut_off = self.links.is_scheduled(best.to) && self.has_remote_voters(&batch.0);
                !is_cut_off && self.reaches_voters(&batch.0) && self.may_fetch(best.to, &batch.0)
            });
            let Some(best) = best else {
                round.on_unplaced(batch);
                continue;
            };
            if let Some(offer) = self.placer.send_offer(&mut self.ctx, &mut round, &batch, best) {
                self.on_offer(self.ctx.me, offer);
            }
        }
    }

    /// Returns whether `node` can fetch a workload's component. A node on scheduled links can get it only
    /// from its host during a short contact, so the host prefetches it first.
    fn may_fetch(&mut self, node: NodeId, name: &WorkloadName) -> bool {
        !self.links.is_scheduled(node) || self.prefetch(name).first() == Some(&true)
    }

    /// Handles a candidate's response to an offer.
    pub(crate) fn on_offer_response(&mut self, from: NodeId, response: &Answer) {
        let name = self.name(from);
        if self.placer.is_hand_over_response(from, response) {
            let kept = self.placer_view().active_slot_count();
            self.placer.on_hand_over_response(&mut self.ctx, from, &name, response, kept);
        } else if self.placer.on_offer_response(&mut self.ctx, from, &name, response) {
            self.sync_with(from);
        }
    }

    /// Notifies the placer that a member came up.
    pub(super) fn on_newcomer(&mut self, node: NodeId) {
        let now = self.ctx.now.mono;
        if let Some(times) = self.links.count_arrival(now, node, FLAP_WINDOW) {
            self.placer.on_newcomer(now, node, times, !self.agent.slots().is_empty());
        }
    }

    /// Hands a slot over to a new member, if rebalancing is due and this node is next to give one up.
    pub(super) fn rebalance(&mut self) {
        if self.placer.start_rebalance(self.ctx.now.mono) {
            let balance = self.placer.decide_rebalance(&self.placer_view());
            self.placer.apply_rebalance(&mut self.ctx, balance);
        }
    }
}

impl Members for Node {
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node)
    }

    fn is_seen_indirectly(&self, node: NodeId) -> bool {
        self.membership.is_seen_indirectly(node)
    }

    fn in_self_doubt(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn load_of(&self, node: NodeId) -> Option<Load> {
        Node::load_of(self, node)
    }

    fn coordinate_of(&self, node: NodeId) -> Option<Coordinate> {
        Node::coordinate_of(self, node)
    }

    fn name(&self, node: NodeId) -> String {
        Node::name(self, node)
    }
}

impl Holders for Node {
    fn claims_are_effective(&self, node: NodeId) -> bool {
        Node::counts(self, node)
    }

    fn holdings(&self, name: &WorkloadName, slot: u32) -> Vec<Holding> {
        Node::holdings(self, name, slot)
    }

    fn held_ranges<'a>(
        &'a self,
        name: &'a WorkloadName,
    ) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a> {
        let is_kept = |phase| phase != Phase::Draining;
        // Slots that this node has just claimed or released may not be published yet.
        let own = self.agent.claim_of(name).ranges.into_iter().filter(move |range| is_kept(range.phase));
        Box::new(self.claimed_slots(name, is_kept).chain(own.map(|range| (self.ctx.me, range.slots))))
    }

    fn split_by_yielding(
        &self,
        name: &WorkloadName,
        holder: NodeId,
        slots: SlotRange,
    ) -> Vec<(SlotRange, bool)> {
        Node::split_by_yield(self, name, holder, slots).collect()
    }

    fn standbys(&self, name: &WorkloadName) -> Vec<NodeId> {
        Node::standbys(self, name)
    }

    fn is_cut_off_from(&self, name: &WorkloadName) -> bool {
        Node::is_cut_off_from(self, name)
    }
}

impl LocalSlots for Node {
    fn load(&self) -> Load {
        self.current_load()
    }

    fn held_here(&self, name: &WorkloadName) -> u32 {
        Node::local_slot_count(self, name)
    }

    fn draining_here(&self, name: &WorkloadName) -> u32 {
        self.agent.draining_count(name)
    }

    fn is_backing_off(&self, name: &WorkloadName) -> bool {
        self.agent.is_backing_off(self.ctx.now.mono, name)
    }

    fn slots(&self) -> Box<dyn Iterator<Item = LocalSlot<'_>> + '_> {
        Box::new(self.agent.slots().iter().map(|(key, held)| LocalSlot {
            key,
            epoch: held.epoch,
            score: held.score,
            phase: held.phase,
            since: held.since,
            is_staged: held.staged,
        }))
    }

    fn is_release_refused(&self, name: &WorkloadName, slot: u32) -> bool {
        self.release_rejection(name, slot).is_some()
    }

    fn is_rolling_out(&self, name: &WorkloadName) -> bool {
        self.progress(name).is_some_and(|progress| !progress.is_over)
    }
}
