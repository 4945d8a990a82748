//! Unit tests of the placer: when it offers a slot, and to which node.

use super::view::{LocalSlot, LocalSlotLookup, MemberLookup, PlacerView, SlotHolderLookup};
use super::{PLACEMENT_PAUSE_AFTER_FIRST_PEERS, Placer};
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::interface::Output;
use crate::links::Links;
use crate::message::{Answer, Datagram, Load, Offer};
use crate::node_info::NodeInfo;
use crate::testing::{START_TIME, TestMesh, node_info};
use crate::zones::Zones;
use orbweave_model::{Mono, NodeId, Resources, SlotRange, WorkloadName};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::membership::Timing;
use orbweave_trust::{RollbackGuard, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A mock of the parts of a node that the placer reads.
#[derive(Default)]
struct MockNode {
    alive: BTreeSet<NodeId>,
    /// Nodes without free capacity.
    full: BTreeSet<NodeId>,
    /// Slots of the workload that have a holder.
    held: Vec<(NodeId, SlotRange)>,
    /// Slots that run on this node. They have been running since `since`.
    local_slots: Vec<(WorkloadName, u32)>,
    since: Mono,
}

impl MockNode {
    fn load_for(&self, node: NodeId, slots: u32) -> Load {
        let instances = if self.full.contains(&node) { 0 } else { 100 };
        Load { free: Resources { instances, ..Resources::default() }, slots, coordinate: None }
    }
}

impl MemberLookup for MockNode {
    fn live_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.alive.iter().copied())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    fn is_seen_indirectly(&self, _: NodeId) -> bool {
        false
    }

    fn is_isolation_suspected(&self) -> bool {
        false
    }

    fn load_of(&self, node: NodeId) -> Option<Load> {
        Some(self.load_for(node, 0))
    }

    fn coordinate_of(&self, _: NodeId) -> Option<Coordinate> {
        None
    }

    fn node_name(&self, node: NodeId) -> String {
        node.short()
    }
}

impl SlotHolderLookup for MockNode {
    fn claims_are_effective(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    fn effective_claims(&self, _: &WorkloadName, _: u32) -> Vec<Holding> {
        Vec::new()
    }

    fn held_ranges<'a>(&'a self, _: &'a WorkloadName) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a> {
        Box::new(self.held.iter().copied())
    }

    fn split_into_moving_and_staying_slots(
        &self,
        _: &WorkloadName,
        _: NodeId,
        slots: SlotRange,
    ) -> Vec<(SlotRange, bool)> {
        vec![(slots, false)]
    }

    fn standby_nodes(&self, _: &WorkloadName) -> Vec<NodeId> {
        Vec::new()
    }

    fn must_defer_placement_to_majority(&self, _: &WorkloadName) -> bool {
        false
    }
}

impl LocalSlotLookup for MockNode {
    fn current_load(&self) -> Load {
        self.load_for(NodeId([0; 32]), self.local_slots.len() as u32)
    }

    fn held_slot_count(&self, _: &WorkloadName) -> u32 {
        self.local_slots.len() as u32
    }

    fn draining_slot_count(&self, _: &WorkloadName) -> u32 {
        0
    }

    fn is_refusing_workload_after_failures(&self, _: &WorkloadName) -> bool {
        false
    }

    fn slots(&self) -> Box<dyn Iterator<Item = LocalSlot<'_>> + '_> {
        let (phase, since) = (Phase::Running, self.since);
        Box::new(self.local_slots.iter().map(move |key| LocalSlot {
            slot_key: key,
            epoch: 1,
            placement_score: 0,
            phase,
            phase_started_at: since,
            is_claim_unpersisted: false,
        }))
    }

    fn is_release_refused(&self, _: &WorkloadName, _: u32) -> bool {
        false
    }

    fn is_rolling_out(&self, _: &WorkloadName) -> bool {
        false
    }
}

struct Fixture {
    credentials: TestMesh,
    ctx: Context,
    placer: Placer,
    info: NodeInfo,
    /// Set to prevent offers to this node itself.
    is_leaving: bool,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    catalogue: Catalogue,
    links: Links,
    zones: Zones,
    mock: MockNode,
}

fn node(number: u8) -> NodeId {
    SecretKey::from_bytes([number; 32]).node_id()
}

fn workload() -> WorkloadName {
    "shop".parse().unwrap()
}

