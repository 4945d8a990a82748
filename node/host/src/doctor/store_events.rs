//! Derives events about replicated data by comparing successive reports on the voter groups.
//!
//! The event kinds are an enum in the released API, so this module reuses three of them: `trouble` for a
//! problem, `handed-over` for the start and the end of a change of voters, and `member-up` when voters
//! return.

use super::format_names;
use super::stores::{self, describe_group_data};
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::finding::Finding;
use orbweave_api::voters::advice::matching_voter_names;
use orbweave_api::voters::{GroupView, Health, NEARLY_FULL_PERCENT, VoterView};
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Period after startup in which the health of stores is not reported, because voters count as unreachable
/// until they are first seen.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Minimum time for which a voter group's health state must last before it is reported.
const HEALTH_REPORT_DEBOUNCE_PERIOD: Duration = Duration::from_secs(2);
/// Fill level, in percent, that re-arms the "nearly full" warning. After one warning, a store must drop below
/// this level before another is reported.
const NEARLY_FULL_RESET_PERCENT: u64 = NEARLY_FULL_PERCENT - 5;

/// A tracker of the last reported state of each voter group, used to emit an event when the state changes.
#[derive(Debug, Default)]
pub struct StoreEventTracker {
    state_by_workload: BTreeMap<WorkloadName, ReportedGroupState>,
}

#[derive(Debug)]
struct ReportedGroupState {
    reported_health: Health,
    /// The group's most recently observed health, and the node's uptime when the group entered that state.
    observed_health: (Health, Duration),
    /// The group's voters after the last completed change of voters.
    voters: BTreeSet<NodeId>,
    /// The new set of voters, if a change of voters is in progress.
    target_voters: Option<BTreeSet<NodeId>>,
    /// Whether the voters have changed since the health was last reported.
    have_voters_changed: bool,
    lost_object_count: u64,
    has_outdated_voter: bool,
    /// The stores that have been reported as nearly full, each as its name and whether it is a container.
    nearly_full_stores: BTreeSet<(String, bool)>,
}

/// The kind, text and cause of an event, without its time and originating node.
type EventContent = (NodeEventKind, String, Option<String>);

fn voter_ids(voters: &[VoterView]) -> BTreeSet<NodeId> {
    voters.iter().map(|voter| voter.id).collect()
}

fn finding_to_event(finding: Finding) -> EventContent {
    (NodeEventKind::Trouble, finding.what, finding.fix)
}

impl StoreEventTracker {
    /// Returns the events that have occurred since the previous call.
    pub fn update(
        &mut self,
        groups: &[GroupView],
        node: NodeId,
        at_ms: u64,
        uptime: Duration,
    ) -> Vec<NodeEvent> {
        let mut previous = std::mem::take(&mut self.state_by_workload);
        let mut events = Vec::new();
        for group in groups {
            let mut reported =
                previous.remove(&group.workload).unwrap_or_else(|| ReportedGroupState::new(group, uptime));
            let changes = reported
                .detect_voter_change(group)
                .into_iter()
                .chain(reported.detect_health_change(group, uptime));
            events.extend(changes.chain(reported.detect_new_store_problems(group)).map(
                |(kind, text, cause)| {
                    let mut event = NodeEvent::new(at_ms, node, kind, text);
                    (event.workload, event.cause) = (Some(group.workload.clone()), cause);
                    event
                },
            ));
            self.state_by_workload.insert(group.workload.clone(), reported);
        }
        events
    }
}

impl ReportedGroupState {
    fn new(group: &GroupView, uptime: Duration) -> Self {
        Self {
            reported_health: Health::Healthy,
            observed_health: (group.health, uptime),
            voters: voter_ids(&group.voters),
            target_voters: None,
            have_voters_changed: false,
            lost_object_count: 0,
            has_outdated_voter: false,
            nearly_full_stores: BTreeSet::new(),
        }
    }

    fn detect_voter_change(&mut self, group: &GroupView) -> Option<EventContent> {
        let format_voters = |voters: &[VoterView]| format_names(&matching_voter_names(voters, |_| true));
        let text = if let Some(change) = &group.change {
            let target = voter_ids(&change.to);
            if self.target_voters.replace(target.clone()) == Some(target) {
                return None;
            }
            format!("{} is moving to {}", describe_group_data(group), format_voters(&change.to))
        } else {
            // A small store can move between two reports.
            let (was_moving, voters) = (self.target_voters.take().is_some(), voter_ids(&group.voters));
            if voters != self.voters {
                (self.voters, self.have_voters_changed) = (voters, true);
                format!("{} has moved to {}", describe_group_data(group), format_voters(&group.voters))
            } else if was_moving {
                format!("{} stays on {}", describe_group_data(group), format_voters(&group.voters))
            } else {
                return None;
            }
        };
        Some((NodeEventKind::VotersChanged, text, None))
    }

