//! Finds vacant slots and schedules this node's attempts to place them. All nodes find the same slots, and
//! act in order of rank.

use super::Placer;
use super::vacancies::Vacancy;
use super::view::View;
use crate::catalogue::Desired;
use crate::claim::Claim;
use crate::context::Context;
use crate::cordon::Service;
use crate::workload::WorkloadSpec;
use crate::zones::Assignment;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::rank;
use std::collections::BTreeSet;
use std::time::Duration;

/// Delay per placer rank: the placer of rank r waits r times this long. It leaves time for a claim caused by
/// the previous placer to arrive.
const DELAY_PER_RANK: Duration = Duration::from_millis(400);
/// Number of a batch's placers that are notified of a claim on it immediately.
const NOTIFIED_PLACERS: usize = 3;
/// Maximum number of batches per claim whose placers are notified immediately.
const NOTIFIED_BATCHES_MAX: usize = 4;

/// The changes to apply to the vacancies of one workload.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct VacancyReview {
    /// The change for each batch, keyed by its first slot. Closed vacancies come first.
    changes: Vec<(u32, VacancyChange)>,
    /// Whether this node is in self-doubt (it has lost contact with most of its zone), in which case it waits
    /// longer.
    in_self_doubt: bool,
}

/// A change to the vacancy of one batch of slots.
#[derive(Debug, PartialEq)]
pub(super) enum VacancyChange {
    /// The batch has no vacant slots left.
    Close,
    /// More slots are vacant than were offered. The offer remains valid.
    Widen(SlotRange),
    /// The candidate took only some of the offered slots. The rest are offered immediately.
    OfferRest(SlotRange),
    /// The slots are vacant, and the given number of placers rank before this node.
    Wait(SlotRange, usize),
}

impl Placer {
    /// Compares a workload's vacant slots with the tracked vacancies. Returns no changes until this node has
    /// settled.
    pub fn review(&self, view: &View<'_>, name: &WorkloadName) -> VacancyReview {
        if !self.is_settled {
            return VacancyReview::default();
        }
        let vacant = view.vacant_ranges(name);
        let is_open = |batch: &u32| {
            vacant.binary_search_by_key(batch, |(batch, _)| *batch).is_ok()
                || (plant::on(Plant::TimerUnguarded) && view.is_assigned_here(name, *batch))
        };
        let closed = self.vacancies.vacant_batches(name).filter(|batch| !is_open(batch));
        let mut steps: Vec<(u32, VacancyChange)> =
            closed.map(|batch| (batch, VacancyChange::Close)).collect();
        let nearby = if vacant.is_empty() { BTreeSet::new() } else { view.placers_nearby(name) };
        for (batch, slots) in vacant {
            let wait = || VacancyChange::Wait(slots, view.rank(name, batch, &nearby));
            let step = match self.vacancies.get(&(name.clone(), batch)) {
                Some(known) if known.slots == slots => continue,
                Some(known) if known.offer.is_none() => wait(),
                Some(known) if known.slots.len() <= slots.len() => VacancyChange::Widen(slots),
                Some(_) => VacancyChange::OfferRest(slots),
                None => wait(),
            };
            steps.push((batch, step));
        }
        VacancyReview { changes: steps, in_self_doubt: view.members.in_self_doubt() }
    }

    /// Applies the changes of a vacancy review.
    pub fn apply_review(&mut self, ctx: &mut Context, name: &WorkloadName, review: VacancyReview) {
        let now = ctx.now.mono;
        for (batch, step) in review.changes {
            let key = (name.clone(), batch);
            match step {
                VacancyChange::Close => self.vacancies.close(&key),
                VacancyChange::Widen(slots) => {
                    self.vacancies.update(&key, |vacancy| vacancy.slots = slots);
                }
                VacancyChange::OfferRest(slots) => {
                    self.vacancies.update(&key, |vacancy| {
                        (vacancy.slots, vacancy.offer, vacancy.next_at) = (slots, None, now);
                    });
                }
                VacancyChange::Wait(slots, rank) => {
                    let next_at = now + placement_delay(ctx, rank, review.in_self_doubt);
                    let known = self.vacancies.update(&key, |vacancy| {
                        (vacancy.slots, vacancy.next_at) = (slots, next_at);
                    });
                    if known.is_none() {
                        self.vacancies.open(key, Vacancy::new(slots, next_at));
                    }
                }
            }
        }
    }
}

