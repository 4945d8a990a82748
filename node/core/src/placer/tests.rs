//! The placer alone, rule by rule: when it offers a slot, and to which node.

use super::view::{Holders, Members, Own, OwnSlot, View};
use super::{Placer, SETTLE};
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::io::Output;
use crate::links::Links;
use crate::message::{Answer, Load, Message, Offer};
use crate::node_info::NodeInfo;
use crate::testing::{BEGIN, Papers, node_info};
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

/// The rest of a node, as a test wants it.
#[derive(Default)]
struct Rest {
    alive: BTreeSet<NodeId>,
    /// Nodes that have nothing free.
    full: BTreeSet<NodeId>,
    /// Slots of the workload that have a holder.
    held: Vec<(NodeId, SlotRange)>,
    /// Slots that run here, and since when.
    own: Vec<(WorkloadName, u32)>,
    since: Mono,
}

impl Rest {
    fn load_at(&self, node: NodeId, slots: u32) -> Load {
        let instances = if self.full.contains(&node) { 0 } else { 100 };
        Load { free: Resources { instances, ..Resources::default() }, slots, coordinate: None }
    }
}

impl Members for Rest {
    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.alive.iter().copied())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    fn is_heard_indirectly(&self, _: NodeId) -> bool {
        false
    }

    fn in_self_doubt(&self) -> bool {
        false
    }

    fn load_of(&self, node: NodeId) -> Option<Load> {
        Some(self.load_at(node, 0))
    }

    fn place_of(&self, _: NodeId) -> Option<Coordinate> {
        None
    }

    fn name(&self, node: NodeId) -> String {
        node.short()
    }
}

impl Holders for Rest {
    fn counts(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    fn holdings(&self, _: &WorkloadName, _: u32) -> Vec<Holding> {
        Vec::new()
    }

    fn held<'a>(&'a self, _: &'a WorkloadName) -> Box<dyn Iterator<Item = (NodeId, SlotRange)> + 'a> {
        Box::new(self.held.iter().copied())
    }

    fn yielding(&self, _: &WorkloadName, _: NodeId, slots: SlotRange) -> Vec<(SlotRange, bool)> {
        vec![(slots, false)]
    }

    fn standbys(&self, _: &WorkloadName) -> Vec<NodeId> {
        Vec::new()
    }

    fn is_cut_off_from(&self, _: &WorkloadName) -> bool {
        false
    }
}

impl Own for Rest {
    fn load(&self) -> Load {
        self.load_at(NodeId([0; 32]), self.own.len() as u32)
    }

    fn held_here(&self, _: &WorkloadName) -> u32 {
        self.own.len() as u32
    }

    fn ending_here(&self, _: &WorkloadName) -> u32 {
        0
    }

    fn is_backing_off(&self, _: &WorkloadName) -> bool {
        false
    }

    fn slots(&self) -> Box<dyn Iterator<Item = OwnSlot<'_>> + '_> {
        let (phase, since) = (Phase::Running, self.since);
        Box::new(self.own.iter().map(move |key| OwnSlot {
            key,
            epoch: 1,
            score: 0,
            phase,
            since,
            is_staged: false,
        }))
    }

    fn is_refused(&self, _: &WorkloadName, _: u32) -> bool {
        false
    }

    fn is_rolling_out(&self, _: &WorkloadName) -> bool {
        false
    }
}

struct Bench {
    papers: Papers,
    ctx: Context,
    placer: Placer,
    info: NodeInfo,
    /// So that nothing is offered to this node itself.
    is_leaving: bool,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    catalogue: Catalogue,
    links: Links,
    zones: Zones,
    rest: Rest,
}

fn node(number: u8) -> NodeId {
    SecretKey::from_bytes([number; 32]).node_id()
}

fn workload() -> WorkloadName {
    "shop".parse().unwrap()
}

impl Bench {
    /// The node of this number among so many, which are all linked to it.
    fn new(number: u8, count: u8) -> Self {
        let papers = Papers::new();
        let (ctx, info) = (papers.context(number), node_info("here"));
        let alive: BTreeSet<NodeId> = (1..=count).map(node).collect();
        let mut links = Links::new(BEGIN.mono);
        for peer in alive.iter().filter(|node| **node != ctx.me) {
            links.on_up(BEGIN.mono, *peer, Duration::from_millis(1));
        }
        Self {
            papers,
            ctx,
            placer: Placer::new(BEGIN.mono),
            nodes: alive.iter().map(|node| (*node, Arc::new(info.clone()))).collect(),
            info,
            is_leaving: true,
            catalogue: Catalogue::new(RollbackGuard::new()),
            links,
            zones: Zones::new(Timing::default()),
            rest: Rest { alive, ..Rest::default() },
        }
    }

