//! Zones, what they see of the rest of the node, and what follows where they changed.

use crate::allotment::Allotment;
use crate::common::Quorum;
use crate::context::Context;
use crate::links::Links;
use crate::node::Node;
use crate::summary::{Office, Summary};
use crate::voters::view::Group;
use crate::zone::ZoneReport;
use crate::zones::view::{Others, View};
use crate::zones::{Assignment, Changes, Claimed, Stage, Zones};
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_state::membership::Membership;
use orbweave_state::sync::WireVersion;
use orbweave_trust::Certificate;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

impl Node {
    /// Has zones do something, with a view of the rest of the node, and does what follows from that.
    pub(crate) fn with_zones<T>(&mut self, act: impl FnOnce(&mut Zones, &mut Context, &View<'_>) -> T) -> T {
        let rest = Rest { membership: &self.membership, links: &self.links };
        let view = View {
            info: &self.info,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            is_scheduled: self.is_intermittent(),
            may_be_gateway: self.placer.is_settled() && self.speaks == WireVersion::Current,
            others: &rest,
        };
        let result = act(&mut self.zones, &mut self.ctx, &view);
        let Changes { touched, all_touched, dials } = self.zones.take_changes();
        self.queue.enqueue_each(touched);
        if all_touched {
            self.enqueue_all();
        }
        if dials {
            self.links.review_dials(self.ctx.now.mono);
        }
        self.publish_drafts();
        result
    }

    /// This node's zone.
    pub fn zone(&self) -> &str {
        &self.info.zone
    }

    /// A node of another zone introduced itself. Its record is for its own zone: what counts
    /// here is that it is of another.
    pub(crate) fn on_stranger(&mut self, node: NodeId, zone: &str, certificate: &[u8]) {
        if !self.links.set_zone(node, Some(zone)) {
            return;
        }
        self.zones.request_review();
        self.name_after(node, certificate);
        if let Some(again) = self.links.remove_stranger(node) {
            self.greet_remote(node, again);
        }
    }

    fn name_after(&mut self, node: NodeId, certificate: &[u8]) {
        let verified = Certificate::verify(certificate, &self.authority, self.ctx.wall(), &*self.ctx.check);
        if let Ok(certificate) = verified
            && node != self.ctx.me
            && !self.nodes.contains_key(&node)
        {
            self.certificates.insert(node, Arc::new(certificate));
        }
    }

    /// A gateway published what its zone is.
    pub(crate) fn on_summary(&mut self, node: NodeId, summary: Arc<Summary>) {
        if self.with_zones(|zones, ctx, view| zones.on_summary(ctx, view, node, summary.clone())) {
            self.name_after(node, &summary.certificate);
        }
        self.meet_gateway(node, &summary);
    }

    /// Seeks a link to a gateway: from every other gateway, and from a node that knows none of its own zone.
    fn meet_gateway(&mut self, node: NodeId, summary: &Summary) {
        if node == self.ctx.me {
            return;
        }
        self.zones.on_gateway(node, summary);
        let is_remote = summary.zone != self.info.zone;
        let dials = if is_remote { self.zones.is_gateway() } else { !self.nodes.contains_key(&node) };
        if !dials || summary.office == Office::None {
            return;
        }
        let is_linked = self.links.on_published(&self.ctx, node, summary.socket_addresses().into());
        if is_remote && !self.links.is_remote(node) {
            self.links.set_zone(node, Some(&summary.zone));
        }
        if is_linked {
            self.zones.on_link(self.ctx.now.mono, node);
        }
    }

    /// Does what a gateway has to do: once a second, and when something changed.
    pub(crate) fn tick_gateway(&mut self) {
        if self.is_intermittent() || self.leaving {
            return;
        }
        if self.with_zones(Zones::review_office) {
            let known = self.zones.summaries().map(|(node, summary)| (node, summary.clone()));
            for (node, summary) in known.collect::<Vec<_>>() {
                self.meet_gateway(node, &summary);
            }
        }
        if !self.zones.is_gateway() {
            return;
        }
        if let Some(names) = self.with_zones(Zones::review_leadership) {
            for name in names {
                let claimed = self.claimed_here(&name);
                self.with_zones(|zones, _, view| zones.take_over(view, &name, claimed));
            }
            // Its allotments are published before its summary says that it leads.
            self.advance_allotments();
        }
        self.with_zones(Zones::publish_summary);
    }

    /// As a leader, looks at the slots of workloads of which something changed. A leader whose disk takes
    /// no writes goes on leading, and allots nothing new.
    pub(crate) fn advance_allotments(&mut self) {
        for name in self.zones.take_queue(&self.ctx) {
            self.review_allotment(&name);
        }
    }

    fn review_allotment(&mut self, name: &WorkloadName) {
        self.assign_to_zones(name);
        let waits = self.zones.unplaced(name).is_some_and(|slot| self.waits_for_contact(name, slot));
        let known = (self.claimed_here(name), waits);
        let mut review = self.with_zones(|zones, ctx, view| zones.review_slots(ctx, view, name, known));
        if let Some(slot) = review.wanted().filter(|_| self.reaches_voters(name)) {
            let room = self.room_for(name, slot);
            if room == 0 {
                self.zones.on_no_room(&self.ctx, name);
            }
            // The component is fetched before the slot is taken: nodes of this zone get it from this one.
            if room > 0 && self.prefetch(name).contains(&true) {
                self.with_zones(|zones, ctx, view| zones.take_vacant(ctx, view, name, &mut review, room));
            }
        }
        let desired = self.catalogue.workloads().get(name);
        let origin = desired.and_then(|desired| desired.spec.origin);
        // Other zones ask the one for a component in which the workload was handed in.
        let is_of_this_zone =
            origin.is_some_and(|origin| origin == self.ctx.me || self.nodes.contains_key(&origin));
        // Data that survives a zone is of no use without the component.
        let has_voter = self.store_voters(name).is_some() && !self.has_remote_voters(name);
        if is_of_this_zone || has_voter || !review.all_run(desired) {
            self.prefetch(name);
        }
        self.with_zones(|zones, ctx, view| zones.publish_allotment(ctx, view, name, review));
    }

    /// Whether a workload has voters and none of them is in this zone.
    pub(super) fn has_remote_voters(&self, name: &WorkloadName) -> bool {
        let voters = self.leases.voters(name);
        voters.is_some_and(|e| !e.all().iter().any(|voter| self.nodes.contains_key(voter)))
    }

    /// Whether replicas in this zone can use a workload's voters. Those of exclusive work, and released ones,
    /// serve only their own zone.
    pub(super) fn reaches_voters(&self, name: &WorkloadName) -> bool {
        let serve_all_zones = |group: &Group<'_>| {
            let has_roster = |node: &NodeId| group.rosters.contains_key(node);
            group.since.is_some() && Quorum(group.voters.lenders()).is_most(has_roster)
        };
        !self.has_remote_voters(name) || self.with_group(name, serve_all_zones) == Some(true)
    }

