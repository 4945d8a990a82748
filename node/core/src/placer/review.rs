//! Finds vacant slots and schedules this node's attempts to place them. All nodes find the same vacant slots,
//! so each waits according to its rank among a slot's placers before it makes an offer.

use super::Placer;
use super::vacancies::Vacancy;
use super::view::PlacerView;
use crate::catalogue::DesiredWorkload;
use crate::claim::Claim;
use crate::context::Context;
use crate::cordon::Service;
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rank;
use std::collections::BTreeSet;
use std::time::Duration;

/// Delay per rank before a node places a vacant slot: the placer of rank r waits r times this long. The delay
/// leaves time for the claim that results from the previous placer's offer to arrive.
const PLACEMENT_DELAY_PER_RANK: Duration = Duration::from_millis(400);
/// Number of nodes that are sent a new claim directly, for each slot batch. They are the nodes ranked highest
/// for placing that batch.
const NOTIFIED_PLACER_COUNT: usize = 3;
/// Maximum number of slot batches per claim for which the responsible placer nodes are notified directly.
const NOTIFIED_BATCHES_PER_CLAIM_MAX: usize = 4;

/// The changes to apply to the vacancies of one workload.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct VacancyChanges {
    /// The change for each slot batch, paired with the batch's first slot. `Filled` changes come first.
    changes: Vec<(u32, VacancyChange)>,
    /// Whether this node suspects that it is isolated, because it has lost contact with most of its zone. If
    /// so, it waits longer before placing slots.
    is_isolation_suspected: bool,
}

/// A change to the vacancy of one batch of slots.
#[derive(Debug, PartialEq)]
pub(super) enum VacancyChange {
    /// The batch has no vacant slots left.
    Filled,
    /// More slots are vacant than were offered. The offer remains valid.
    ExtendRange(SlotRange),
    /// The candidate took only some of the offered slots. The rest are offered immediately.
    OfferRemainingSlots(SlotRange),
    /// The slots are vacant, and the given number of placers rank before this node.
    WaitForHigherRankedPlacers(SlotRange, usize),
}

impl Placer {
    /// Compares a workload's vacant slots with the tracked vacancies, and returns the changes to apply.
    /// Returns no changes while placement is paused.
    pub fn compute_vacancy_changes(&self, view: &PlacerView<'_>, name: &WorkloadName) -> VacancyChanges {
        if !self.is_ready_to_place {
            return VacancyChanges::default();
        }
        let vacant = view.vacant_ranges(name);
        let is_open = |batch: &u32| {
            vacant.binary_search_by_key(batch, |(batch, _)| *batch).is_ok()
                || (plant::on(Plant::TimerUnguarded) && view.is_assigned_to_this_zone(name, *batch))
        };
        let closed = self.vacancies.vacant_batches(name).filter(|batch| !is_open(batch));
        let mut steps: Vec<(u32, VacancyChange)> =
            closed.map(|batch| (batch, VacancyChange::Filled)).collect();
        let nearby = if vacant.is_empty() { BTreeSet::new() } else { view.placers_at_near_target(name) };
        for (batch, slots) in vacant {
            let wait = || {
                VacancyChange::WaitForHigherRankedPlacers(slots, view.own_placer_rank(name, batch, &nearby))
            };
            let step = match self.vacancies.get(&(name.clone(), batch)) {
                Some(known) if known.slots == slots => continue,
                Some(known) if known.pending_offer.is_none() => wait(),
                Some(known) if known.slots.len() <= slots.len() => VacancyChange::ExtendRange(slots),
                Some(_) => VacancyChange::OfferRemainingSlots(slots),
                None => wait(),
            };
            steps.push((batch, step));
        }
        VacancyChanges { changes: steps, is_isolation_suspected: view.members.is_isolation_suspected() }
    }

    /// Applies the computed changes to a workload's tracked vacancies.
    pub fn apply_vacancy_changes(&mut self, ctx: &mut Context, name: &WorkloadName, review: VacancyChanges) {
        let now = ctx.now.mono;
        for (batch, step) in review.changes {
            let key = (name.clone(), batch);
            match step {
                VacancyChange::Filled => self.vacancies.remove(&key),
                VacancyChange::ExtendRange(slots) => {
                    self.vacancies.update(&key, |vacancy| vacancy.slots = slots);
                }
                VacancyChange::OfferRemainingSlots(slots) => {
                    self.vacancies.update(&key, |vacancy| {
                        (vacancy.slots, vacancy.pending_offer, vacancy.next_attempt_at) = (slots, None, now);
                    });
                }
                VacancyChange::WaitForHigherRankedPlacers(slots, rank) => {
                    let delay = placement_delay(ctx, rank, review.is_isolation_suspected);
                    let next_at = self.rank_delay_start(now, delay) + delay;
                    let known = self.vacancies.update(&key, |vacancy| {
                        (vacancy.slots, vacancy.next_attempt_at) = (slots, next_at);
                        vacancy.rank_delay_ends_at = next_at;
                    });
                    if known.is_none() {
                        self.vacancies.insert(key, Vacancy::new(slots, next_at));
                    }
                }
            }
        }
    }

    /// Returns the time from which this node counts its rank `delay`. A new member starts its own delay only
    /// when its pause ends. If that is about when this node would place, both would place the same slots.
    fn rank_delay_start(&self, now: Mono, delay: Duration) -> Mono {
        let collides = |end: &&Mono| !delay.is_zero() && **end < now + delay + PLACEMENT_DELAY_PER_RANK;
        self.member_pause_ends.iter().rfind(collides).map_or(now, |end| now.max(*end))
    }
}