    /// The same once it has settled, and wants so many replicas.
    fn settled(number: u8, count: u8, replicas: u32) -> Self {
        let mut bench = Self::new(number, count);
        bench.pass(1_000);
        assert!(bench.placer.settle(&bench.ctx));
        bench.specify(replicas);
        bench.evaluate();
        bench
    }

    fn specify(&mut self, replicas: u32) {
        let spec = self.papers.spec(replicas);
        self.papers.specify((&mut self.ctx, &mut self.catalogue), &workload(), &spec, false);
    }

    fn view(&self) -> View<'_> {
        View {
            me: self.ctx.me,
            now: self.ctx.now.mono,
            info: &self.info,
            is_leaving: self.is_leaving,
            nodes: &self.nodes,
            catalogue: &self.catalogue,
            links: &self.links,
            zones: &self.zones,
            members: &self.rest,
            holders: &self.rest,
            own: &self.rest,
        }
    }

    fn pass(&mut self, ms: u64) {
        self.ctx.now.mono = self.ctx.now.mono + Duration::from_millis(ms);
    }

    fn evaluate(&mut self) {
        let review = self.placer.review(&self.view(), &workload());
        self.placer.apply(&mut self.ctx, &workload(), review);
    }

    /// The offers that this node sends now.
    fn offers(&mut self) -> Vec<(NodeId, Offer)> {
        let now = self.ctx.now.mono;
        if let Some(mut round) = self.placer.begin_round(now) {
            while let Some(lot) = self.placer.next_lot(now, &mut round, |_| None) {
                let mut rng = self.ctx.rng.clone();
                match self.placer.choose(&self.view(), &round, &lot, &mut rng) {
                    Some(best) => drop(self.placer.offer(&mut self.ctx, &mut round, &lot, best)),
                    None => round.on_unplaced(lot),
                }
                self.ctx.rng = rng;
            }
        }
        self.sent()
    }

    fn sent(&mut self) -> Vec<(NodeId, Offer)> {
        let outputs = std::iter::from_fn(|| self.ctx.poll_output());
        let offer = |output| match output {
            Output::Datagram { to, bytes } => match Message::decode(&bytes) {
                Ok(Message::Offer(offer)) => Some((to, offer)),
                _ => None,
            },
            _ => None,
        };
        outputs.filter_map(offer).collect()
    }

    /// Lets time pass until this node offers a slot, and tells how many milliseconds.
    fn next_offer(&mut self) -> (u64, NodeId, Offer) {
        let before = self.ctx.now.mono;
        for _ in 0..20 {
            self.ctx.now.mono = self.placer.next_due().unwrap().max(self.ctx.now.mono);
            if let Some((to, offer)) = self.offers().pop() {
                return (self.ctx.now.mono.since(before).as_millis() as u64, to, offer);
            }
        }
        panic!("nothing is offered");
    }

    fn answer(&mut self, from: NodeId, offer: &Offer, verdict: Verdict) -> bool {
        let free = self.rest.load_at(from, 0).free;
        let answer = Answer { id: offer.id, verdict, free, held: 0, load: 0 };
        self.placer.on_answer(&mut self.ctx, from, "it", &answer)
    }
}