    fn detect_health_change(&mut self, group: &GroupView, uptime: Duration) -> Option<EventContent> {
        if self.observed_health.0 != group.health {
            self.observed_health = (group.health, uptime);
        }
        if uptime < STARTUP_GRACE_PERIOD || uptime < self.observed_health.1 + HEALTH_REPORT_DEBOUNCE_PERIOD {
            return None;
        }
        let has_moved = std::mem::take(&mut self.have_voters_changed);
        if std::mem::replace(&mut self.reported_health, group.health) == group.health {
            return None;
        }
        if group.health != Health::Healthy {
            return stores::check_copies(group).map(finding_to_event);
        }
        let kind = if has_moved { NodeEventKind::VotersChanged } else { NodeEventKind::CopiesRestored };
        Some((kind, format!("{} has all {} copies", describe_group_data(group), group.copies), None))
    }

    fn detect_new_store_problems(&mut self, group: &GroupView) -> Vec<EventContent> {
        let mut found = Vec::new();
        if std::mem::replace(&mut self.lost_object_count, group.lost_objects) < group.lost_objects {
            found.extend(stores::lost_objects_finding(group));
        }
        let old = stores::outdated_voters_finding(std::slice::from_ref(group));
        if !std::mem::replace(&mut self.has_outdated_voter, old.is_some()) {
            found.extend(old);
        }
        let was_full = std::mem::take(&mut self.nearly_full_stores);
        for store in
            group.stores.iter().filter(|store| store.fill_percent() >= Some(NEARLY_FULL_RESET_PERCENT))
        {
            let key = (store.name.clone(), store.container);
            if was_full.contains(&key) {
                self.nearly_full_stores.insert(key);
            } else if store.is_nearly_full() && !group.deleted {
                found.push(stores::nearly_full_finding(group, store));
                self.nearly_full_stores.insert(key);
            }
        }
        found.into_iter().map(finding_to_event).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::stores::tests::{copying, filled, group};

    /// Feeds each group for some seconds, and returns the events as `second kind text`.
    fn events(phases: &[(u64, &GroupView)]) -> Vec<String> {
        let mut tracker = StoreEventTracker::default();
        let reports = phases.iter().flat_map(|(seconds, group)| (0..*seconds).map(move |_| (*group).clone()));
        let step =
            |(second, group)| tracker.update(&[group], NodeId([1; 32]), second, Duration::from_secs(second));
        (0..).zip(reports).flat_map(step).map(|e| format!("{} {} {}", e.at_ms, e.kind, e.text)).collect()
    }

    #[test]
    fn a_start_and_a_short_outage_are_silent() {
        let (healthy, alone) = (group("abc", Health::Healthy, None), group("aBC", Health::Unavailable, None));
        assert_eq!(events(&[(8, &alone), (10, &healthy), (2, &alone), (10, &healthy)]), [""; 0]);
        let lasting = events(&[(20, &alone), (5, &healthy)]);
        assert!(lasting[0].starts_with("10 trouble the data of ledger has no quorum"), "{lasting:?}");
        assert_eq!(lasting[1..], ["22 copies-restored the data of ledger has all 3 copies"]);
    }

    #[test]
    fn a_replacement_is_reported_step_by_step() {
        let degraded = group("abC", Health::Degraded, None);
        let moving =
            |percent| GroupView { change: Some(copying(&degraded, "abd", percent)), ..degraded.clone() };
        let healed = group("abd", Health::Healthy, None);
        assert_eq!(
            events(&[(12, &degraded), (2, &moving(10)), (2, &moving(80)), (5, &healed)]),
            [
                "10 trouble the data of ledger has 2 of 3 copies (c is unreachable)",
                "12 voters-changed the data of ledger is moving to a, b and d",
                "16 voters-changed the data of ledger has moved to a, b and d",
                "18 voters-changed the data of ledger has all 3 copies",
            ]
        );
    }

    #[test]
    fn a_store_that_hovers_at_the_threshold_is_reported_once() {
        let at = |bytes| GroupView { stores: filled(bytes), ..group("abc", Health::Healthy, None) };
        let found = events(&[
            (1, &at(880)),
            (1, &at(900)),
            (1, &at(880)),
            (1, &at(950)),
            (1, &at(800)),
            (1, &at(900)),
        ]);
        assert_eq!(found.iter().map(|event| &event[..9]).collect::<Vec<_>>(), ["1 trouble", "5 trouble"]);
    }
}