impl Fixture {
    /// Creates node `number` of a zone of `count` nodes, with links to all the others.
    fn new(number: u8, count: u8) -> Self {
        let papers = TestMesh::new();
        let (ctx, info) = (papers.context(number), node_info("here"));
        let alive: BTreeSet<NodeId> = (1..=count).map(node).collect();
        let mut links = Links::new(START_TIME.mono);
        for peer in alive.iter().filter(|node| **node != ctx.me) {
            links.on_link_up(START_TIME.mono, *peer, Duration::from_millis(1));
        }
        Self {
            credentials: papers,
            ctx,
            placer: Placer::new(START_TIME.mono),
            nodes: alive.iter().map(|node| (*node, Arc::new(info.clone()))).collect(),
            info,
            is_leaving: true,
            catalogue: Catalogue::new(RollbackGuard::new()),
            links,
            zones: Zones::new(Timing::default()),
            mock: MockNode { alive, ..MockNode::default() },
        }
    }

    /// Like `new`, but the node has settled and has a workload with `replicas` replicas.
    fn settled(number: u8, count: u8, replicas: u32) -> Self {
        let mut fixture = Self::new(number, count);
        fixture.advance_ms(1_000);
        assert!(fixture.placer.resume_if_due(&fixture.ctx));
        fixture.deploy(replicas);
        fixture.evaluate();
        fixture
    }

    fn deploy(&mut self, replicas: u32) {
        let spec = self.credentials.spec(replicas);
        self.credentials.submit_spec((&mut self.ctx, &mut self.catalogue), &workload(), &spec, false);
    }

    fn view(&self) -> PlacerView<'_> {
        PlacerView {
            me: self.ctx.me,
            now: self.ctx.now.mono,
            own_info: &self.info,
            is_leaving: self.is_leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            links: &self.links,
            zones: &self.zones,
            members: &self.mock,
            holder_lookup: &self.mock,
            local_slots: &self.mock,
        }
    }

    fn advance_ms(&mut self, ms: u64) {
        self.ctx.now.mono = self.ctx.now.mono + Duration::from_millis(ms);
    }

    fn evaluate(&mut self) {
        let review = self.placer.compute_vacancy_changes(&self.view(), &workload());
        self.placer.apply_vacancy_changes(&mut self.ctx, &workload(), review);
    }

    /// Runs a round of offers, and returns the offers sent.
    fn run_round(&mut self) -> Vec<(NodeId, Offer)> {
        let now = self.ctx.now.mono;
        if let Some(mut round) = self.placer.start_offer_round(now) {
            while let Some(batch) = self.placer.next_batch(now, &mut round, |_| None) {
                let mut rng = self.ctx.rng.clone();
                match self.placer.choose_candidate(&self.view(), &round, &batch, &mut rng) {
                    Some(best) => drop(self.placer.send_offer(&mut self.ctx, &mut round, &batch, best)),
                    None => round.mark_unplaceable(batch),
                }
                self.ctx.rng = rng;
            }
        }
        self.take_sent_offers()
    }

    fn take_sent_offers(&mut self) -> Vec<(NodeId, Offer)> {
        let outputs = std::iter::from_fn(|| self.ctx.poll_output());
        let offer = |output| match output {
            Output::Datagram { to, bytes } => match Datagram::decode(&bytes) {
                Ok(Datagram::Offer(offer)) => Some((to, offer)),
                _ => None,
            },
            _ => None,
        };
        outputs.filter_map(offer).collect()
    }

    /// Advances time until this node sends an offer. Returns the elapsed milliseconds, the recipient and the
    /// offer.
    fn next_offer(&mut self) -> (u64, NodeId, Offer) {
        let before = self.ctx.now.mono;
        for _ in 0..20 {
            self.ctx.now.mono = self.placer.next_due().unwrap().max(self.ctx.now.mono);
            if let Some((to, offer)) = self.run_round().pop() {
                return (self.ctx.now.mono.since(before).as_millis() as u64, to, offer);
            }
        }
        panic!("no offer was sent");
    }

    fn respond(&mut self, from: NodeId, offer: &Offer, verdict: Verdict) -> bool {
        let free = self.mock.load_for(from, 0).free;
        let answer = Answer { id: offer.id, verdict, free, held: 0, load: 0 };
        self.placer.on_offer_response(&mut self.ctx, from, "it", &answer)
    }
}

#[test]
fn a_lower_ranked_placer_does_not_place_just_as_a_new_member_resumes() {
    let mut offer_times = Vec::new();
    for number in 1..=2 {
        let mut fixture = Fixture::settled(number, 2, 0);
        fixture.placer.expect_member_pause(fixture.ctx.now.mono);
        fixture.advance_ms(PLACEMENT_PAUSE_AFTER_FIRST_PEERS.as_millis() as u64 - 450);
        fixture.deploy(1);
        fixture.evaluate();
        offer_times.push(fixture.next_offer().0);
    }
    offer_times.sort_unstable();
    assert!(offer_times[0] == 0 && offer_times[1] >= 450 + 400, "{offer_times:?}");
}

