//! Partition detection: tracks which members are absent and since when, and whether this node can reach a
//! majority of its zone. It relies only on local observations and the local clock, so it is not a lease: a
//! node that was suspended keeps running briefly after it resumes.

use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time needed to receive the current records of a member that has just come up. Until then, its claims may
/// be outdated.
const NEW_MEMBER_RECORD_SYNC_TIME: Duration = Duration::from_secs(2);
/// Time that a node needs to catch up on missed updates after it regains a majority of its zone.
const MAJORITY_CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// How long a majority of the zone must be reachable before that observation is trusted.
const MAJORITY_CONFIRM_TIME: Duration = Duration::from_secs(5);

/// This node's observations of absent and new members. Nothing is persisted, so absence timers start again
/// after a restart.
#[derive(Debug)]
pub(crate) struct PartitionDetector {
    /// Members that are considered down, with the time at which each was lost.
    lost_at_by_member: BTreeMap<NodeId, Mono>,
    /// Members that came up recently, with the time at which each did.
    joined_at_by_member: BTreeMap<NodeId, Mono>,
    /// Time at which this node started or resumed from a suspension. Observations of peers made before that
    /// time are disregarded.
    observing_since: Mono,
    /// Time of the last check for absent members.
    last_absence_check: Mono,
    zone_majority_tracker: ZoneMajorityTracker,
}

/// Tracks whether this node can reach a majority of its zone. Maintained only while a workload depends on it.
#[derive(Debug, Default)]
struct ZoneMajorityTracker {
    /// Start of the current period in which a majority is reachable.
    majority_reachable_since: Option<Mono>,
    /// Last time at which a majority of the zone was reachable and this node had caught up on the majority's
    /// records.
    last_synced_with_majority_at: Option<Mono>,
    /// Last time at which a majority of the zone was confirmed reachable, even if this node had not caught up
    /// on its records. Used to keep replicas running while links flap.
    majority_last_confirmed_at: Option<Mono>,
    has_checked_majority: bool,
    /// Whether the expiry of node records is suspended. Without this, nodes in a minority would expire the
    /// records of the unreachable members, and then count themselves as the majority.
    is_node_record_expiry_suspended: bool,
    /// Whether this node was suspended and has not yet received a fresh message from a member.
    is_rejoining_after_suspension: bool,
    /// Workloads whose time limit for running without a reachable majority of the zone had expired at the
    /// last check.
    workloads_cut_off_from_majority: BTreeSet<WorkloadName>,
}

impl PartitionDetector {
    pub fn new(now: Mono) -> Self {
        Self {
            lost_at_by_member: BTreeMap::new(),
            joined_at_by_member: BTreeMap::new(),
            observing_since: now,
            last_absence_check: Mono::default(),
            zone_majority_tracker: ZoneMajorityTracker::default(),
        }
    }

    /// Invalidates all earlier observations after this node was suspended.
    pub fn reset_after_suspension(&mut self, now: Mono) {
        self.observing_since = now;
        let majority = &mut self.zone_majority_tracker;
        (
            majority.majority_reachable_since,
            majority.is_node_record_expiry_suspended,
            majority.is_rejoining_after_suspension,
        ) = (None, majority.has_checked_majority, true);
    }

    /// Returns the time since which this node has observed its peers without interruption.
    pub fn observing_since(&self) -> Mono {
        self.observing_since
    }

    /// Records that a member is considered down.
    pub fn on_member_lost(&mut self, node: NodeId, now: Mono) {
        self.lost_at_by_member.entry(node).or_insert(now);
    }

    /// Records that a member is reachable again, or has been forgotten.
    pub fn clear_member_absence(&mut self, node: NodeId) {
        self.lost_at_by_member.remove(&node);
    }

    /// Records that a member that was not known to be alive has come up.
    pub fn on_new_member(&mut self, node: NodeId, now: Mono) {
        self.joined_at_by_member.insert(node, now);
    }

    /// Returns whether a member came up so recently that its claims may be outdated.
    pub fn is_new_member(&self, node: NodeId) -> bool {
        self.joined_at_by_member.contains_key(&node)
    }

