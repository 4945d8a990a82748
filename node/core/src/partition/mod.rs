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
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// How long a majority of the zone must be reachable before that observation is trusted.
const MAJORITY_CONFIRM_TIME: Duration = Duration::from_secs(5);

/// This node's observations of absent and new members. Nothing is persisted, so absence timers start again
/// after a restart.
#[derive(Debug)]
pub(crate) struct PartitionDetector {
    /// Members that are considered down, with the time at which each was lost.
    lost_members: BTreeMap<NodeId, Mono>,
    /// Members that came up recently, with the time at which each did.
    new_members: BTreeMap<NodeId, Mono>,
    /// Time at which this node started or resumed from a suspension. Earlier observations do not count.
    watched_since: Mono,
    /// Time of the last check for absent members.
    last_absence_check: Mono,
    majority: MajorityTracker,
}

/// Tracks whether this node can reach a majority of its zone. Maintained only while a workload depends on it.
#[derive(Debug, Default)]
struct MajorityTracker {
    /// Start of the current period in which a majority is reachable.
    reachable_since: Option<Mono>,
    /// Last time at which a majority was reachable and this node had caught up with it.
    last_caught_up: Option<Mono>,
    /// Last time at which a majority was confirmed reachable, even if this node had not caught up. Keeps
    /// replicas running while links flap.
    last_confirmed: Option<Mono>,
    has_checked: bool,
    /// Whether the expiry of node records is suspended. A minority that expired its absent members would
    /// count itself as the majority.
    retains_node_records: bool,
    /// Whether this node was suspended and has not yet received a fresh message from a member.
    was_suspended: bool,
    /// Workloads whose limit on time without a majority was exceeded at the last check.
    cut_off_workloads: BTreeSet<WorkloadName>,
}

impl PartitionDetector {
    pub fn new(now: Mono) -> Self {
        Self {
            lost_members: BTreeMap::new(),
            new_members: BTreeMap::new(),
            watched_since: now,
            last_absence_check: Mono::default(),
            majority: MajorityTracker::default(),
        }
    }

    /// Invalidates all earlier observations after this node was suspended.
    pub fn reset(&mut self, now: Mono) {
        self.watched_since = now;
        let majority = &mut self.majority;
        (majority.reachable_since, majority.retains_node_records, majority.was_suspended) =
            (None, majority.has_checked, true);
    }

    /// Returns the time since which this node has observed its peers without interruption.
    pub fn watched_since(&self) -> Mono {
        self.watched_since
    }

    /// Records that a member is considered down.
    pub fn on_lost(&mut self, node: NodeId, now: Mono) {
        self.lost_members.entry(node).or_insert(now);
    }

    /// Records that a member is reachable again, or has been forgotten.
    pub fn on_found(&mut self, node: NodeId) {
        self.lost_members.remove(&node);
    }

    /// Records that a member has come up that was not known to be alive.
    pub fn on_new_member(&mut self, node: NodeId, now: Mono) {
        self.new_members.insert(node, now);
    }

    /// Returns whether a member came up so recently that its claims may be outdated.
    pub fn is_new(&self, node: NodeId) -> bool {
        self.new_members.contains_key(&node)
    }

    /// Removes and returns the new members whose settle time has elapsed.
    pub fn take_settled(&mut self, now: Mono) -> Vec<NodeId> {
        self.new_members
            .extract_if(.., |_, since| *since + NEW_MEMBER_SETTLE_TIME <= now)
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the time since which a member has been absent, but no earlier than the start of this node's
    /// observations.
    pub fn lost_since(&self, node: NodeId) -> Mono {
        self.lost_members.get(&node).copied().unwrap_or_default().max(self.watched_since)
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
        let period_start = if self.majority.has_checked { now } else { self.watched_since };
        self.majority.has_checked = true;
        if has_majority {
            let since = *self.majority.reachable_since.get_or_insert(period_start);
            if since + CATCH_UP_TIME <= now {
                self.majority.last_caught_up = Some(now);
            }
        } else {
            self.majority.reachable_since = None;
        }
        let is_cut_off = |(name, after): &&(WorkloadName, Duration)| self.is_cut_off(name, *after, now);
        let cut_off_from = limits.iter().filter(is_cut_off).map(|(name, _)| name.clone()).collect();
        let before = std::mem::replace(&mut self.majority.cut_off_workloads, cut_off_from);
        // After a suspension, a node briefly believes that all members are still reachable.
        if self.majority.reachable_since.is_some_and(|since| since + MAJORITY_CONFIRM_TIME <= now)
            && self.majority.last_caught_up.is_some()
        {
            self.majority.last_confirmed = Some(now);
        }
        before.symmetric_difference(&self.majority.cut_off_workloads).cloned().collect()
    }

    /// Returns whether this node has been without a majority of its zone for at least `after`, as measured
    /// for the workload `name`.
    pub fn is_cut_off(&self, name: &WorkloadName, after: Duration, now: Mono) -> bool {
        let majority = &self.majority;
        let time = match (majority.reachable_since, majority.last_confirmed) {
            (Some(since), _) if since + CATCH_UP_TIME <= now => Duration::ZERO,
            (_, Some(seen)) if !majority.cut_off_workloads.contains(name) => now.since(seen),
            (regained_at, _) => {
                majority.last_caught_up.map_or(Duration::MAX, |last| regained_at.unwrap_or(now).since(last))
            }
        };
        time >= after
    }

    /// Returns the earliest time at which a message from a member proves that this node has rejoined after a
    /// suspension, or `None` if it was not suspended.
    pub fn rejoin_threshold(&self) -> Option<Mono> {
        self.majority.was_suspended.then_some(self.watched_since + CATCH_UP_TIME)
    }

    /// Decides whether to retain the records of absent members. A node that `has_rejoined` uses only
    /// unexpired records, as it does at startup, because the zone may have shrunk.
    pub fn update_record_retention(&mut self, now: Mono, has_rejoined: bool, is_scheduled: bool) {
        let majority = &mut self.majority;
        let has_majority = majority.reachable_since.is_some_and(|since| since + CATCH_UP_TIME <= now);
        majority.was_suspended &= !has_rejoined;
        majority.retains_node_records =
            majority.has_checked && !has_majority && !has_rejoined && !is_scheduled;
    }

    /// Returns a predicate for the records that are exempt from expiry: while retention is on, the node
    /// records that are younger than `max_age`.
    pub fn expiry_exemption(&self, now: Wall, max_age: Duration) -> impl Fn(&Record) -> bool + use<> {
        let keeps_all = self.majority.retains_node_records;
        move |record| keeps_all && record.id().kind == RecordKind::NODE && record.hlc().wall + max_age > now
    }
}

#[cfg(test)]
mod tests;
