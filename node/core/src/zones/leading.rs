//! The zone leader role: decides which slots the zone takes and which it releases.
//!
//! There is no central allocator. Each leader takes vacant slots for its own zone, in an order that all
//! leaders compute identically from the summaries and zone assignments. If two zones take the same slot, the
//! rule for conflicting claims decides. A partitioned zone therefore keeps working and takes over the slots
//! of the others, just as a node does within a zone.
//!
//! Slots are processed in ranges with identical state, because a workload may have a hundred thousand slots,
//! and a zone may hold thousands.

use super::Zones;
use super::gateway::GatewayState;
use super::slots::{
    ClaimedSlots, HeldSlots, SlotDecision, SlotDecisionInput, SlotProgress, VacantSlots, decide_slots,
    next_epoch, winning_local_claim,
};
use super::view::LocalNodeView;
use crate::allotment::Allotment;
use crate::catalogue::DesiredWorkload;
use crate::claim::{Claim, ClaimRange, EPOCH_MAX};
use crate::claim_fields::{AllotmentFields, MoveReason};
use crate::context::Context;
use crate::interface::{Event, EventKind};
use orbweave_model::{Hash, NodeId, SlotRange, Slots, WorkloadName, limit, pieces};
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::RecordKind;
use std::collections::BTreeSet;
use std::time::Duration;

/// Delay per rank before a zone takes a vacant slot. Zones are ranked for each slot, and the zone at rank n
/// waits n times this delay. The delay gives the preceding zone time to fetch the component and publish its
/// assignment.
const CLAIM_DELAY_PER_ZONE_RANK: Duration = Duration::from_secs(3);
/// Additional delay before a zone takes a slot that some zone has held before. The delay lets a newer zone
/// assignment for the slot arrive, in case one is in transit.
const SLOT_TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// Time after which the zone releases a slot that it could not place on any node.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which a zone takes no slots of a workload after releasing some.
const SLOT_RELEASE_BACKOFF: Duration = Duration::from_secs(60);
/// Time for which a zone takes no slots of a workload after finding that it has no capacity for any.
const NO_CAPACITY_BACKOFF: Duration = Duration::from_secs(3);
/// Minimum interval between reviews of zone assignments. Changes within it are processed together.
const ASSIGNMENT_REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum and maximum interval between zone assignment updates that report only progress and change no
/// slots. The interval grows with the number of zones, so that no node receives more than twenty updates per
/// second. It is capped because a malicious member can invent zones.
const PROGRESS_PUBLISH_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(10));
const PROGRESS_PUBLISH_INTERVAL_PER_ZONE: Duration = Duration::from_millis(50);
/// Maximum time for which an outgoing zone leader stays in its role while waiting for its successor to take
/// over the zone's slots.
const LEADER_HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a leader's review of one workload: the slots that this zone holds, and the vacant slots that
/// it may take.
#[derive(Debug, Default)]
pub(crate) struct SlotReview {
    held_slots: Vec<(SlotRange, HeldSlots, SlotProgress)>,
    /// Vacant slots that this zone may take now, each with the highest epoch at which any zone held it.
    takeable_slots: Vec<(SlotRange, u64)>,
    /// Total number of vacant slots.
    vacant_count: u32,
    /// The first vacant slot that this zone can take now, or for which this zone is ranked first.
    next_slot_to_take: Option<u32>,
    /// What the zone reports beside its slots.
    pub fields: AllotmentFields,
}

impl SlotReview {
    pub fn next_slot_to_take(&self) -> Option<u32> {
        self.next_slot_to_take
    }

    /// Returns whether all slots that this zone holds are running the workload's current specification.
    ///
    /// Until they are, the zone's nodes may request the component from the leader. This can happen if a
    /// rollout introduces a new component, if nodes claim per-node replicas themselves, or if the leader has
    /// just replaced another leader.
    pub fn are_all_held_slots_running(&self, desired: Option<&DesiredWorkload>) -> bool {
        let wanted = desired.map(|desired| desired.spec.generation);
        let is_current =
            |stage: &SlotProgress| stage.phase == Phase::Running && stage.spec_generation == wanted;
        self.held_slots.iter().all(|(.., stage)| is_current(stage))
    }
}