    /// The slots of a workload that nodes of this zone claim and keep.
    fn claimed_here(&self, name: &WorkloadName) -> Vec<Claimed> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let claims = claims.filter(|(holder, _)| self.keeps(name, **holder));
        let claimed = claims.flat_map(|(&holder, claim)| {
            let is_absent = !self.counts(holder);
            claim.ranges.iter().flat_map(move |range| {
                let stage = if is_absent { Stage::NONE } else { Stage::of(range) };
                let (epoch, phase, score) = (range.epoch, stage.phase, range.score);
                self.yielding(name, holder, range.slots).map(move |(slots, yields)| {
                    let holding = Holding { holder, epoch, phase, score, yields };
                    Claimed { slots, holding, stage, is_absent }
                })
            })
        });
        claimed.collect()
    }

    /// Assigns the slots of a workload to zones anew, if that may come to something else.
    pub(crate) fn assign_to_zones(&mut self, name: &WorkloadName) {
        self.zones.assign(self.ctx.now.mono, &self.catalogue, name);
    }

    /// To which zone a slot is assigned: to this one, if there is no other.
    pub(crate) fn assignment(&self, name: &WorkloadName, slot: u32) -> Assignment {
        self.zones.assignment(&self.catalogue, name, slot)
    }

    /// The slots of a workload that are assigned to this zone, or those that are not.
    pub(crate) fn assigned(&self, name: &WorkloadName, here: bool) -> impl Iterator<Item = SlotRange> {
        let of = move |(slots, to)| ((to == Assignment::Here) == here).then_some(slots);
        self.zones.assignments(&self.catalogue, name).filter_map(of)
    }

    /// The leader whose zone keeps a slot.
    pub(crate) fn zone_keeper(&self, name: &WorkloadName, slot: u32) -> Option<Holding> {
        self.zones.keeper(&self.catalogue, name, slot)
    }

    /// Another zone that keeps a slot, in words.
    pub(crate) fn who_keeps_elsewhere(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        if matches!(self.assignment(name, slot), Assignment::Vacant | Assignment::Here) {
            return None;
        }
        let keeper = self.zone_keeper(name, slot)?;
        Some(format!("zone {} holds it", self.zones.zone_of(keeper.holder)?))
    }

    /// Another zone that runs a slot, in words, where this one need not any more.
    pub(crate) fn who_runs_elsewhere(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        if self.assignment(name, slot) != Assignment::RunsElsewhere {
            return None;
        }
        let keeper = self.zone_keeper(name, slot)?;
        let zone = self.zones.zone_of(keeper.holder)?;
        Some(format!("zone {zone} keeps the slot (epoch {})", keeper.epoch))
    }

    /// Further providers of a workload's component: this zone's gateways, and where this node
    /// is one, those of other zones, the likeliest first.
    pub(crate) fn remote_providers(&self, name: &WorkloadName) -> Vec<NodeId> {
        if !self.zones.is_many() {
            return Vec::new();
        }
        let own = self.zones.ranks().iter().copied().filter(|node| *node != self.ctx.me);
        let linked = |node: &NodeId| self.links.is_remote(*node) && self.links.is_linked(*node);
        let leaders = self.zones.allotted_elsewhere(name).map(|(leader, _)| leader);
        let others = self.links.linked_remote();
        let mut providers: Vec<NodeId> = Vec::new();
        for node in own.chain(leaders.filter(linked)).chain(others) {
            if !providers.contains(&node) {
                providers.push(node);
            }
        }
        providers
    }

    /// The gateways through which replicas of other zones are reached, with the round trip: from a gateway
    /// those of that zone, from other nodes those of this zone.
    pub(crate) fn remote_routes(&self, name: &WorkloadName) -> Vec<(NodeId, Option<Duration>)> {
        gateways_to(name, self.ctx.me, &self.info.zone, &self.zones, &self.links)
    }

    /// Every zone that is known, its own first, the others by their names.
    pub fn zones(&self) -> Vec<ZoneReport> {
        let claims = self.catalogue.claims().values().flatten().filter(|(holder, _)| self.counts(**holder));
        let claimed: Vec<_> = claims.flat_map(|(_, claim)| &claim.ranges).collect();
        self.zones.reports(&self.info.zone, self.alive_count(), &claimed)
    }

    /// Whether what a leader of a zone allots counts here.
    pub fn counts_leader(&self, leader: NodeId) -> bool {
        self.zones.counts(leader)
    }

    /// The leader that this node's zone follows, where there are several zones.
    pub fn followed_leader(&self) -> Option<NodeId> {
        self.zones.followed_leader()
    }

    /// The leaders of other zones that do not count any more, as the followed leader published when it last
    /// led.
    pub fn gone_leaders(&self) -> &BTreeSet<NodeId> {
        self.zones.gone_leaders()
    }
}

