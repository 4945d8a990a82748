//! Explains the placement of a slot, as text and as structured data.
//!
//! The query is read-only. Any node can serve it, based on its own view of the mesh.

use crate::agent::AssignedSlot;
use crate::catalogue::DesiredWorkload;
use crate::context::clock::Verdict as ClockVerdict;
use crate::node::Node;
use crate::placer::Vacancy;
use crate::trouble::span_in_words;
use crate::workload::WorkloadSpec;
use crate::zones::SlotZoneAssignment;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::candidate::{Candidate, Choice};
use orbweave_scheduler::rivals::{self, Holding, Phase};
use orbweave_scheduler::term::Share;
use orbweave_scheduler::verdict::{Reason, Verdict};
use orbweave_state::membership::MemberState;
use std::fmt::Write;
use std::time::Duration;

/// Maximum number of placers listed for a vacant slot.
const PLACERS_LISTED_MAX: usize = 3;
/// Maximum number of reasons for rejecting candidate nodes that an explanation lists.
const REASONS_LISTED_MAX: usize = 3;

/// An explanation of why a slot is placed on its node, or is not placed.
#[derive(Debug, Clone)]
pub struct Why {
    /// The slot number.
    pub slot: u32,
    /// The explanation as text.
    pub answer: String,
    /// The claims of live nodes on the slot.
    pub holdings: Vec<Holding>,
    /// The node whose claim on the slot wins.
    pub keeper: Option<NodeId>,
    /// The nodes responsible for placing the slot when it is vacant, in priority order.
    pub placers: Vec<NodeId>,
    /// The node to which this node has offered the slot.
    pub offered_to: Option<NodeId>,
    /// Time until this node tries to place the slot, if it stays vacant.
    pub acts_in: Option<Duration>,
    /// All known nodes, each evaluated as a candidate for the slot.
    pub places: Vec<Place>,
}

/// The evaluation of a node as a candidate for a slot.
#[derive(Debug, Clone)]
pub struct Place {
    /// The candidate node.
    pub node: NodeId,
    /// Whether the node can take the slot, or the reason why not.
    pub verdict: Verdict,
    /// Number of the workload's slots that the node holds.
    pub held: u32,
    /// The contribution of each placement term to the score. Empty if the node cannot take the slot.
    pub shares: Vec<Share>,
}

impl Place {
    /// Returns the candidate's total score; higher is better.
    pub fn score(&self) -> i64 {
        self.shares.iter().map(|share| share.value).sum()
    }
}

impl Node {
    /// Explains the placement of a slot. Returns `None` if the workload is unknown to this node.
    pub fn why(&self, name: &WorkloadName, slot: u32) -> Option<Why> {
        let desired = self.catalogue.workloads().get(name)?;
        let holdings = self.claims_on_slot(name, slot);
        let keeper = rivals::keeper(desired.conflict_policy(), &holdings).copied();
        let vacancy = self.placer.vacancy(&self.catalogue, name, slot);
        let places = self.evaluate_candidates(name, slot, desired);
        let offered_to = vacancy.and_then(Vacancy::offered_to);
        let answer = self.explain_slot(name, slot, desired, &holdings, keeper, offered_to, &places);
        Some(Why {
            slot,
            answer,
            holdings,
            keeper: keeper.map(|keeper| keeper.holder),
            placers: self.placer_view().top_ranked_placers(name, slot, PLACERS_LISTED_MAX),
            offered_to,
            acts_in: vacancy.map(|v| v.next_attempt_at().since(self.ctx.now.mono)),
            places,
        })
    }

    /// Evaluates every known node as a candidate for a slot.
    fn evaluate_candidates(&self, name: &WorkloadName, slot: u32, desired: &DesiredWorkload) -> Vec<Place> {
        let mut candidates = self.all_candidates(name, &desired.spec);
        self.placer_view().treat_slot_as_vacant(&mut candidates, name, slot);
        // The holder has compiled the component too. Without this bonus, every standby would outscore it.
        for holding in
            self.claims_on_slot(name, slot).iter().filter(|holding| holding.phase != Phase::Preparing)
        {
            candidates.iter_mut().filter(|c| c.node == holding.holder).for_each(|holder| holder.ready = true);
        }
        if let Some(vacancy) = self.placer.vacancy(&self.catalogue, name, slot) {
            vacancy.apply_refusals(&mut candidates);
        }
        let choice = Choice::new(desired.placement_requirements(name, slot), &candidates);
        candidates.iter().map(|candidate| evaluate_candidate(&choice, candidate)).collect()
    }