impl Zones {
    /// Makes this node its zone's leader. Returns the workloads in which the previous leader held slots. The
    /// caller must [take over](Self::take_over_slots) those slots.
    pub(super) fn start_leading(&mut self, ctx: &Context, view: &LocalNodeView<'_>) -> Vec<WorkloadName> {
        let Some(gate) = &mut self.own_gateway_state else { return Vec::new() };
        gate.is_leader = true;
        gate.held_slots.clear();
        gate.assignment_review_queue.extend(view.catalogue.workloads().keys().cloned());
        gate.next_assignment_review_at = ctx.now.mono;
        let Some((_, previous)) = self.last_leader else { return Vec::new() };
        let names = view.catalogue.workloads().keys();
        names.filter(|name| self.assignment_record(name, previous).is_some()).cloned().collect()
    }

    /// Takes over the previous leader's slots of a workload. `claimed` lists the slots that this zone's nodes
    /// claim.
    ///
    /// If there were several previous leaders, the slots come from the leader that most recently became a
    /// gateway. This zone may have been following a different leader, in which case other zones may count
    /// slots twice, or not at all, for a few seconds.
    pub fn take_over_slots(
        &mut self,
        view: &LocalNodeView<'_>,
        name: &WorkloadName,
        claimed: Vec<ClaimedSlots>,
    ) {
        let Some((_, previous)) = self.last_leader else { return };
        let record = self.assignment_records.get(name).and_then(|all| all.get(&previous));
        let (Some(record), Some(gate)) = (record, &mut self.own_gateway_state) else { return };
        let is_split_off = gate.other_partition_leaders.contains(&previous);
        let desired = view.catalogue.workloads().get(name);
        let rule = desired.map(DesiredWorkload::conflict_policy).unwrap_or_default();
        let held = record.ranges_by_handover_state().map(|(slots, range, given_back)| {
            let epoch = (range.epoch + u64::from(is_split_off)).min(EPOCH_MAX);
            let taken = HeldSlots {
                claim_epoch: epoch,
                placement_score: range.score,
                unplaced_since: None,
                is_releasing: given_back,
            };
            (slots, SlotDecisionInput::Held(taken))
        });
        // Do not wait for absent nodes in a part of the zone that has its own leader.
        let claimed = claimed.into_iter().filter(|claimed| !is_split_off || !claimed.is_holder_absent);
        let taken = pieces(
            desired.map_or(0, DesiredWorkload::shared_slot_count),
            held.chain(claimed.map(claim_to_decision_input)),
            |facts| {
                // Slots that run in another part of a split zone stay with that part.
                let is_mine = !is_split_off || winning_local_claim(rule, facts).is_some();
                facts.iter().find_map(|fact| match fact {
                    SlotDecisionInput::Held(taken) if is_mine => Some(*taken),
                    _ => None,
                })
            },
        );
        let taken = taken.into_iter().filter_map(|(slots, taken)| Some((slots, taken?)));
        gate.held_slots.insert(name.clone(), taken.collect());
    }

    /// Returns whether the successor `next` holds all of this leader's slots, or the handover has timed out.
    pub(super) fn is_handover_complete(&self, ctx: &Context, view: &LocalNodeView<'_>, next: NodeId) -> bool {
        let (Some(gate), Some(gateway)) = (&self.own_gateway_state, self.gateways.get(&next)) else {
            return false;
        };
        let Some(since) = gateway.leader_since.filter(|_| self.leads_own_zone(view, next)) else {
            return false;
        };
        let holds = |(name, taken): (&WorkloadName, &Vec<(SlotRange, HeldSlots)>)| {
            let record = self.assignment_record(name, next);
            let end = view.catalogue.workloads().get(name).map_or(0, DesiredWorkload::shared_slot_count);
            let mut kept = taken.iter().filter(|(_, taken)| !taken.is_releasing);
            kept.all(|(slots, _)| {
                let wanted = SlotRange { end: slots.end.min(end), ..*slots };
                wanted.is_empty() || record.is_some_and(|a| a.claim.covers(wanted))
            })
        };
        since + LEADER_HANDOVER_TIMEOUT <= ctx.now.mono || gate.held_slots.iter().all(holds)
    }

