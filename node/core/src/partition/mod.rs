//! Partition detection: tracks which members are absent and since when, and whether this node can reach a
//! majority of its zone. It relies only on local observations and the local clock, so it is not a lease: a
//! node that was suspended keeps running briefly after it resumes.

use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time needed to receive the current records of a member that has just come up. Until then, its claims may
/// be outdated.
const NEW_MEMBER_SETTLE_TIME: Duration = Duration::from_secs(2);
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
    majority: MajorityTracker,
}

/// Tracks whether this node can reach a majority of its zone. Maintained only while a workload depends on it.
#[derive(Debug, Default)]
struct MajorityTracker {
    /// Start of the current period in which a majority is reachable.
    reachable_since: Option<Mono>,
    /// Last time at which a majority of the zone was reachable and this node had caught up on the majority's
    /// records.
    last_caught_up_at: Option<Mono>,
    /// Last time at which a majority of the zone was confirmed reachable, even if this node had not caught up
    /// on its records. Used to keep replicas running while links flap.
    last_confirmed_at: Option<Mono>,
    has_checked_majority: bool,
    /// Whether the expiry of node records is suspended. Without this, nodes in a minority would expire the
    /// records of the unreachable members, and then count themselves as the majority.
    retains_node_records: bool,
    /// Whether this node was suspended and has not yet received a fresh message from a member.
    was_suspended: bool,
    /// Workloads that, at the last check, had been without a majority of the zone for longer than they allow.
    cut_off_workloads: BTreeSet<WorkloadName>,
}

impl PartitionDetector {
    pub fn new(now: Mono) -> Self {
        Self {
            lost_at_by_member: BTreeMap::new(),
            joined_at_by_member: BTreeMap::new(),
            observing_since: now,
            last_absence_check: Mono::default(),
            majority: MajorityTracker::default(),
        }
    }

    /// Invalidates all earlier observations after this node was suspended.
    pub fn reset_after_suspension(&mut self, now: Mono) {
        self.observing_since = now;
        let majority = &mut self.majority;
        (majority.reachable_since, majority.retains_node_records, majority.was_suspended) =
            (None, majority.has_checked_majority, true);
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
    pub fn take_settled_members(&mut self, now: Mono) -> Vec<NodeId> {
        self.joined_at_by_member
            .extract_if(.., |_, since| *since + NEW_MEMBER_SETTLE_TIME <= now)
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the time since which a member has been absent, but no earlier than the start of this node's
    /// observations.
    pub fn lost_since(&self, node: NodeId) -> Mono {
        self.lost_at_by_member.get(&node).copied().unwrap_or_default().max(self.observing_since)
    }

    /// Records a check for absent members at `now`, and returns the time of the previous check.
    pub fn record_absence_check(&mut self, now: Mono) -> Mono {
        std::mem::replace(&mut self.last_absence_check, now)
    }

    /// Records whether a majority of the zone is reachable. `limits` lists each workload that needs a
    /// majority, with the time that it may run without one. Returns the workloads whose cut-off state
    /// changed.
    pub fn update_majority(
        &mut self,
        now: Mono,
        has_majority: bool,
        limits: &[(WorkloadName, Duration)],
    ) -> BTreeSet<WorkloadName> {
        if limits.is_empty() {
            self.majority = MajorityTracker::default();
            return BTreeSet::new();
        }
        let period_start = if self.majority.has_checked_majority { now } else { self.observing_since };
        self.majority.has_checked_majority = true;
        if has_majority {
            let since = *self.majority.reachable_since.get_or_insert(period_start);
            if since + MAJORITY_CATCH_UP_TIME <= now {
                self.majority.last_caught_up_at = Some(now);
            }
        } else {
            self.majority.reachable_since = None;
        }
        let is_cut_off = |(name, after): &&(WorkloadName, Duration)| self.is_cut_off(name, *after, now);
        let cut_off_from = limits.iter().filter(is_cut_off).map(|(name, _)| name.clone()).collect();
        let before = std::mem::replace(&mut self.majority.cut_off_workloads, cut_off_from);
        // After a suspension, a node briefly believes that all members are still reachable.
        if self.majority.reachable_since.is_some_and(|since| since + MAJORITY_CONFIRM_TIME <= now)
            && self.majority.last_caught_up_at.is_some()
        {
            self.majority.last_confirmed_at = Some(now);
        }
        before.symmetric_difference(&self.majority.cut_off_workloads).cloned().collect()
    }

    /// Returns whether the workload `name` is cut off, meaning that this node has been unable to reach a
    /// majority of its zone for at least `after`.
    pub fn is_cut_off(&self, name: &WorkloadName, after: Duration, now: Mono) -> bool {
        let majority = &self.majority;
        let time = match (majority.reachable_since, majority.last_confirmed_at) {
            (Some(since), _) if since + MAJORITY_CATCH_UP_TIME <= now => Duration::ZERO,
            (_, Some(seen)) if !majority.cut_off_workloads.contains(name) => now.since(seen),
            (regained_at, _) => majority
                .last_caught_up_at
                .map_or(Duration::MAX, |last| regained_at.unwrap_or(now).since(last)),
        };
        time >= after
    }

    /// Returns the time from which any message from a member proves that this node has rejoined its zone
    /// after a suspension, or `None` if this node was not suspended.
    pub fn earliest_rejoin_time(&self) -> Option<Mono> {
        self.majority.was_suspended.then_some(self.observing_since + MAJORITY_CATCH_UP_TIME)
    }

    /// Decides whether the node records of absent members are retained past their expiry. If `has_rejoined`
    /// is set, they are not retained, as at startup, because the zone may have shrunk while this node was
    /// suspended.
    pub fn update_record_retention(&mut self, now: Mono, has_rejoined: bool, is_scheduled: bool) {
        let majority = &mut self.majority;
        let has_majority =
            majority.reachable_since.is_some_and(|since| since + MAJORITY_CATCH_UP_TIME <= now);
        majority.was_suspended &= !has_rejoined;
        majority.retains_node_records =
            majority.has_checked_majority && !has_majority && !has_rejoined && !is_scheduled;
    }

    /// Returns a predicate for the records that are exempt from expiry: while retention is on, the node
    /// records that are younger than `max_age`.
    pub fn expiry_exemption_predicate(
        &self,
        now: Wall,
        max_age: Duration,
    ) -> impl Fn(&Record) -> bool + use<> {
        let keeps_all = self.majority.retains_node_records;
        move |record| keeps_all && record.id().kind == RecordKind::NODE && record.hlc().wall + max_age > now
    }
}

#[cfg(test)]
mod tests;
