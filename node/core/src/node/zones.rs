//! Connects the zone subsystem to the rest of the node, and propagates the changes that the subsystem makes.

use crate::allotment::Allotment;
use crate::claim_fields::{AllotmentFields, FailingSlots};
use crate::common::Quorum;
use crate::context::Context;
use crate::links::Links;
use crate::node::Node;
use crate::summary::{Office, Summary, SummaryFields};
use crate::voters::view::VoterGroup;
use crate::zone::ZoneReport;
use crate::zones::view::{LocalNodeView, ZonePeers};
use crate::zones::{ClaimedSlots, SlotProgress, SlotZoneAssignment, ZoneChanges, Zones};
use orbweave_model::{Hlc, NodeId, SlotRange, Slots, WorkloadName};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_state::membership::Membership;
use orbweave_state::sync::WireVersion;
use orbweave_trust::Certificate;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of ranges of failing slots in a zone assignment.
const FAILING_SLOT_RANGES_MAX: usize = 16;

impl Node {
    /// Calls `act` on the zones, with a view of the rest of the node, then propagates the resulting changes.
    pub(crate) fn with_zones<T>(
        &mut self,
        act: impl FnOnce(&mut Zones, &mut Context, &LocalNodeView<'_>) -> T,
    ) -> T {
        let refs = NodeStateForZones { membership: &self.membership, links: &self.links };
        let view = LocalNodeView {
            own_node_info: &self.own_node_info,
            zone_nodes: &self.nodes,
            catalogue: &self.catalogue,
            has_scheduled_links: self.is_on_scheduled_links(),
            may_be_gateway: self.placer.is_ready_to_place() && self.wire_version == WireVersion::Current,
            may_carry_leaves: self.may_carry_leaves(),
            peers: &refs,
        };
        let result = act(&mut self.zones, &mut self.ctx, &view);
        let ZoneChanges {
            workloads_to_evaluate: touched,
            must_evaluate_all_workloads: all_touched,
            dial_targets_changed: dials,
        } = self.zones.take_changes();
        self.reconcile_queue.enqueue_many(touched);
        if all_touched {
            self.enqueue_all_workloads();
        }
        if dials {
            self.links.reschedule_dials(self.ctx.now.mono);
        }
        self.publish_draft_records();
        result
    }

    /// Returns this node's zone.
    pub fn zone(&self) -> &str {
        &self.own_node_info.zone
    }

    /// Handles the node record of a peer in another zone. Only its zone and certificate are kept, because the
    /// record belongs to that zone.
    pub(crate) fn on_remote_node_record(&mut self, node: NodeId, zone: &str, certificate: &[u8]) {
        if !self.links.set_zone(node, Some(zone)) {
            return;
        }
        self.zones.request_leader_selection();
        self.store_remote_certificate(node, certificate);
        if let Some(is_reconnect) = self.links.introductions().finish(node) {
            self.on_cross_zone_link_up(node, is_reconnect);
        }
    }

    fn store_remote_certificate(&mut self, node: NodeId, certificate: &[u8]) {
        let verified = Certificate::verify(
            certificate,
            &self.authority,
            self.ctx.wall_time(),
            &*self.ctx.signature_verifier,
        );
        if let Ok(certificate) = verified
            && node != self.ctx.me
            && !self.nodes.contains_key(&node)
        {
            self.certificates.insert(node, Arc::new(certificate));
        }
    }

    /// Handles a zone summary published by a gateway.
    pub(crate) fn on_zone_summary(
        &mut self,
        node: NodeId,
        summary: Arc<Summary>,
        (fields, published_at): (&SummaryFields, Hlc),
    ) {
        if self.with_zones(|zones, ctx, view| zones.on_summary(ctx, view, node, summary.clone())) {
            self.store_remote_certificate(node, &summary.certificate);
        }
        self.zones.set_gateway_role(node, fields, published_at);
        self.connect_to_gateway(node, &summary);
    }

    /// Connects to the gateway `node` if a link is needed. A link is needed if this node is a gateway of
    /// another zone, or is in the same zone but lacks the gateway's node record.
    fn connect_to_gateway(&mut self, node: NodeId, summary: &Summary) {
        if node == self.ctx.me {
            return;
        }
        self.zones.update_gateway_membership(node, summary);
        let is_remote = summary.zone != self.own_node_info.zone;
        let is_leaf = self.zones.is_leaf_gateway(node);
        self.links.set_leaf(node, is_leaf);
        let should_dial = if is_remote {
            self.zones.is_gateway() && !is_leaf && !self.zones.is_own_zone_leaf()
        } else {
            !self.nodes.contains_key(&node)
        };
        if !should_dial || summary.office == Office::None {
            return;
        }
        let is_linked = self.links.on_addresses_published(&self.ctx, node, summary.socket_addresses().into());
        if is_remote && !self.links.is_in_other_zone(node) {
            self.links.set_zone(node, Some(&summary.zone));
        }
        if is_linked {
            self.zones.on_link_established(self.ctx.now.mono, node);
        }
    }

    /// Performs this node's gateway duties. Called once a second and after relevant changes.
    pub(crate) fn tick_gateway(&mut self) {
        if self.is_on_scheduled_links() || self.is_leaving {
            return;
        }
        if self.with_zones(Zones::update_gateway_role) {
            let known = self.zones.summaries().map(|(node, summary)| (node, summary.clone()));
            for (node, summary) in known.collect::<Vec<_>>() {
                self.connect_to_gateway(node, &summary);
            }
        }
        if !self.zones.is_gateway() {
            return;
        }
        if let Some(names) = self.with_zones(Zones::start_or_stop_leading) {
            for name in names {
                let claimed = self.slots_claimed_in_zone(&name);
                self.with_zones(|zones, _, view| zones.take_over_slots(view, &name, claimed));
            }
            // Publish the zone assignments before the summary announces this node as leader.
            self.advance_zone_assignments();
        }
        self.with_zones(Zones::publish_summary);
    }

    /// Re-evaluates the zone assignments of changed workloads, if this node leads its zone. A leader whose
    /// disk rejects writes remains leader, but takes no new slots.
    pub(crate) fn advance_zone_assignments(&mut self) {
        for name in self.zones.take_workloads_due_for_review(&self.ctx) {
            self.review_zone_assignment(&name);
        }
    }

    fn review_zone_assignment(&mut self, name: &WorkloadName) {
        self.assign_slots_to_zones(name);
        let waits =
            self.zones.first_unplaced_slot(name).is_some_and(|slot| self.must_wait_for_contact(name, slot));
        let known = (self.slots_claimed_in_zone(name), waits);
        let mut review = self.with_zones(|zones, ctx, view| zones.review_slots(ctx, view, name, known));
        if let Some(slot) = review.next_slot_to_take().filter(|_| self.can_reach_voters(name)) {
            let capacity = self.estimate_remaining_replica_capacity(name, slot);
            if capacity == 0 {
                self.zones.back_off_for_lack_of_capacity(&self.ctx, name);
            }
            // Fetch the component before taking the slot, because the nodes in this zone get it from this
            // node.
            if capacity > 0 && self.prefetch_components_for_peers(name).contains(&true) {
                self.with_zones(|zones, ctx, view| {
                    zones.take_vacant_slots(ctx, view, name, &mut review, capacity)
                });
            }
        }
        let desired = self.catalogue.workloads().get(name);
        let origin = desired.and_then(|desired| desired.spec.origin);
        // Other zones fetch the component from the zone in which the workload was submitted.
        let is_of_this_zone =
            origin.is_some_and(|origin| origin == self.ctx.me || self.nodes.contains_key(&origin));
        // Data that survives the loss of a zone is useless without the component.
        let has_voter = self.store_voters(name).is_some() && !self.are_all_voters_in_other_zones(name);
        if is_of_this_zone || has_voter || !review.are_all_held_slots_running(desired) {
            self.prefetch_components_for_peers(name);
        }
        review.fields = self.allotment_fields(name);
        self.with_zones(|zones, ctx, view| zones.publish_assignment(ctx, view, name, review));
    }

    /// Sums up what this zone's holders report beside their slots.
    fn allotment_fields(&self, name: &WorkloadName) -> AllotmentFields {
        let Some(desired) = self.catalogue.workloads().get(name) else { return AllotmentFields::default() };
        let mark = desired.revision_mark();
        let claims = self
            .catalogue
            .claims()
            .get(name)
            .into_iter()
            .flatten()
            .filter(|(holder, _)| self.counts(**holder));
        let mut claims = claims.map(|(holder, claim)| (claim, self.catalogue.claim_fields(name, *holder)));
        let failing = claims.clone().filter(|(_, fields)| fields.failing_revision == Some(mark));
        let slots: Slots = failing
            .flat_map(|(claim, _)| &claim.ranges)
            .map(|range| range.slots)
            .take(FAILING_SLOT_RANGES_MAX)
            .collect();
        AllotmentFields {
            extra_replicas: Some(self.local_extra_replicas(name)).filter(|extra| extra.wanted > 0),
            failing_slots: (!slots.is_empty()).then_some(FailingSlots { revision_mark: mark, slots }),
            serving_revision: claims.any(|(_, fields)| fields.serving_revision == Some(mark)).then_some(mark),
        }
    }

    /// Returns whether a workload has voters and none of them is in this zone.
    pub(super) fn are_all_voters_in_other_zones(&self, name: &WorkloadName) -> bool {
        let voters = self.leases.effective_voters_of(name);
        voters.is_some_and(|e| !e.all().iter().any(|voter| self.nodes.contains_key(voter)))
    }

    /// Returns whether replicas in this zone can use a workload's voters. Voters of exclusive work, and
    /// voters of older releases, serve only their own zone.
    pub(super) fn can_reach_voters(&self, name: &WorkloadName) -> bool {
        let serve_all_zones = |group: &VoterGroup<'_>| {
            let has_roster = |node: &NodeId| group.rosters.contains_key(node);
            group.stores_created_at.is_some() && Quorum(group.voters.lenders()).has_majority(has_roster)
        };
        !self.are_all_voters_in_other_zones(name)
            || self.with_voter_group(name, serve_all_zones) == Some(true)
    }