    pub(super) fn stop_leading(&mut self) {
        if let Some(gate) = &mut self.own_gateway_state {
            gate.is_leader = false;
            gate.held_slots.clear();
            gate.vacant_slots.clear();
            gate.assignment_review_queue.clear();
            gate.workloads_with_conflicting_assignment.clear();
        }
    }

    /// Queues a changed workload for review, if this node is the leader.
    pub fn enqueue_assignment_review(&mut self, name: &WorkloadName) {
        if let Some(gate) = self.own_gateway_state.as_mut().filter(|gate| gate.is_leader) {
            gate.assignment_review_queue.insert(name.clone());
        }
    }

    /// Queues a review of each workload whose vacant slots were waiting for `component`. Called when the
    /// component has been fetched.
    pub fn on_component_fetched(&mut self, view: &LocalNodeView<'_>, component: Hash) {
        let Some(gate) = self.own_gateway_state.as_mut().filter(|gate| gate.is_leader) else { return };
        let needs = |name: &&WorkloadName| {
            view.catalogue.workloads().get(*name).is_some_and(|desired| desired.uses_component(component))
        };
        gate.assignment_review_queue.extend(gate.vacant_slots.keys().filter(needs).cloned());
    }

    /// Expires backoffs and queues the workloads that have vacant or unplaced slots. Called once per second;
    /// does nothing unless this node is the leader.
    pub fn tick(&mut self, ctx: &Context) {
        let now = ctx.now.mono;
        let publish_interval = self.progress_publish_interval();
        let Some(gate) = self.own_gateway_state.as_mut().filter(|gate| gate.is_leader) else { return };
        gate.placement_backoff_until.retain(|_, until| *until > now);
        gate.assignment_published_at.retain(|_, at| *at + publish_interval > now);
        gate.assignment_review_queue.extend(gate.vacant_slots.keys().cloned());
        let unplaced = |(_, taken): &(SlotRange, HeldSlots)| taken.unplaced_since.is_some();
        let waiting = gate.held_slots.iter().filter(|(_, taken)| taken.iter().any(unplaced));
        gate.assignment_review_queue.extend(waiting.map(|(name, _)| name.clone()));
    }

    /// Removes and returns the queued workloads, if a review is due.
    pub fn take_workloads_due_for_review(&mut self, ctx: &Context) -> BTreeSet<WorkloadName> {
        let now = ctx.now.mono;
        let is_due = |gate: &&mut GatewayState| {
            gate.is_leader
                && now >= gate.next_assignment_review_at
                && !gate.assignment_review_queue.is_empty()
        };
        let Some(gate) = self.own_gateway_state.as_mut().filter(is_due) else { return BTreeSet::new() };
        gate.next_assignment_review_at = now + ASSIGNMENT_REVIEW_INTERVAL;
        std::mem::take(&mut gate.assignment_review_queue)
    }

    /// Returns a slot of a workload that this zone holds but has not placed on any node.
    pub fn first_unplaced_slot(&self, name: &WorkloadName) -> Option<u32> {
        let taken = self.own_gateway_state.as_ref()?.held_slots.get(name)?;
        taken.iter().find(|(_, taken)| taken.unplaced_since.is_some()).map(|(slots, _)| slots.start)
    }