/// Returns how long the placer of rank `rank` waits before it places a vacant batch.
fn placement_delay(ctx: &mut Context, rank: usize, is_isolation_suspected: bool) -> Duration {
    let mut wait = PLACEMENT_DELAY_PER_RANK.saturating_mul(u32::try_from(rank).unwrap_or(u32::MAX));
    wait += if rank == 0 { Duration::ZERO } else { ctx.jitter(Duration::ZERO, PLACEMENT_DELAY_PER_RANK / 4) };
    if is_isolation_suspected { wait * 2 } else { wait }
}

impl PlacerView<'_> {
    /// Returns, for each batch of a workload, the batch's first slot and its first contiguous range of vacant
    /// slots. A slot is vacant if it is assigned to this zone and has no holder that will keep it.
    fn vacant_ranges(&self, name: &WorkloadName) -> Vec<(u32, SlotRange)> {
        let Some(desired) = self.catalogue.workloads().get(name) else { return Vec::new() };
        if self.holder_lookup.must_defer_placement_to_majority(name) {
            return Vec::new();
        }
        let batch = desired.placement_batch_size();
        let held = self.holder_lookup.held_ranges(name);
        let held = held.flat_map(|(holder, slots)| {
            self.holder_lookup.split_into_moving_and_staying_slots(name, holder, slots)
        });
        let kept = held.filter_map(|(slots, yields)| (!yields).then_some(slots));
        let mut vacant: Vec<(u32, SlotRange)> = self
            .zones
            .local_slots_except(self.catalogue, name, kept)
            .flat_map(|slots| slots.lots(batch))
            .map(|slots| (slots.start - slots.start % batch, slots))
            .collect();
        vacant.dedup_by_key(|(batch, _)| *batch);
        if desired.is_on_each_node() {
            vacant.truncate(self.count_nodes_without_replica(name, &desired.spec));
        }
        vacant
    }

    /// Returns the number of nodes that could hold a slot of a workload but hold none.
    fn count_nodes_without_replica(&self, name: &WorkloadName, spec: &WorkloadSpec) -> usize {
        let holds = |node: NodeId| {
            self.catalogue.claimed_slot_count(name, node) > 0
                || (node == self.me && self.local_slots.held_slot_count(name) > 0)
        };
        let is_missing_replica = |node: &NodeId| {
            self.catalogue.cordon_state(*node) == Service::Open
                && self.nodes.get(node).is_some_and(|info| spec.requires.matches(&info.labels))
                && !holds(*node)
        };
        self.eligible_nodes(spec).iter().filter(|node| is_missing_replica(node)).count()
    }

    fn is_assigned_to_this_zone(&self, name: &WorkloadName, slot: u32) -> bool {
        let slots = self.catalogue.workloads().get(name).map_or(0, DesiredWorkload::slot_count);
        slot < slots
            && self.zones.zone_assignment_of_slot(self.catalogue, name, slot) == SlotZoneAssignment::ThisZone
    }

    /// Returns this node's rank among the nodes that may place a slot: the number of nodes ahead of it. Nodes
    /// in `nearby` rank first.
    fn own_placer_rank(&self, name: &WorkloadName, slot: u32, nearby: &BTreeSet<NodeId>) -> usize {
        if nearby.contains(&self.me) {
            return rank::rank_of(self.me, name.as_str(), slot, nearby.iter().copied());
        }
        nearby.len().min(NOTIFIED_PLACER_COUNT)
            + rank::rank_of(self.me, name.as_str(), slot, self.members.live_members())
    }

    /// Returns the nodes that match the workload's first `near` placement target, if it has one. These nodes
    /// rank first as placers of the workload's slots, because only the endpoints of a link can measure its
    /// round-trip time.
    fn placers_at_near_target(&self, name: &WorkloadName) -> BTreeSet<NodeId> {
        let spec = self.catalogue.workloads().get(name).map(|desired| &desired.spec);
        let Some(spec) = spec.filter(|spec| !spec.policy().near.is_empty()) else { return BTreeSet::new() };
        let mut nearby = self.near_target_nodes(spec).into_iter().next().unwrap_or_default();
        nearby.retain(|node| *node == self.me || self.members.is_alive(*node));
        nearby
    }

    /// Returns the first `count` placers of a slot, in order of rank.
    pub fn top_ranked_placers(&self, name: &WorkloadName, slot: u32, count: usize) -> Vec<NodeId> {
        self.top_ranked_placers_nearby_first(name, slot, count, &self.placers_at_near_target(name))
    }

    fn top_ranked_placers_nearby_first(
        &self,
        name: &WorkloadName,
        slot: u32,
        count: usize,
        nearby: &BTreeSet<NodeId>,
    ) -> Vec<NodeId> {
        let nearby = nearby.iter().copied();
        let mut placers = rank::placers(name.as_str(), slot, nearby, count.min(NOTIFIED_PLACER_COUNT));
        for node in rank::placers(name.as_str(), slot, self.members.live_members(), count) {
            if placers.len() < count && !placers.contains(&node) {
                placers.push(node);
            }
        }
        placers
    }

    /// Returns the nodes that would place the slots of a claim first if its holder failed.
    pub fn failover_placers(&self, name: &WorkloadName, claim: &Claim) -> Vec<NodeId> {
        let size = self.catalogue.workloads().get(name).map_or(1, DesiredWorkload::placement_batch_size);
        let batches =
            claim.ranges.iter().flat_map(|range| range.slots.lots(size)).take(NOTIFIED_BATCHES_PER_CLAIM_MAX);
        let nearby = self.placers_at_near_target(name);
        let first = |batch: SlotRange| {
            self.top_ranked_placers_nearby_first(
                name,
                batch.start - batch.start % size,
                NOTIFIED_PLACER_COUNT,
                &nearby,
            )
        };
        let mut nodes: Vec<NodeId> = batches.flat_map(first).filter(|node| *node != self.me).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}