    /// Returns every known node as a placement candidate for a workload. Nodes that are currently unreachable
    /// are marked with the reason.
    pub(crate) fn all_candidates(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Vec<Candidate<'_>> {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let mut candidates = self.placement_candidates(&nodes, name, spec);
        for candidate in candidates.iter_mut().filter(|c| c.node != self.ctx.me) {
            match self.member_state(candidate.node) {
                MemberState::Alive | MemberState::Suspect => {}
                MemberState::Dark { until } => {
                    candidate.hindrance = Some(Verdict::Dark(until.map(|until| until.0)));
                }
                _ => {
                    // The node's slots will be placed elsewhere.
                    (candidate.held, candidate.ending) = (0, 0);
                    candidate.hindrance = Some(Verdict::Gone);
                }
            }
        }
        candidates
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "the inputs of one explanation, computed once by the caller"
    )]
    fn explain_slot(
        &self,
        name: &WorkloadName,
        slot: u32,
        desired: &DesiredWorkload,
        holdings: &[Holding],
        keeper: Option<Holding>,
        offered_to: Option<NodeId>,
        places: &[Place],
    ) -> String {
        let spec = &desired.spec;
        if let Some(keeper) = keeper {
            return self.explain_held_slot(name, slot, desired, holdings, keeper);
        }
        if spec.deleted {
            return format!("{name} is deleted");
        }
        if let Some(why) = self.catalogue.quota_refusal_reason(name, slot) {
            return format!("{name}/{slot} is not running: {why}");
        }
        if slot >= desired.replica_count() {
            return format!("{name} has {} slots, numbered from 0", desired.replica_count());
        }
        if let Some(why) = self.release_rejection_reason(name, slot) {
            return format!("{name}/{slot} is not running: this node rejected its release: {why}");
        }
        if let Some(to) = offered_to {
            return format!("{name}/{slot} is offered to {}", self.name(to));
        }
        if let Some(text) = self.describe_awaited_holder(name, slot) {
            return text;
        }
        if let Some(text) = self.explain_remote_slot(name, slot) {
            return text;
        }
        let runs = places.iter().any(|place| place.held > 0);
        if spec.is_on_each_node() && runs && self.placer.vacancy(&self.catalogue, name, slot).is_none() {
            return format!("{name}/{slot} is not needed: every eligible node already has a replica");
        }
        if let Some(why) = explain_unplaceable_slot(spec, places.iter().map(|place| &place.verdict)) {
            return format!("{name}/{slot} is not running: {why}");
        }
        if self.slot_zone_assignment(name, slot) == SlotZoneAssignment::Vacant {
            return format!(
                "{name}/{slot} is not assigned to a zone yet: the leader of the highest-ranked zone will \
                 claim it"
            );
        }
        if let ClockVerdict::Disputed(peer, ahead_ms) = self.ctx.clock.compare_with_peers(self.ctx.now.mono) {
            let (span, peer) = (span_in_words(ahead_ms), self.name(peer));
            return format!(
                "{name}/{slot} is waiting for clocks to agree: this node's clock is {span} that of {peer}"
            );
        }
        if !self.placer.is_ready_to_place() {
            return format!(
                "{name}/{slot} has no known holder: this node is still discovering the state of its zone"
            );
        }
        format!("{name}/{slot} has no holder yet: the next placer is about to offer it")
    }

    /// Describes a slot that is assigned to another zone. Returns `None` for any other slot.
    fn explain_remote_slot(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        let status = match self.slot_zone_assignment(name, slot) {
            SlotZoneAssignment::Vacant | SlotZoneAssignment::ThisZone => return None,
            SlotZoneAssignment::PreparingInOtherZone => "is being prepared in",
            SlotZoneAssignment::RunningInOtherZone => "runs in",
        };
        let keeper = self.winning_zone_claim(name, slot)?;
        let (leader, zone) = (self.name(keeper.holder), self.zones.zone_of(keeper.holder)?);
        Some(format!(
            "{name}/{slot} {status} zone {zone} (epoch {}), as reported by its leader {leader}",
            keeper.epoch
        ))
    }

    /// Explains why a slot of exclusive work has no lease yet: voters are unreachable, or the previous
    /// holder's lease may still be valid.
    fn explain_lease_wait(&self, name: &WorkloadName, slot: u32, keeper: NodeId) -> Option<String> {
        let exclusive = self.exclusive(name)?;
        let is_reachable = |voter: NodeId| voter == self.ctx.me || self.membership.is_alive(voter);
        if !exclusive.is_most(|(_, voter)| is_reachable(voter)) {
            let lost = exclusive.lenders().iter().filter(|voter| !is_reachable(**voter));
            let lost: Vec<String> = lost.map(|voter| self.name(*voter)).collect();
            return Some(format!(
                "the replica needs a lease from a majority of the workload's voters, and {} cannot be \
                 reached",
                lost.join(" and ")
            ));
        }
        let lease = Duration::from_millis(exclusive.lease_ms);
        let votes = self.votes(name, slot).into_iter().map(|(_, vote)| vote);
        let last = votes.max_by_key(|vote| vote.ballot)?.holder;
        (last != keeper).then(|| {
            format!("the previous holder was {}, whose lease of {lease:?} must expire first", self.name(last))
        })
    }

    fn explain_held_slot(
        &self,
        name: &WorkloadName,
        slot: u32,
        desired: &DesiredWorkload,
        holdings: &[Holding],
        keeper: Holding,
    ) -> String {
        let holder = self.name(keeper.holder);
        let status = match keeper.phase {
            Phase::Preparing => "is being prepared on",
            Phase::Running => "runs on",
            Phase::Draining => "is draining on",
        };
        let mut text = format!("{name}/{slot} {status} {holder} (epoch {})", keeper.epoch);
        let here =
            self.replica_agent.slots().get(&(name.clone(), slot)).filter(|_| keeper.holder == self.ctx.me);
        if let Some((failures, at)) = here.and_then(AssignedSlot::pending_retry) {
            let seconds = at.since(self.ctx.now.mono).as_secs();
            let _ = write!(text, ", where it failed {failures} times; retrying in {seconds} s");
        }
        if keeper.phase == Phase::Preparing
            && let Some(why) = self.explain_lease_wait(name, slot, keeper.holder)
        {
            let _ = write!(text, "; {why}");
        }
        if let Some(why) = self.replica_move_reason(name, slot, keeper.holder) {
            let _ = write!(text, "; the replica will move once another node is running the slot: {why}");
        }
        if self.catalogue.claim_fields(name, keeper.holder).lacks_capacity == Some(true) {
            let _ =
                write!(text, "; the update waits, because {holder} lacks the capacity for the new revision");
        }
        if let Some(away) = self.holder_replaced_by_surrogate(name, slot, keeper.epoch) {
            let _ = write!(
                text,
                "; this replica is a temporary stand-in (surrogate) for {}, which will take the slot \
                     back",
                self.name(away)
            );
        }
        if holdings.len() > 1 {
            let others = holdings.iter().filter(|h| h.holder != keeper.holder).map(|h| self.name(h.holder));
            let others = others.collect::<Vec<_>>().join(", ");
            let _ = write!(
                text,
                "; the slot is also held by {others}, which will release it once {holder} is running it"
            );
        }
        if let Some(why) = self.describe_zone_running_slot(name, slot) {
            let _ = write!(text, "; the replica on this node is draining: {why}");
        }
        if desired.spec.deleted {
            text.push_str("; the workload is deleted, so the replica is finishing its pending requests");
        } else if let Some(why) = self.catalogue.quota_refusal_reason(name, slot) {
            let _ = write!(text, "; {why}, so the replica is finishing its pending requests");
        } else if slot >= desired.replica_count() {
            let wanted = desired.replica_count();
            let state = match keeper.phase {
                Phase::Running => "stops once a remaining slot runs",
                _ => "is finishing its pending requests",
            };
            let _ = write!(text, "; the replica count is {wanted}, so this replica {state}");
        }
        text
    }
}