    /// Removes and returns the new members that have been up long enough for their current records to have
    /// arrived.
    pub fn take_new_members_past_sync_time(&mut self, now: Mono) -> Vec<NodeId> {
        self.joined_at_by_member
            .extract_if(.., |_, since| *since + NEW_MEMBER_RECORD_SYNC_TIME <= now)
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the time since which a member has been absent, but no earlier than the start of this node's
    /// observations.
    pub fn member_absent_since(&self, node: NodeId) -> Mono {
        self.lost_at_by_member.get(&node).copied().unwrap_or_default().max(self.observing_since)
    }

    /// Records a check for absent members at `now`, and returns the time of the previous check.
    pub fn record_absence_check(&mut self, now: Mono) -> Mono {
        std::mem::replace(&mut self.last_absence_check, now)
    }

    /// Records whether a majority of the zone is reachable. `limits` gives, for each workload that needs a
    /// majority, how long it may run without one. Returns the workloads that have newly exceeded their limit
    /// or recovered.
    pub fn update_majority_reachability(
        &mut self,
        now: Mono,
        has_majority: bool,
        limits: &[(WorkloadName, Duration)],
    ) -> BTreeSet<WorkloadName> {
        if limits.is_empty() {
            self.zone_majority_tracker = ZoneMajorityTracker::default();
            return BTreeSet::new();
        }
        let period_start =
            if self.zone_majority_tracker.has_checked_majority { now } else { self.observing_since };
        self.zone_majority_tracker.has_checked_majority = true;
        if has_majority {
            let since = *self.zone_majority_tracker.majority_reachable_since.get_or_insert(period_start);
            if since + MAJORITY_CATCH_UP_TIME <= now {
                self.zone_majority_tracker.last_synced_with_majority_at = Some(now);
            }
        } else {
            self.zone_majority_tracker.majority_reachable_since = None;
        }
        let is_cut_off =
            |(name, after): &&(WorkloadName, Duration)| self.is_cut_off_from_majority(name, *after, now);
        let cut_off_from = limits.iter().filter(is_cut_off).map(|(name, _)| name.clone()).collect();
        let before =
            std::mem::replace(&mut self.zone_majority_tracker.workloads_cut_off_from_majority, cut_off_from);
        // After a suspension, a node briefly believes that all members are still reachable.
        if self
            .zone_majority_tracker
            .majority_reachable_since
            .is_some_and(|since| since + MAJORITY_CONFIRM_TIME <= now)
            && self.zone_majority_tracker.last_synced_with_majority_at.is_some()
        {
            self.zone_majority_tracker.majority_last_confirmed_at = Some(now);
        }
        before
            .symmetric_difference(&self.zone_majority_tracker.workloads_cut_off_from_majority)
            .cloned()
            .collect()
    }

    /// Returns whether the workload `name` is cut off, meaning that this node has been unable to reach a
    /// majority of its zone for at least `after`.
    pub fn is_cut_off_from_majority(&self, name: &WorkloadName, after: Duration, now: Mono) -> bool {
        let majority = &self.zone_majority_tracker;
        let time = match (majority.majority_reachable_since, majority.majority_last_confirmed_at) {
            (Some(since), _) if since + MAJORITY_CATCH_UP_TIME <= now => Duration::ZERO,
            (_, Some(seen)) if !majority.workloads_cut_off_from_majority.contains(name) => now.since(seen),
            (regained_at, _) => majority
                .last_synced_with_majority_at
                .map_or(Duration::MAX, |last| regained_at.unwrap_or(now).since(last)),
        };
        time >= after
    }

    /// Returns the time after which a message from any member proves that this node is back in contact with
    /// its zone. Returns `None` unless this node's process was suspended.
    pub fn earliest_rejoin_time(&self) -> Option<Mono> {
        self.zone_majority_tracker
            .is_rejoining_after_suspension
            .then_some(self.observing_since + MAJORITY_CATCH_UP_TIME)
    }

    /// Decides whether to keep the expired node records of absent members. `has_rejoined` means that this
    /// node is back in contact after a suspension. In that case, as at startup, the records are not kept,
    /// because the zone may have shrunk in the meantime.
    pub fn update_node_record_expiry_suspension(
        &mut self,
        now: Mono,
        has_rejoined: bool,
        is_scheduled: bool,
    ) {
        let majority = &mut self.zone_majority_tracker;
        let has_majority =
            majority.majority_reachable_since.is_some_and(|since| since + MAJORITY_CATCH_UP_TIME <= now);
        majority.is_rejoining_after_suspension &= !has_rejoined;
        majority.is_node_record_expiry_suspended =
            majority.has_checked_majority && !has_majority && !has_rejoined && !is_scheduled;
    }

    /// Returns a predicate that selects the records that must not expire. While the expiry of node records is
    /// suspended, it matches node records younger than `max_age`.
    pub fn expiry_exemption_predicate(
        &self,
        now: Wall,
        max_age: Duration,
    ) -> impl Fn(&Record) -> bool + use<> {
        let keeps_all = self.zone_majority_tracker.is_node_record_expiry_suspended;
        move |record| keeps_all && record.id().kind == RecordKind::NODE && record.hlc().wall + max_age > now
    }
}

#[cfg(test)]
mod tests;