/// Returns how long the placer of rank `rank` waits before it places a vacant batch.
fn placement_delay(ctx: &mut Context, rank: usize, in_self_doubt: bool) -> Duration {
    let mut wait = DELAY_PER_RANK.saturating_mul(u32::try_from(rank).unwrap_or(u32::MAX));
    wait += if rank == 0 { Duration::ZERO } else { ctx.jitter(Duration::ZERO, DELAY_PER_RANK / 4) };
    if in_self_doubt { wait * 2 } else { wait }
}

impl View<'_> {
    /// Returns, for each batch of a workload, the batch's first slot and its first contiguous range of vacant
    /// slots. A slot is vacant if it is assigned to this zone and has no holder that will keep it.
    fn vacant_ranges(&self, name: &WorkloadName) -> Vec<(u32, SlotRange)> {
        let Some(desired) = self.catalogue.workloads().get(name) else { return Vec::new() };
        if self.holders.is_cut_off_from(name) {
            return Vec::new();
        }
        let batch = desired.batch_size();
        let held = self.holders.held_ranges(name);
        let held = held.flat_map(|(holder, slots)| self.holders.split_by_yielding(name, holder, slots));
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
            self.catalogue.held_by(name, node) > 0 || (node == self.me && self.local.held_here(name) > 0)
        };
        let is_missing_replica = |node: &NodeId| {
            self.catalogue.service(*node) == Service::Open
                && self.nodes.get(node).is_some_and(|info| spec.requires.matches(&info.labels))
                && !holds(*node)
        };
        self.eligible_nodes(spec).iter().filter(|node| is_missing_replica(node)).count()
    }

    fn is_assigned_here(&self, name: &WorkloadName, slot: u32) -> bool {
        let slots = self.catalogue.workloads().get(name).map_or(0, Desired::slots);
        slot < slots && self.zones.assignment(self.catalogue, name, slot) == Assignment::Here
    }

    /// Returns the number of placers that rank before this node for a slot. Nodes in `nearby` rank first.
    fn rank(&self, name: &WorkloadName, slot: u32, nearby: &BTreeSet<NodeId>) -> usize {
        if nearby.contains(&self.me) {
            return rank::rank_of(self.me, name.as_str(), slot, nearby.iter().copied());
        }
        nearby.len().min(NOTIFIED_PLACERS) + rank::rank_of(self.me, name.as_str(), slot, self.members.alive())
    }

    /// Returns the nodes at the workload's first `near` target, if it has one. They place its slots first,
    /// because only the endpoints of a link can measure its round-trip time.
    fn placers_nearby(&self, name: &WorkloadName) -> BTreeSet<NodeId> {
        let spec = self.catalogue.workloads().get(name).map(|desired| &desired.spec);
        let Some(spec) = spec.filter(|spec| !spec.policy().near.is_empty()) else { return BTreeSet::new() };
        let mut nearby = self.near_targets(spec).into_iter().next().unwrap_or_default();
        nearby.retain(|node| *node == self.me || self.members.is_alive(*node));
        nearby
    }

    /// Returns the first `count` placers of a slot, in order of rank.
    pub fn first_placers(&self, name: &WorkloadName, slot: u32, count: usize) -> Vec<NodeId> {
        self.first_placers_among(name, slot, count, &self.placers_nearby(name))
    }

    fn first_placers_among(
        &self,
        name: &WorkloadName,
        slot: u32,
        count: usize,
        nearby: &BTreeSet<NodeId>,
    ) -> Vec<NodeId> {
        let nearby = nearby.iter().copied();
        let mut placers = rank::placers(name.as_str(), slot, nearby, count.min(NOTIFIED_PLACERS));
        for node in rank::placers(name.as_str(), slot, self.members.alive(), count) {
            if placers.len() < count && !placers.contains(&node) {
                placers.push(node);
            }
        }
        placers
    }

    /// Returns the nodes that would place the slots of a claim first if its holder failed.
    pub fn next_placers(&self, name: &WorkloadName, claim: &Claim) -> Vec<NodeId> {
        let size = self.catalogue.workloads().get(name).map_or(1, Desired::batch_size);
        let batches = claim.ranges.iter().flat_map(|range| range.slots.lots(size)).take(NOTIFIED_BATCHES_MAX);
        let nearby = self.placers_nearby(name);
        let first = |batch: SlotRange| {
            self.first_placers_among(name, batch.start - batch.start % size, NOTIFIED_PLACERS, &nearby)
        };
        let mut nodes: Vec<NodeId> = batches.flat_map(first).filter(|node| *node != self.me).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}