    /// Returns the slots of a workload that are claimed by nodes in this zone, omitting holders that are no
    /// longer entitled to keep their slots.
    fn slots_claimed_in_zone(&self, name: &WorkloadName) -> Vec<ClaimedSlots> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let claims = claims.filter(|(holder, _)| self.holder_retains_slots(name, **holder));
        let claimed = claims.flat_map(|(&holder, claim)| {
            let is_absent = !self.counts(holder);
            claim.ranges.iter().flat_map(move |range| {
                let stage =
                    if is_absent { SlotProgress::UNPLACED } else { SlotProgress::from_claim_range(range) };
                let (epoch, phase, score) = (range.epoch, stage.phase, range.score);
                self.split_into_moving_and_staying_slots(name, holder, range.slots).map(
                    move |(slots, yields)| {
                        let holding = Holding { holder, epoch, phase, score, yields };
                        ClaimedSlots { slots, claim: holding, progress: stage, is_holder_absent: is_absent }
                    },
                )
            })
        });
        claimed.collect()
    }

    /// Recomputes the assignment of a workload's slots to zones, if the result may have changed.
    pub(crate) fn assign_slots_to_zones(&mut self, name: &WorkloadName) {
        self.zones.update_assignments(self.ctx.now.mono, &self.catalogue, name);
    }

    /// Returns the zone assignment of a slot. If there are no other zones, every slot is assigned to this
    /// node's zone.
    pub(crate) fn slot_zone_assignment(&self, name: &WorkloadName, slot: u32) -> SlotZoneAssignment {
        self.zones.zone_assignment_of_slot(&self.catalogue, name, slot)
    }

    /// Returns the slots of a workload that are assigned to this zone if `in_this_zone` is true, and the
    /// other slots otherwise.
    pub(crate) fn assigned_slots(
        &self,
        name: &WorkloadName,
        in_this_zone: bool,
    ) -> impl Iterator<Item = SlotRange> {
        let select =
            move |(slots, to)| ((to == SlotZoneAssignment::ThisZone) == in_this_zone).then_some(slots);
        self.zones.slot_range_assignments(&self.catalogue, name).filter_map(select)
    }

    /// Returns the zone leader's claim that wins a slot. That leader's zone holds the slot.
    pub(crate) fn winning_zone_claim(&self, name: &WorkloadName, slot: u32) -> Option<Holding> {
        self.zones.winning_claim(&self.catalogue, name, slot)
    }

    /// Describes the other zone that holds a slot, if any.
    pub(crate) fn describe_remote_holder(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        if matches!(
            self.slot_zone_assignment(name, slot),
            SlotZoneAssignment::Vacant | SlotZoneAssignment::ThisZone
        ) {
            return None;
        }
        let winner = self.winning_zone_claim(name, slot)?;
        Some(format!("zone {} holds the slot", self.zones.zone_of(winner.holder)?))
    }

    /// Returns a message that names the zone running a slot, or `None` unless another zone has taken over the
    /// slot and runs it.
    pub(crate) fn describe_zone_running_slot(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        if self.slot_zone_assignment(name, slot) != SlotZoneAssignment::RunningInOtherZone {
            return None;
        }
        let winner = self.winning_zone_claim(name, slot)?;
        let zone = self.zones.zone_of(winner.holder)?;
        Some(format!("zone {zone} keeps the slot (epoch {})", winner.epoch))
    }

    /// Returns the gateways from which a workload's component can be fetched, cheapest first. Only the leader
    /// fetches from other zones, so that a component crosses the zone's uplink once.
    pub(crate) fn remote_component_sources(&self, name: &WorkloadName) -> Vec<NodeId> {
        if !self.zones.is_multi_zone() {
            return Vec::new();
        }
        let own = self.zones.ranked_gateways().iter().copied().filter(|node| *node != self.ctx.me);
        let can_fetch = |leader: &NodeId| {
            self.links.is_linked(*leader) && self.counts(*leader) && self.can_take_copies(*leader)
        };
        let carries_leaves = self.carried_leaf_count() > 0;
        if self.zones.own_zone_leader().as_ref().is_some_and(can_fetch) && !carries_leaves {
            return own.collect();
        }
        let origin = self.catalogue.workloads().get(name).and_then(|desired| desired.spec.origin);
        let origin_zone = origin.and_then(|node| self.fleet.zone_of_node(node).or(self.zones.zone_of(node)));
        let holders: BTreeSet<NodeId> =
            self.zones.remote_assignment_records(name).map(|(leader, _)| leader).collect();
        let relaying: BTreeSet<NodeId> = self.zones.carrying_gateways().collect();
        let is_at_origin =
            |node: NodeId| origin_zone.is_some() && self.links.remote_zone(node) == origin_zone;
        let deviates = |node: NodeId| {
            self.catalogue.deviations_from(name).any(|(zone, _)| self.links.remote_zone(node) == Some(zone))
        };
        let mut others: Vec<NodeId> = match self.zones.uplink() {
            Some(gateway) => vec![gateway],
            None => self
                .links
                .linked_remote_peers()
                .filter(|node| !self.links.is_leaf(*node) || is_at_origin(*node) || deviates(*node))
                .collect(),
        };
        // A site that does not relay, or a leaf, has a costly uplink.
        others.sort_by_key(|node| {
            (
                self.links.is_leaf(*node),
                !relaying.contains(node),
                !is_at_origin(*node),
                !holders.contains(node),
            )
        });
        own.chain(others).collect()
    }

    /// Returns the gateways through which replicas in other zones are reached, with their round-trip times. A
    /// gateway uses the gateways of the target zone; other nodes use those of this zone.
    pub(crate) fn gateways_to_remote_replicas(&self, name: &WorkloadName) -> Vec<(NodeId, Option<Duration>)> {
        gateways_to_workload(name, self.ctx.me, &self.own_node_info.zone, &self.zones, &self.links)
    }

    /// Returns a report for every known zone: this zone first, then the others sorted by name.
    pub fn zones(&self) -> Vec<ZoneReport> {
        let claims = self.catalogue.claims().values().flatten().filter(|(holder, _)| self.counts(**holder));
        let claimed: Vec<_> = claims.flat_map(|(_, claim)| &claim.ranges).collect();
        self.zones.zone_reports(&self.own_node_info.zone, self.alive_count(), &claimed)
    }

    /// Returns whether this node honours the zone assignments published by `leader`.
    pub fn counts_leader(&self, leader: NodeId) -> bool {
        self.zones.is_recognized_leader(leader)
    }

    /// Returns the node that this node recognizes as the leader of its own zone, if the mesh has several
    /// zones.
    pub fn followed_leader(&self) -> Option<NodeId> {
        self.zones.own_zone_leader()
    }

    /// Returns the leaders of other zones that are unreachable or were replaced, as last published by this
    /// zone's leader. Their zone assignments are ignored.
    pub fn gone_leaders(&self) -> &BTreeSet<NodeId> {
        self.zones.ignored_remote_leaders()
    }
}