    /// Decides which slots of a workload this zone keeps, releases or may take. `claimed` lists the slots
    /// that this zone's nodes claim, and `awaits_contact` is whether the unplaced slots are waiting for a
    /// scheduled contact.
    pub fn review_slots(
        &mut self,
        ctx: &Context,
        view: &LocalNodeView<'_>,
        name: &WorkloadName,
        (claimed, awaits_contact): (Vec<ClaimedSlots>, bool),
    ) -> SlotReview {
        let Some(mut gate) = self.own_gateway_state.take() else { return SlotReview::default() };
        let verdicts = self.evaluate_slots(ctx, view, &mut gate, name, (claimed, awaits_contact));
        let mut review = SlotReview::default();
        let mut vacant: Vec<(SlotRange, VacantSlots)> = Vec::new();
        for (slots, verdict) in verdicts {
            match verdict {
                SlotDecision::Held(taken, stage) => review.held_slots.push((slots, taken, stage)),
                SlotDecision::Vacant(since) => vacant.push((slots, since)),
                SlotDecision::Released | SlotDecision::HeldByOtherZone => {}
            }
        }
        if vacant.is_empty() {
            gate.vacant_slots.remove(name);
        } else {
            self.find_takeable_slots(ctx, view, &gate, name, &vacant, &mut review);
            gate.vacant_slots.insert(name.clone(), vacant);
        }
        self.own_gateway_state = Some(gate);
        review
    }

    fn evaluate_slots(
        &self,
        ctx: &Context,
        view: &LocalNodeView<'_>,
        gate: &mut GatewayState,
        name: &WorkloadName,
        (claimed, awaits_contact): (Vec<ClaimedSlots>, bool),
    ) -> Vec<(SlotRange, SlotDecision)> {
        let now = ctx.now.mono;
        let Some(desired) = view.catalogue.workloads().get(name) else { return Vec::new() };
        let taken = gate.held_slots.get(name).into_iter().flatten();
        let vacant = gate.vacant_slots.get(name).into_iter().flatten();
        let assignments = self.slot_range_assignments(view.catalogue, name);
        let leaders = self.assignment_records.get(name).filter(|_| !desired.is_on_each_node());
        let allotted = leaders.into_iter().flatten().flat_map(|(leader, record)| {
            let elsewhere = self.is_recognized_leader(*leader) && self.own_zone_leader != Some(*leader);
            let parts = record.ranges_by_handover_state();
            parts.map(move |(slots, range, back)| {
                (slots, SlotDecisionInput::InAssignmentRecord(range.epoch, elsewhere && !back))
            })
        });
        let facts = taken
            .map(|(slots, taken)| (*slots, SlotDecisionInput::Held(*taken)))
            .chain(
                vacant.map(|(slots, vacant)| (*slots, SlotDecisionInput::VacantSince(vacant.vacant_since))),
            )
            .chain(assignments.map(|(slots, assignment)| (slots, SlotDecisionInput::Assigned(assignment))))
            .chain(allotted)
            .chain(claimed.into_iter().map(claim_to_decision_input));
        let rule = desired.conflict_policy();
        let placement_timeout = if awaits_contact { Duration::MAX } else { PLACEMENT_TIMEOUT };
        // Retry only after every other zone has had a chance to take the slots.
        let zones = u32::try_from(self.zone_count()).unwrap_or(u32::MAX);
        let retry_after = placement_timeout
            .saturating_add(SLOT_RELEASE_BACKOFF.max(CLAIM_DELAY_PER_ZONE_RANK.saturating_mul(zones)));
        let mut placement_failed = false;
        let verdicts = pieces(desired.shared_slot_count(), facts, |facts| {
            // A stopping holder cannot wait. Its slots cause no backoff, so that it can run them after a restart.
            let is_leaving = winning_local_claim(rule, facts).is_some_and(|(claim, _)| {
                let request = view.catalogue.claim_fields(name, claim.holder).move_request;
                claim.yields && request.is_some_and(|request| request.reason == MoveReason::LEAVING_ZONE)
            });
            let timeout = if is_leaving { Duration::ZERO } else { placement_timeout };
            let verdict = decide_slots(now, rule, (timeout, retry_after), facts);
            let previous =
                facts.iter().any(|fact| matches!(fact, SlotDecisionInput::Held(taken) if taken.is_releasing));
            let is_given_back = match verdict {
                SlotDecision::Held(taken, _) => taken.is_releasing,
                _ => verdict == SlotDecision::Released,
            };
            placement_failed |= is_given_back && !previous && !is_leaving;
            verdict
        });
        if placement_failed && !desired.is_on_each_node() {
            gate.placement_backoff_until.insert(name.clone(), now + SLOT_RELEASE_BACKOFF);
        }
        verdicts
    }