fn evaluate_candidate(choice: &Choice<'_>, candidate: &Candidate<'_>) -> Place {
    let verdict = choice.judge(candidate);
    let shares = if verdict == Verdict::Fits { choice.shares(candidate) } else { Vec::new() };
    Place { node: candidate.node, verdict, held: candidate.held, shares }
}

/// Explains why no node can take a slot. Returns `None` if a node can.
pub(crate) fn explain_unplaceable_slot<'a>(
    spec: &WorkloadSpec,
    verdicts: impl Iterator<Item = &'a Verdict> + Clone,
) -> Option<String> {
    if let Some((one, other)) = spec.requires.contradiction() {
        return Some(format!("the workload's node requirements `{one}` and `{other}` contradict each other"));
    }
    if verdicts.clone().any(|verdict| *verdict == Verdict::Fits) {
        return None;
    }
    let count = verdicts.clone().count();
    let reasons = Reason::of(verdicts);
    let listed: Vec<String> = reasons
        .iter()
        .take(REASONS_LISTED_MAX)
        .map(|Reason { verdict, nodes }| format!("{nodes} of {count}: {verdict}"))
        .collect();
    Some(match listed.is_empty() {
        true => "there are no known nodes".to_owned(),
        false => format!("no node can take it ({})", listed.join("; ")),
    })
}
