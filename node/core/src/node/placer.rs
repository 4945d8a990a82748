//! The placer and the reconcile queue: what they see of the rest of the node, and what follows from their
//! decisions.

use crate::message::{Answer, Load};
use crate::node::Node;
use crate::placer::FLAP_WINDOW;
use crate::placer::view::{Holders, Members, Own, OwnSlot, View};
use crate::workload::WorkloadSpec;
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::candidate::Candidate;
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::rivals::{Holding, Phase};

impl Node {
    /// What the placer sees of the rest of the node.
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
            own: self,
        }
    }

    /// What this node believes of others that could take a slot of a workload. Those without a node record are
    /// left out.
    pub(crate) fn candidates(
        &self,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Vec<Candidate<'_>> {
        self.placer.candidates(&self.placer_view(), nodes, name, spec)
    }

    /// Everything depends on what changed.
    pub(crate) fn enqueue_all(&mut self) {
        self.queue.enqueue_each(self.catalogue.workloads().keys().cloned());
        self.queue.enqueue_each(self.agent.slots().keys().map(|(name, _)| name.clone()));
    }

    /// Whether a member's claims count may have changed.
    pub(crate) fn enqueue_claims_of(&mut self, node: NodeId) {
        self.queue.enqueue_claims_of(&self.catalogue, node);
    }

    /// Evaluates a workload: keeps what this node holds of it in order, and finds its vacant slots.
    pub(super) fn evaluate(&mut self, name: &WorkloadName) {
        self.assign_to_zones(name);
        self.review_slots(name);
        if self.is_intermittent() {
            // It does not see which members are alive, and so places nothing.
            return;
        }
        self.review_standby(name);
        let review = self.placer.review(&self.placer_view(), name);
        self.placer.apply(&mut self.ctx, name, review);
    }

    /// Offers the vacant slots that are due.
    pub(super) fn place_vacant(&mut self) {
        let now = self.ctx.now.mono;
        let Some(mut round) = self.placer.begin_round(now) else { return };
        while let Some(lot) = self.placer.next_lot(now, &mut round, |name| self.queue.postponed_until(name)) {
            let mut rng = self.ctx.rng.clone();
            let best = self.placer.choose(&self.placer_view(), &round, &lot, &mut rng);
            self.ctx.rng = rng;
            let best = best.filter(|best| {
                // A satellite has no links to other zones.
                let is_apart = self.links.is_scheduled(best.to) && self.has_remote_voters(&lot.0);
                !is_apart && self.reaches_voters(&lot.0) && self.may_fetch(best.to, &lot.0)
            });
            let Some(best) = best else {
                round.on_unplaced(lot);
                continue;
            };
            if let Some(offer) = self.placer.offer(&mut self.ctx, &mut round, &lot, best) {
                self.on_offer(self.ctx.me, offer);
            }
        }
    }

    /// Whether a node can fetch the component of a workload: in a short contact it gets it from its host alone,
    /// which so fetches it first.
    fn may_fetch(&mut self, node: NodeId, name: &WorkloadName) -> bool {
        !self.links.is_scheduled(node) || self.prefetch(name).first() == Some(&true)
    }

    /// A candidate answered an offer.
    pub(crate) fn on_answer(&mut self, from: NodeId, answer: &Answer) {
        let name = self.name(from);
        if self.placer.is_of_newcomer(from, answer) {
            let kept = self.placer_view().kept_here();
            self.placer.on_newcomer_answer(&mut self.ctx, from, &name, answer, kept);
        } else if self.placer.on_answer(&mut self.ctx, from, &name, answer) {
            self.sync_with(from);
        }
    }

    /// A member came up.
    pub(super) fn on_newcomer(&mut self, node: NodeId) {
        let now = self.ctx.now.mono;
        if let Some(times) = self.links.count_arrival(now, node, FLAP_WINDOW) {
            self.placer.on_newcomer(now, node, times, !self.agent.slots().is_empty());
        }
    }

    /// Hands a slot to a member that came up, if it is time and this node's turn.
    pub(super) fn rebalance(&mut self) {
        if self.placer.begin_balance(self.ctx.now.mono) {
            let balance = self.placer.balance(&self.placer_view());
            self.placer.apply_balance(&mut self.ctx, balance);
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

    fn is_heard_indirectly(&self, node: NodeId) -> bool {
        self.membership.is_heard_indirectly(node)
    }

    fn in_self_doubt(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn load_of(&self, node: NodeId) -> Option<Load> {
        Node::load_of(self, node)
    }

    fn place_of(&self, node: NodeId) -> Option<Coordinate> {
        Node::place_of(self, node)
    }

    fn name(&self, node: NodeId) -> String {
        Node::name(self, node)
    }
}

impl Holders for Node {
    fn counts(&self, node: NodeId) -> bool {
        Node::counts(self, node)
    }

    fn holdings(&self, name: &WorkloadName, slot: u32) -> Vec<Holding> {
        Node::holdings(self, name, slot)
    }

    fn held<'a>(&'a self, name: &'a WorkloadName) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a> {
        let is_kept = |phase| phase != Phase::Draining;
        // What this node took or gave up a moment ago may not be published yet.
        let own = self.agent.claim_of(name).ranges.into_iter().filter(move |range| is_kept(range.phase));
        Box::new(self.claimed(name, is_kept).chain(own.map(|range| (self.ctx.me, range.slots))))
    }

    fn yielding(&self, name: &WorkloadName, holder: NodeId, slots: SlotRange) -> Vec<(SlotRange, bool)> {
        Node::yielding(self, name, holder, slots).collect()
    }

    fn standbys(&self, name: &WorkloadName) -> Vec<NodeId> {
        Node::standbys(self, name)
    }

    fn is_cut_off_from(&self, name: &WorkloadName) -> bool {
        Node::is_cut_off_from(self, name)
    }
}

impl Own for Node {
    fn load(&self) -> Load {
        self.load_now()
    }

    fn held_here(&self, name: &WorkloadName) -> u32 {
        Node::held_here(self, name)
    }

    fn ending_here(&self, name: &WorkloadName) -> u32 {
        self.agent.ending(name)
    }

    fn is_backing_off(&self, name: &WorkloadName) -> bool {
        self.agent.is_backing_off(self.ctx.now.mono, name)
    }

    fn slots(&self) -> Box<dyn Iterator<Item = OwnSlot<'_>> + '_> {
        Box::new(self.agent.slots().iter().map(|(key, held)| OwnSlot {
            key,
            epoch: held.epoch,
            score: held.score,
            phase: held.phase,
            since: held.since,
            is_staged: held.staged,
        }))
    }

    fn is_refused(&self, name: &WorkloadName, slot: u32) -> bool {
        self.refusal_of(name, slot).is_some()
    }

    fn is_rolling_out(&self, name: &WorkloadName) -> bool {
        self.progress(name).is_some_and(|progress| !progress.is_over)
    }
}