    /// Finds the vacant slots that this zone may take now, given its rank, and stores them in `review`.
    fn find_takeable_slots(
        &self,
        ctx: &Context,
        view: &LocalNodeView<'_>,
        gate: &GatewayState,
        name: &WorkloadName,
        vacant: &[(SlotRange, VacantSlots)],
        review: &mut SlotReview,
    ) {
        let now = ctx.now.mono;
        let all: Vec<SlotRange> = vacant.iter().map(|(slots, _)| *slots).collect();
        let ranks = self.own_zone_rank_by_slot_range(view, gate, name, &all);
        let is_due = |(slots, rank): &(SlotRange, usize)| {
            let at = vacant.partition_point(|(range, _)| range.end <= slots.start);
            let vacant = vacant.get(at).map(|(_, vacant)| *vacant)?;
            let guard = if vacant.highest_epoch > 0 { SLOT_TAKEOVER_DELAY } else { Duration::ZERO };
            let rank = CLAIM_DELAY_PER_ZONE_RANK.saturating_mul(u32::try_from(*rank).unwrap_or(u32::MAX));
            (vacant.vacant_since + guard + rank <= now).then_some((*slots, vacant.highest_epoch))
        };
        review.takeable_slots = ranks.iter().filter_map(is_due).collect();
        review.vacant_count = count_slots(&all);
        let next = review.takeable_slots.first().map(|(slots, _)| *slots);
        let next = next.or_else(|| ranks.iter().find(|(_, rank)| *rank == 0).map(|(slots, _)| *slots));
        review.next_slot_to_take =
            next.filter(|_| !gate.placement_backoff_until.contains_key(name)).map(|slots| slots.start);
    }

    /// Starts a backoff for a workload because this zone has no capacity for its slots.
    pub fn back_off_for_lack_of_capacity(&mut self, ctx: &Context, name: &WorkloadName) {
        if let Some(gate) = &mut self.own_gateway_state {
            gate.placement_backoff_until.insert(name.clone(), ctx.now.mono + NO_CAPACITY_BACKOFF);
        }
    }

    /// Assigns to this zone up to `capacity` of the vacant slots that `review` lists as takeable.
    ///
    /// A slot may be vacant because its holder is an out-of-contact satellite, and the satellite's zone runs
    /// no temporary replica (surrogate) for it. Such a slot stays in this zone when the satellite returns.
    pub fn take_vacant_slots(
        &self,
        ctx: &mut Context,
        view: &LocalNodeView<'_>,
        name: &WorkloadName,
        review: &mut SlotReview,
        mut capacity: u32,
    ) {
        let now = ctx.now.mono;
        let mut mine = std::mem::take(&mut review.takeable_slots);
        for (slots, _) in &mut mine {
            slots.end = slots.start + slots.len().min(capacity);
            capacity -= slots.len();
        }
        mine.retain(|(slots, _)| !slots.is_empty());
        if !mine.is_empty() {
            let count = mine.iter().map(|(slots, _)| slots.len()).sum::<u32>();
            let (zone, of) = (&view.own_node_info.zone, review.vacant_count);
            let text = format!("zone {zone} takes {count} of {of} vacant slots of {name}");
            ctx.emit_event(Event::new(EventKind::Allotted, text).of(name));
        }
        review.held_slots.extend(mine.into_iter().map(|(slots, epoch_seen)| {
            let epoch = next_epoch(epoch_seen);
            (
                slots,
                HeldSlots {
                    claim_epoch: epoch,
                    placement_score: 0,
                    unplaced_since: Some(now),
                    is_releasing: false,
                },
                SlotProgress::UNPLACED,
            )
        }));
        review.held_slots.sort_unstable_by_key(|(slots, ..)| slots.start);
    }