#[test]
fn nothing_is_placed_before_the_node_has_settled() {
    let mut bench = Bench::new(1, 2);
    bench.specify(1);
    bench.evaluate();
    assert_eq!((bench.placer.settle(&bench.ctx), bench.placer.vacancy_count()), (false, 0));
    // Nobody can tell which of two clocks is right.
    bench.ctx.clock.peer_says(node(2), bench.ctx.now, BEGIN.wall + Duration::from_secs(86_400));
    bench.pass(1_000);
    assert!(!bench.placer.settle(&bench.ctx));
    bench.ctx.clock.forget(node(2));
    assert!(!bench.placer.settle(&bench.ctx), "it waits once more");
    bench.pass(1_000);
    assert!(bench.placer.settle(&bench.ctx));
    bench.evaluate();
    assert_eq!(bench.placer.vacancy_count(), 1);
    bench.placer.pause(bench.ctx.now.mono, SETTLE);
    assert_eq!((bench.placer.is_settled(), bench.placer.vacancy_count()), (false, 0));
}

#[test]
fn nodes_place_a_slot_in_turn() {
    let order = Bench::settled(1, 4, 1).view().first_placers(&workload(), 0, 4);
    for (rank, placer) in (0..).zip(order) {
        let number = (1..=4).find(|number| node(*number) == placer).unwrap();
        let mut bench = Bench::settled(number, 4, 1);
        let (waited, ..) = bench.next_offer();
        assert!((rank * 400..=rank * 500).contains(&waited), "{rank}: {waited}");
    }
}

#[test]
fn a_slot_that_has_a_holder_is_not_offered() {
    let mut bench = Bench::settled(1, 2, 2);
    assert_eq!(bench.placer.vacancy_count(), 2);
    bench.rest.held = vec![(node(2), SlotRange { start: 0, end: 1 })];
    bench.evaluate();
    let (_, _, offer) = bench.next_offer();
    assert_eq!((bench.placer.vacancy_count(), offer.slot), (1, 1));
}

#[test]
fn a_slot_is_offered_to_a_linked_node_with_room() {
    let mut bench = Bench::settled(1, 4, 1);
    bench.rest.full.insert(node(2));
    bench.links.on_down(BEGIN.mono, node(3));
    assert_eq!(bench.next_offer().1, node(4));
}

#[test]
fn a_candidate_that_refuses_is_passed_over_for_five_seconds() {
    let mut bench = Bench::settled(1, 3, 1);
    let (_, first, offer) = bench.next_offer();
    bench.answer(first, &offer, Verdict::Instances);
    let (waited, second, offer) = bench.next_offer();
    assert!(second != first && waited == 0, "the other one is asked at once");
    bench.answer(second, &offer, Verdict::Instances);
    let (waited, third, _) = bench.next_offer();
    assert!(third == first && waited >= 5_000, "{waited}");
}

#[test]
fn a_candidate_that_does_not_answer_is_passed_over() {
    let mut bench = Bench::settled(1, 3, 1);
    let (_, first, offer) = bench.next_offer();
    let (waited, second, _) = bench.next_offer();
    assert!(second != first && waited == 1_003, "a second and three round trips: {waited}");
    let due = bench.placer.next_due();
    bench.answer(first, &offer, Verdict::Fits);
    assert_eq!(bench.placer.next_due(), due, "its answer comes too late");
}

#[test]
fn an_accepted_offer_without_a_claim_is_given_up_however_often_it_is_accepted() {
    let mut bench = Bench::settled(1, 3, 1);
    let (_, first, offer) = bench.next_offer();
    bench.answer(first, &offer, Verdict::Fits);
    bench.pass(3_000);
    bench.answer(first, &offer, Verdict::Fits);
    let (waited, second, _) = bench.next_offer();
    assert!(second != first && waited == 2_000, "{waited}");
}

#[test]
fn a_candidate_without_the_specification_is_asked_a_second_time() {
    let mut bench = Bench::settled(1, 2, 1);
    let (_, to, offer) = bench.next_offer();
    assert!(bench.answer(to, &offer, Verdict::Unknown), "their records are to be compared");
    let (waited, again, offer) = bench.next_offer();
    assert_eq!((waited, again), (200, to));
    bench.answer(to, &offer, Verdict::Unknown);
    assert!(bench.next_offer().0 >= 5_000);
}

#[test]
fn while_no_node_has_room_a_slot_is_looked_at_less_and_less_often() {
    let mut bench = Bench::settled(1, 2, 1);
    bench.rest.full.insert(node(2));
    let mut waits = Vec::new();
    for _ in 0..7 {
        let due = bench.placer.next_due().unwrap();
        waits.push(due.since(bench.ctx.now.mono).as_secs());
        bench.ctx.now.mono = due;
        assert_eq!(bench.offers(), []);
    }
    assert_eq!(waits[1..], [1, 2, 4, 8, 10, 10]);
}