struct NodeStateForZones<'a> {
    membership: &'a Membership,
    links: &'a Links,
}

impl ZonePeers for NodeStateForZones<'_> {
    fn live_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node)
    }

    fn generation_of(&self, node: NodeId) -> Option<u64> {
        self.membership.generation_of(node)
    }

    fn is_isolation_suspected(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn has_link_to_other_zone(&self) -> bool {
        self.links.linked_remote_peers().next().is_some()
    }
}

/// Returns the linked gateways through which a workload in another zone is reached, with their round-trip
/// times, nearest first. A gateway uses the gateways of that zone; other nodes use those of this zone.
pub(super) fn gateways_to_workload(
    name: &WorkloadName,
    me: NodeId,
    zone: &str,
    zones: &Zones,
    links: &Links,
) -> Vec<(NodeId, Option<Duration>)> {
    gateways_to_replicas(name, (None, None), (me, zone), zones, links)
}

/// Like [`gateways_to_workload`], for the replicas in one zone or in one slot.
pub(super) fn gateways_to_replicas(
    name: &WorkloadName,
    (in_zone, slot): (Option<&str>, Option<u32>),
    (me, zone): (NodeId, &str),
    zones: &Zones,
    links: &Links,
) -> Vec<(NodeId, Option<Duration>)> {
    let runs = |assignment: &Allotment| {
        let mut ranges = assignment.claim.ranges.iter().filter(|range| range.phase == Phase::Running);
        in_zone.is_none_or(|zone| zone == assignment.zone)
            && ranges.any(|range| slot.is_none_or(|slot| range.slots.contains(slot)))
    };
    let running = zones.remote_assignment_records(name).filter(|(_, assignment)| runs(assignment));
    let running: BTreeSet<&str> = running.filter_map(|(leader, _)| zones.zone_of(leader)).collect();
    gateways_to_zones(&running, (me, zone), zones, links)
}