    /// Returns the minimum interval between zone assignment updates that report only progress and change no
    /// slots.
    pub(super) fn progress_publish_interval(&self) -> Duration {
        let zones = u32::try_from(self.zone_count()).unwrap_or(u32::MAX);
        PROGRESS_PUBLISH_INTERVAL_PER_ZONE
            .saturating_mul(zones)
            .clamp(PROGRESS_PUBLISH_INTERVAL_RANGE.0, PROGRESS_PUBLISH_INTERVAL_RANGE.1)
    }

    /// Publishes this zone's assignment for a workload, if it has changed.
    pub fn publish_assignment(
        &mut self,
        ctx: &mut Context,
        view: &LocalNodeView<'_>,
        name: &WorkloadName,
        review: SlotReview,
    ) {
        let Some(mut gate) = self.own_gateway_state.take() else { return };
        self.publish_assignment_if_changed(ctx, view, &mut gate, name, &review);
        if review.held_slots.is_empty() {
            // Keep no empty entry: any node can publish claims for workloads that do not exist.
            gate.held_slots.remove(name);
        } else {
            let taken = review.held_slots.into_iter().map(|(slots, taken, _)| (slots, taken)).collect();
            gate.held_slots.insert(name.clone(), taken);
        }
        self.own_gateway_state = Some(gate);
    }

    fn publish_assignment_if_changed(
        &self,
        ctx: &mut Context,
        view: &LocalNodeView<'_>,
        gate: &mut GatewayState,
        name: &WorkloadName,
        SlotReview { held_slots: held, fields, .. }: &SlotReview,
    ) {
        let range = |(slots, taken, stage): &(SlotRange, HeldSlots, SlotProgress)| {
            let SlotProgress {
                phase,
                spec_generation: generation,
                settled_revision: settled,
                failed_revision: failed,
            } = *stage;
            let (slots, epoch, score) = (*slots, taken.claim_epoch, taken.placement_score);
            ClaimRange { slots, epoch, phase, score, generation, settled, failed }
        };
        let claim = Claim::of(held.iter().map(range));
        let previous = self.assignment_record(name, ctx.me);
        let given_back = held.iter().filter(|(_, taken, _)| taken.is_releasing);
        // Ranges that do not fit into the record are published after these have moved.
        let yields: Slots = given_back.map(|(slots, ..)| *slots).take(limit::SLOT_RANGES_MAX).collect();
        let record = Allotment { zone: view.own_node_info.zone.clone(), claim, yields };
        let is_contradicted = gate.workloads_with_conflicting_assignment.contains(name);
        let published_fields = self.assignment_fields.get(&(name.clone(), ctx.me));
        let is_published = previous.map_or(record.claim.is_empty(), |previous| **previous == record)
            && published_fields.cloned().unwrap_or_default() == *fields;
        if !is_contradicted && is_published {
            return;
        }
        // Publish changes to the set of slots immediately, but rate-limit changes to their progress.
        let now = ctx.now.mono;
        let has_same_slots = previous.map_or(record.claim.is_empty(), |previous| {
            previous.yields == record.yields && previous.claim.which_slots() == record.claim.which_slots()
        });
        if has_same_slots
            && gate
                .assignment_published_at
                .get(name)
                .is_some_and(|at| *at + self.progress_publish_interval() > now)
        {
            gate.assignment_review_queue.insert(name.clone());
            return;
        }
        gate.assignment_published_at.insert(name.clone(), now);
        if gate.workloads_with_conflicting_assignment.remove(name) {
            ctx.publish_correcting_record(RecordKind::ALLOTMENT, name.as_str(), fields.encode_with(&record));
        } else {
            ctx.publish_record(RecordKind::ALLOTMENT, name.as_str(), fields.encode_with(&record), Vec::new());
        }
    }
}

fn claim_to_decision_input(claimed: ClaimedSlots) -> (SlotRange, SlotDecisionInput) {
    (claimed.slots, SlotDecisionInput::Claimed(claimed.claim, claimed.progress))
}

fn count_slots(slots: &[SlotRange]) -> u32 {
    slots.iter().map(SlotRange::len).sum()
}