struct Rest<'a> {
    membership: &'a Membership,
    links: &'a Links,
}

impl Others for Rest<'_> {
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node)
    }

    fn generation_of(&self, node: NodeId) -> Option<u64> {
        self.membership.generation_of(node)
    }

    fn in_self_doubt(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn has_remote_link(&self) -> bool {
        self.links.linked_remote().next().is_some()
    }
}

/// The linked nodes through which a workload is reached that runs in another zone, with their round trips, the
/// nearest first: on a gateway those of that zone, elsewhere the gateways of this one.
pub(super) fn gateways_to(
    name: &WorkloadName,
    me: NodeId,
    zone: &str,
    zones: &Zones,
    links: &Links,
) -> Vec<(NodeId, Option<Duration>)> {
    let runs = |allotment: &Allotment| allotment.claim.ranges.iter().any(|r| r.phase == Phase::Running);
    let running = zones.allotted_elsewhere(name).filter(|(_, allotment)| runs(allotment));
    let running: BTreeSet<&str> = running.filter_map(|(leader, _)| zones.zone_of(leader)).collect();
    if running.is_empty() {
        return Vec::new();
    }
    let through = |fits: &dyn Fn(&str) -> bool| {
        let is_way = |(node, summary): &(NodeId, &Arc<Summary>)| {
            fits(&summary.zone) && *node != me && summary.office != Office::None
        };
        let gateways = zones.summaries().filter(is_way);
        let linked = gateways.filter(|(node, _)| links.is_linked(*node) && !zones.is_heard_indirectly(*node));
        let mut linked: Vec<_> = linked.map(|(node, _)| (node, links.rtt(node))).collect();
        linked.sort_by_key(|(_, rtt)| rtt.unwrap_or(Duration::MAX));
        linked
    };
    let there = if zones.is_gateway() { through(&|other| running.contains(other)) } else { Vec::new() };
    // A gateway that reaches none of them goes through another one of its zone.
    if there.is_empty() { through(&|other| other == zone) } else { there }
}
