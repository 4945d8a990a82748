//! The leader's decision for a range of slots with identical state: hold them, release them, or treat them as
//! vacant.

use super::assignments::SlotZoneAssignment;
use crate::claim::{ClaimRange, EPOCH_MAX};
use orbweave_model::{Mono, SlotRange};
use orbweave_scheduler::rivals::{self, Holding, Phase, Reconcile};
use std::time::Duration;

/// The state of slots that this zone holds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct HeldSlots {
    pub claim_epoch: u64,
    pub placement_score: i64,
    /// The time since which the slots have not been placed on a node of this zone.
    pub unplaced_since: Option<Mono>,
    /// Whether the zone is releasing the slots. They keep running here until another zone runs them.
    pub is_releasing: bool,
}

/// The state of slots that no zone holds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct VacantSlots {
    pub vacant_since: Mono,
    /// The highest claim epoch at which any zone held the slots.
    pub highest_epoch: u64,
}

/// One input to a zone leader's decision about a range of a workload's slots.
pub(super) enum SlotDecisionInput {
    /// This zone holds the slots.
    Held(HeldSlots),
    /// A node of this zone claims the slots, and has made the given progress in running them.
    Claimed(Holding, SlotProgress),
    Assigned(SlotZoneAssignment),
    /// The slots are listed in a leader's zone assignment. The first field is the slots' epoch. The second is
    /// `true` if the assignment belongs to another zone and that zone is keeping the slots.
    InAssignmentRecord(u64, bool),
    /// The slots were vacant at the last review, and have been since the given time.
    VacantSince(Mono),
}

/// Slots that a node of this zone claims.
pub(crate) struct ClaimedSlots {
    pub slots: SlotRange,
    pub claim: Holding,
    pub progress: SlotProgress,
    /// Whether the claiming node is absent and the workload is waiting for that node to return.
    pub is_holder_absent: bool,
}

/// A node's progress in running the slots that it holds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SlotProgress {
    pub phase: Phase,
    pub spec_generation: Option<u64>,
    pub settled_revision: Option<u64>,
    pub failed_revision: Option<u64>,
}

impl SlotProgress {
    /// The progress of slots that no node holds yet.
    pub const UNPLACED: Self = Self {
        phase: Phase::Preparing,
        spec_generation: None,
        settled_revision: None,
        failed_revision: None,
    };

    pub fn from_claim_range(range: &ClaimRange) -> Self {
        let ClaimRange { phase, generation, settled, failed, .. } = *range;
        Self { phase, spec_generation: generation, settled_revision: settled, failed_revision: failed }
    }
}

/// The leader's decision for a range of slots.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum SlotDecision {
    /// This zone holds the slots. The second field is the progress of the node that runs them.
    Held(HeldSlots, SlotProgress),
    Vacant(VacantSlots),
    /// This zone could not place the slots, and releases them.
    Released,
    /// Another zone holds the slots.
    HeldByOtherZone,
}

/// Decides whether this zone holds or releases a range of slots, based on `facts`. Unplaced slots are
/// released after `placement_timeout`. If no other zone holds them, this zone tries to place them again after
/// `retry_after`.
pub(super) fn decide_slots(
    now: Mono,
    rule: Reconcile,
    (placement_timeout, retry_after): (Duration, Duration),
    facts: &[SlotDecisionInput],
) -> SlotDecision {
    let held = winning_local_claim(rule, facts);
    let (mut mine, mut assignment, mut vacant_since) = (None, SlotZoneAssignment::Vacant, None);
    let (mut epoch_seen, mut kept_elsewhere) = (0, false);
    for fact in facts {
        match fact {
            SlotDecisionInput::Held(taken) => mine = Some(*taken),
            SlotDecisionInput::Assigned(to) => assignment = *to,
            SlotDecisionInput::InAssignmentRecord(epoch, elsewhere) => {
                epoch_seen = epoch_seen.max(*epoch);
                kept_elsewhere |= *elsewhere;
            }
            SlotDecisionInput::VacantSince(since) => vacant_since = Some(*since),
            SlotDecisionInput::Claimed(..) => {}
        }
    }
    let elsewhere = matches!(
        assignment,
        SlotZoneAssignment::PreparingInOtherZone | SlotZoneAssignment::RunningInOtherZone
    );
    let Some(mut mine) = mine else {
        // Slots that this zone has just released may still be in its published assignment.
        let elsewhere = elsewhere || (assignment == SlotZoneAssignment::ThisZone && kept_elsewhere);
        return match held {
            // A node claimed the slots before the mesh had several zones, or while this zone was split.
            Some((_, stage)) if !elsewhere => {
                let epoch = next_epoch(epoch_seen);
                SlotDecision::Held(
                    HeldSlots {
                        claim_epoch: epoch,
                        placement_score: 0,
                        unplaced_since: None,
                        is_releasing: false,
                    },
                    stage,
                )
            }
            _ if assignment == SlotZoneAssignment::Vacant => SlotDecision::Vacant(VacantSlots {
                vacant_since: vacant_since.unwrap_or(now),
                highest_epoch: epoch_seen,
            }),
            _ => SlotDecision::HeldByOtherZone,
        };
    };
    let stays = held.is_some_and(|(holding, _)| !holding.yields);
    mine.unplaced_since = if stays { None } else { Some(mine.unplaced_since.unwrap_or(now)) };
    let unplaced_for = mine.unplaced_since.map_or(Duration::ZERO, |since| now.since(since));
    if held.is_some() && !kept_elsewhere && unplaced_for >= retry_after {
        // No other zone has taken the slots, and a local node may have capacity by now.
        (mine.unplaced_since, mine.is_releasing) = (Some(now), false);
    } else if unplaced_for >= placement_timeout {
        mine.is_releasing = true;
    } else if stays {
        mine.is_releasing = false;
    }
    match held {
        Some((_, stage)) => SlotDecision::Held(mine, stage),
        None if mine.is_releasing => SlotDecision::Released,
        None if elsewhere => SlotDecision::HeldByOtherZone,
        None => SlotDecision::Held(mine, SlotProgress::UNPLACED),
    }
}

/// Returns the winning claim among this zone's nodes on the slots that `facts` describe. Returns `None` if
/// there is no claim or the winning replica is draining.
pub(super) fn winning_local_claim(
    rule: Reconcile,
    facts: &[SlotDecisionInput],
) -> Option<(Holding, SlotProgress)> {
    let claims = || {
        facts.iter().filter_map(|f| {
            if let SlotDecisionInput::Claimed(h, stage) = f { Some((h, stage)) } else { None }
        })
    };
    let winner = rivals::keeper(rule, claims().map(|(holding, _)| holding))?.holder;
    let (holding, stage) = claims().find(|(holding, _)| holding.holder == winner)?;
    (holding.phase != Phase::Draining).then_some((*holding, *stage))
}

/// Returns the epoch for a new claim on slots whose highest known epoch is `seen`. The increment saturates,
/// because a malicious member may have claimed the maximum epoch.
pub(super) fn next_epoch(seen: u64) -> u64 {
    seen.saturating_add(1).min(EPOCH_MAX)
}