#[test]
fn nothing_is_placed_before_the_node_has_settled() {
    let mut fixture = Fixture::new(1, 2);
    fixture.deploy(1);
    fixture.evaluate();
    assert_eq!((fixture.placer.resume_if_due(&fixture.ctx), fixture.placer.vacant_batch_count()), (false, 0));
    // With only two clocks, it is impossible to determine which one is right.
    fixture.ctx.clock.on_peer_time(node(2), fixture.ctx.now, START_TIME.wall + Duration::from_secs(86_400));
    fixture.advance_ms(1_000);
    assert!(!fixture.placer.resume_if_due(&fixture.ctx));
    fixture.ctx.clock.remove_peer(node(2));
    assert!(!fixture.placer.resume_if_due(&fixture.ctx), "the placer waits for one more period");
    fixture.advance_ms(1_000);
    assert!(fixture.placer.resume_if_due(&fixture.ctx));
    fixture.evaluate();
    assert_eq!(fixture.placer.vacant_batch_count(), 1);
    fixture.placer.pause(fixture.ctx.now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
    assert_eq!((fixture.placer.is_ready_to_place(), fixture.placer.vacant_batch_count()), (false, 0));
}

#[test]
fn nodes_place_a_slot_in_order_of_rank() {
    let order = Fixture::settled(1, 4, 1).view().top_ranked_placers(&workload(), 0, 4);
    for (rank, placer) in (0..).zip(order) {
        let number = (1..=4).find(|number| node(*number) == placer).unwrap();
        let mut fixture = Fixture::settled(number, 4, 1);
        let (waited, ..) = fixture.next_offer();
        assert!((rank * 400..=rank * 500).contains(&waited), "{rank}: {waited}");
    }
}

#[test]
fn a_slot_that_has_a_holder_is_not_offered() {
    let mut fixture = Fixture::settled(1, 2, 2);
    assert_eq!(fixture.placer.vacant_batch_count(), 2);
    fixture.mock.held = vec![(node(2), SlotRange { start: 0, end: 1 })];
    fixture.evaluate();
    let (_, _, offer) = fixture.next_offer();
    assert_eq!((fixture.placer.vacant_batch_count(), offer.slot), (1, 1));
}

#[test]
fn a_slot_is_offered_to_a_linked_node_with_free_capacity() {
    let mut fixture = Fixture::settled(1, 4, 1);
    fixture.mock.full.insert(node(2));
    fixture.links.on_link_down(START_TIME.mono, node(3));
    assert_eq!(fixture.next_offer().1, node(4));
}

#[test]
fn a_candidate_that_refuses_is_skipped_for_five_seconds() {
    let mut fixture = Fixture::settled(1, 3, 1);
    let (_, first, offer) = fixture.next_offer();
    fixture.respond(first, &offer, Verdict::Instances);
    let (waited, second, offer) = fixture.next_offer();
    assert!(second != first && waited == 0, "the other candidate gets an offer immediately");
    fixture.respond(second, &offer, Verdict::Instances);
    let (waited, third, _) = fixture.next_offer();
    assert!(third == first && waited >= 5_000, "{waited}");
}

#[test]
fn a_candidate_that_does_not_respond_is_skipped() {
    let mut fixture = Fixture::settled(1, 3, 1);
    let (_, first, offer) = fixture.next_offer();
    let (waited, second, _) = fixture.next_offer();
    assert!(second != first && waited == 1_003, "a second and three round trips: {waited}");
    let due = fixture.placer.next_due();
    fixture.respond(first, &offer, Verdict::Fits);
    assert_eq!(fixture.placer.next_due(), due, "a late response is ignored");
}

#[test]
fn an_accepted_offer_without_a_claim_times_out_even_if_accepted_again() {
    let mut fixture = Fixture::settled(1, 3, 1);
    let (_, first, offer) = fixture.next_offer();
    fixture.respond(first, &offer, Verdict::Fits);
    fixture.advance_ms(3_000);
    fixture.respond(first, &offer, Verdict::Fits);
    let (waited, second, _) = fixture.next_offer();
    assert!(second != first && waited == 2_000, "{waited}");
}

#[test]
fn a_candidate_without_the_specification_gets_a_second_offer() {
    let mut fixture = Fixture::settled(1, 2, 1);
    let (_, to, offer) = fixture.next_offer();
    assert!(fixture.respond(to, &offer, Verdict::Unknown), "the nodes should reconcile their records");
    let (waited, again, offer) = fixture.next_offer();
    assert_eq!((waited, again), (200, to));
    fixture.respond(to, &offer, Verdict::Unknown);
    assert!(fixture.next_offer().0 >= 5_000);
}

#[test]
fn placement_backs_off_while_no_node_has_capacity() {
    let mut fixture = Fixture::settled(1, 2, 1);
    fixture.mock.full.insert(node(2));
    let mut waits = Vec::new();
    for _ in 0..7 {
        let due = fixture.placer.next_due().unwrap();
        waits.push(due.since(fixture.ctx.now.mono).as_secs());
        fixture.ctx.now.mono = due;
        assert_eq!(fixture.run_round(), []);
    }
    assert_eq!(waits[1..], [1, 2, 4, 8, 10, 10]);
}

#[test]
fn many_slots_are_offered_in_several_rounds() {
    let mut fixture = Fixture::settled(1, 2, 70);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.run_round().len(), 64);
    fixture.mock.held = vec![(node(2), SlotRange { start: 0, end: 64 })];
    fixture.evaluate();
    let (waited, ..) = fixture.next_offer();
    assert_eq!((waited, fixture.placer.vacant_batch_count()), (50, 6));
}