/// Returns the linked gateways through which any of the zones `running` is reached.
pub(super) fn gateways_to_zones(
    running: &BTreeSet<&str>,
    (me, zone): (NodeId, &str),
    zones: &Zones,
    links: &Links,
) -> Vec<(NodeId, Option<Duration>)> {
    if running.is_empty() {
        return Vec::new();
    }
    if let Some(gateway) = zones.uplink() {
        return vec![(gateway, links.rtt(gateway))];
    }
    let through = |fits: &dyn Fn(&str) -> bool| {
        let is_usable = |(node, summary): &(NodeId, &Arc<Summary>)| {
            fits(&summary.zone) && *node != me && summary.office != Office::None
        };
        let gateways = zones.summaries().filter(is_usable);
        let linked =
            gateways.filter(|(node, _)| links.is_linked(*node) && !zones.is_peer_seen_indirectly(*node));
        let mut linked: Vec<_> = linked.map(|(node, _)| (node, links.rtt(node))).collect();
        linked.sort_by_key(|(_, rtt)| rtt.unwrap_or(Duration::MAX));
        linked
    };
    let mut remote = if zones.is_gateway() { through(&|other| running.contains(other)) } else { Vec::new() };
    // A leaf is reached through the gateway that carries it, and serves others only if no hub does.
    let has_hub = zones.hub_zones().iter().any(|hub| running.contains(hub));
    remote.retain(|(node, _)| {
        !zones.is_leaf_gateway(*node) || (!has_hub && zones.carrier_of(*node) == Some(me))
    });
    if remote.is_empty() && !has_hub {
        let leaves = zones
            .leaves_in_reach()
            .filter(|leaf| zones.zone_of(*leaf).is_some_and(|zone| running.contains(zone)));
        let is_usable =
            |node: &NodeId| links.is_linked(*node) && (zones.is_gateway() || !links.is_in_other_zone(*node));
        let carriers: BTreeSet<NodeId> =
            leaves.filter_map(|leaf| zones.carrier_of(leaf)).filter(is_usable).collect();
        remote.extend(carriers.into_iter().map(|node| (node, links.rtt(node))));
    }
    if !remote.is_empty() {
        return remote;
    }
    // A gateway that reaches none of the remote gateways goes through another gateway of its own zone.
    // A former gateway's summary survives a restart, and two such nodes would forward to each other.
    let (mut current, others): (Vec<_>, Vec<_>) = through(&|other| other == zone)
        .into_iter()
        .partition(|(node, _)| zones.ranked_gateways().contains(node));
    if current.is_empty() || zones.is_gateway() {
        current.extend(others);
    }
    current
}