#[test]
fn many_slots_are_offered_in_several_rounds() {
    let mut bench = Bench::settled(1, 2, 70);
    bench.pass(1_000);
    assert_eq!(bench.offers().len(), 64);
    bench.rest.held = vec![(node(2), SlotRange { start: 0, end: 64 })];
    bench.evaluate();
    let (waited, ..) = bench.next_offer();
    assert_eq!((waited, bench.placer.vacancy_count()), (50, 6));
}

#[test]
fn slots_that_a_candidate_left_of_its_offer_are_offered_at_once() {
    let mut bench = Bench::settled(1, 2, 2_000);
    let others = SlotRange { start: 2, end: 2_000 };
    bench.rest.held = vec![(node(2), others)];
    bench.evaluate();
    let (_, to, offer) = bench.next_offer();
    assert_eq!((offer.slot, offer.count), (0, Some(2)));
    bench.answer(to, &offer, Verdict::Fits);
    bench.rest.held.push((to, SlotRange { start: 0, end: 1 }));
    bench.evaluate();
    let (waited, _, offer) = bench.next_offer();
    assert_eq!((waited, offer.slot, offer.count), (0, 1, None));
}

#[test]
fn a_node_hands_slots_to_a_member_that_came_up() {
    let mut bench = Bench::settled(1, 2, 4);
    bench.is_leaving = false;
    bench.rest.own = (0..4).map(|slot| (workload(), slot)).collect();
    bench.rest.since = bench.ctx.now.mono;
    bench.rest.held = vec![(node(1), SlotRange { start: 0, end: 4 })];
    bench.evaluate();
    bench.pass(60_000);
    bench.placer.on_newcomer(bench.ctx.now.mono, node(2), 1, true);
    let next = |bench: &mut Bench| {
        let before = bench.ctx.now.mono;
        loop {
            bench.ctx.now.mono = bench.placer.next_due().unwrap();
            if bench.placer.begin_balance(bench.ctx.now.mono) {
                let balance = bench.placer.balance(&bench.view());
                bench.placer.apply_balance(&mut bench.ctx, balance);
            }
            if let Some((to, offer)) = bench.sent().pop() {
                return (bench.ctx.now.mono.since(before).as_secs(), to, offer);
            }
        }
    };
    let (waited, to, offer) = next(&mut bench);
    assert_eq!((waited, to, offer.epoch_seen), (15, node(2), 1));
    let free = Resources::default();
    let answer = Answer { id: offer.id, verdict: Verdict::Instances, free, held: 0, load: 0 };
    assert!(bench.placer.is_of_newcomer(to, &answer));
    bench.placer.on_newcomer_answer(&mut bench.ctx, to, "it", &answer, 4);
    let (waited, _, other) = next(&mut bench);
    assert!(waited >= 10 && other.slot != offer.slot, "{waited}");
}

#[test]
fn a_member_whose_links_come_and_go_is_given_slots_later_each_time() {
    let mut bench = Bench::settled(1, 2, 0);
    let now = bench.ctx.now.mono;
    let waits = [1, 2, 3, 4, 9].map(|times| {
        bench.placer.on_newcomer(now, node(2), times, true);
        let due = bench.placer.rebalancing.next_due().unwrap();
        bench.placer.rebalancing = Default::default();
        due.since(now).as_secs()
    });
    assert_eq!(waits, [15, 15, 60, 240, 3_600]);
}

#[test]
fn offers_that_nobody_answers_make_room_for_others() {
    let mut bench = Bench::settled(1, 2, 70);
    bench.pass(1_000);
    assert_eq!(bench.offers().len(), 64, "so many at once");
    bench.pass(900);
    assert!(bench.offers().is_empty(), "the others wait");
    // The one candidate is passed over for a while, since it did not answer.
    let offered = (0..100).find(|_| {
        bench.pass(100);
        !bench.offers().is_empty()
    });
    assert!(offered.is_some(), "nothing is offered any more");
}