#[test]
fn the_rest_of_a_partly_claimed_offer_is_offered_immediately() {
    let mut fixture = Fixture::settled(1, 2, 2_000);
    let others = SlotRange { start: 2, end: 2_000 };
    fixture.mock.held = vec![(node(2), others)];
    fixture.evaluate();
    let (_, to, offer) = fixture.next_offer();
    assert_eq!((offer.slot, offer.count), (0, Some(2)));
    fixture.respond(to, &offer, Verdict::Fits);
    fixture.mock.held.push((to, SlotRange { start: 0, end: 1 }));
    fixture.evaluate();
    let (waited, _, offer) = fixture.next_offer();
    assert_eq!((waited, offer.slot, offer.count), (0, 1, None));
}

#[test]
fn a_node_hands_over_slots_to_a_new_member() {
    let mut fixture = Fixture::settled(1, 2, 4);
    fixture.is_leaving = false;
    fixture.mock.local_slots = (0..4).map(|slot| (workload(), slot)).collect();
    fixture.mock.since = fixture.ctx.now.mono;
    fixture.mock.held = vec![(node(1), SlotRange { start: 0, end: 4 })];
    fixture.evaluate();
    fixture.advance_ms(60_000);
    fixture.placer.on_member_joined(fixture.ctx.now.mono, node(2), 1, true);
    let next = |fixture: &mut Fixture| {
        let before = fixture.ctx.now.mono;
        loop {
            fixture.ctx.now.mono = fixture.placer.next_due().unwrap();
            if fixture.placer.start_rebalance(fixture.ctx.now.mono) {
                let balance = fixture.placer.decide_rebalance(&fixture.view());
                fixture.placer.apply_rebalance(&mut fixture.ctx, balance);
            }
            if let Some((to, offer)) = fixture.take_sent_offers().pop() {
                return (fixture.ctx.now.mono.since(before).as_secs(), to, offer);
            }
        }
    };
    let (waited, to, offer) = next(&mut fixture);
    assert_eq!((waited, to, offer.epoch_seen), (15, node(2), 1));
    let free = Resources::default();
    let answer = Answer { id: offer.id, verdict: Verdict::Instances, free, held: 0, load: 0 };
    assert!(fixture.placer.is_hand_over_response(to, &answer));
    fixture.placer.on_hand_over_response(&mut fixture.ctx, to, "it", &answer, 4);
    let (waited, _, other) = next(&mut fixture);
    assert!(waited >= 10 && other.slot != offer.slot, "{waited}");
}

#[test]
fn a_flapping_member_waits_longer_for_slots_each_time() {
    let mut fixture = Fixture::settled(1, 2, 0);
    let now = fixture.ctx.now.mono;
    let waits = [1, 2, 3, 4, 9].map(|times| {
        fixture.placer.on_member_joined(now, node(2), times, true);
        let due = fixture.placer.rebalance_state.next_due().unwrap();
        fixture.placer.rebalance_state = Default::default();
        due.since(now).as_secs()
    });
    assert_eq!(waits, [15, 15, 60, 240, 3_600]);
}

#[test]
fn timed_out_offers_do_not_count_towards_the_pending_limit() {
    let mut fixture = Fixture::settled(1, 2, 70);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.run_round().len(), 64, "the limit on pending offers");
    fixture.advance_ms(900);
    assert!(fixture.run_round().is_empty(), "the remaining slots wait");
    // The only candidate is skipped for a while, because it did not respond.
    let offered = (0..100).find(|_| {
        fixture.advance_ms(100);
        !fixture.run_round().is_empty()
    });
    assert!(offered.is_some(), "offers never resumed");
}
