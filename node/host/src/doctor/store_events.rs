//! Derives events about replicated data by comparing successive reports.
//!
//! The event kinds are a released enum, so this module reuses three of them: `trouble` for a problem,
//! `handed-over` for the start and the end of a change of voters, and `member-up` when voters return.

use super::format_names;
use super::stores::{self, describe_data};
use orbweave_api::event::{Event, EventKind};
use orbweave_api::finding::Finding;
use orbweave_api::voters::advice::names;
use orbweave_api::voters::{GroupView, Health, NEARLY_FULL_PERCENT, VoterView};
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Period after startup in which health is not reported, because voters count as unreachable until they are
/// first seen.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Minimum time for which a health state must last to be reported.
const STABLE_FOR: Duration = Duration::from_secs(2);
/// Fill level below which a store must drop before it is reported as nearly full again.
const REARM_PERCENT: u64 = NEARLY_FULL_PERCENT - 5;

/// The reported state of all groups.
#[derive(Debug, Default)]
pub struct Tracker {
    groups: BTreeMap<WorkloadName, ReportedState>,
}

#[derive(Debug)]
struct ReportedState {
    health: Health,
    /// The latest health state, and the uptime at which it started.
    observed: (Health, Duration),
    /// The voters after the last completed change.
    voters: BTreeSet<NodeId>,
    /// The target of the change in progress.
    target: Option<BTreeSet<NodeId>>,
    /// Whether the voters have changed since the health was last reported.
    has_moved: bool,
    lost_objects: u64,
    has_old_voter: bool,
    /// Nearly full stores, by name and whether they are containers.
    full: BTreeSet<(String, bool)>,
}

/// An event without its time and origin.
type Change = (EventKind, String, Option<String>);

fn voter_ids(voters: &[VoterView]) -> BTreeSet<NodeId> {
    voters.iter().map(|voter| voter.id).collect()
}

fn trouble_event(finding: Finding) -> Change {
    (EventKind::Trouble, finding.what, finding.fix)
}

impl Tracker {
    /// Returns the events that have occurred since the previous call.
    pub fn update(&mut self, groups: &[GroupView], node: NodeId, at_ms: u64, uptime: Duration) -> Vec<Event> {
        let mut previous = std::mem::take(&mut self.groups);
        let mut events = Vec::new();
        for group in groups {
            let mut reported =
                previous.remove(&group.workload).unwrap_or_else(|| ReportedState::new(group, uptime));
            let changes =
                reported.update_voters(group).into_iter().chain(reported.update_health(group, uptime));
            events.extend(changes.chain(reported.update_contents(group)).map(|(kind, text, cause)| Event {
                workload: Some(group.workload.clone()),
                cause,
                ..Event::new(at_ms, node, kind, text)
            }));
            self.groups.insert(group.workload.clone(), reported);
        }
        events
    }
}

impl ReportedState {
    fn new(group: &GroupView, uptime: Duration) -> Self {
        Self {
            health: Health::Healthy,
            observed: (group.health, uptime),
            voters: voter_ids(&group.voters),
            target: None,
            has_moved: false,
            lost_objects: 0,
            has_old_voter: false,
            full: BTreeSet::new(),
        }
    }

    fn update_voters(&mut self, group: &GroupView) -> Option<Change> {
        let format_voters = |voters: &[VoterView]| format_names(&names(voters, |_| true));
        let text = if let Some(change) = &group.change {
            let target = voter_ids(&change.to);
            if self.target.replace(target.clone()) == Some(target) {
                return None;
            }
            format!("{} is moving to {}", describe_data(group), format_voters(&change.to))
        } else {
            // A small store can move between two reports.
            let (was_moving, voters) = (self.target.take().is_some(), voter_ids(&group.voters));
            if voters != self.voters {
                (self.voters, self.has_moved) = (voters, true);
                format!("{} has moved to {}", describe_data(group), format_voters(&group.voters))
            } else if was_moving {
                format!("{} stays on {}", describe_data(group), format_voters(&group.voters))
            } else {
                return None;
            }
        };
        Some((EventKind::HandedOver, text, None))
    }

    fn update_health(&mut self, group: &GroupView, uptime: Duration) -> Option<Change> {
        if self.observed.0 != group.health {
            self.observed = (group.health, uptime);
        }
        if uptime < STARTUP_GRACE_PERIOD || uptime < self.observed.1 + STABLE_FOR {
            return None;
        }
        let has_moved = std::mem::take(&mut self.has_moved);
        if std::mem::replace(&mut self.health, group.health) == group.health {
            return None;
        }
        if group.health != Health::Healthy {
            return stores::check_copies(group).map(trouble_event);
        }
        let kind = if has_moved { EventKind::HandedOver } else { EventKind::MemberUp };
        Some((kind, format!("{} has all {} copies", describe_data(group), group.copies), None))
    }

    fn update_contents(&mut self, group: &GroupView) -> Vec<Change> {
        let mut found = Vec::new();
        if std::mem::replace(&mut self.lost_objects, group.lost_objects) < group.lost_objects {
            found.extend(stores::lost_objects(group));
        }
        let old = stores::old_voters(std::slice::from_ref(group));
        if !std::mem::replace(&mut self.has_old_voter, old.is_some()) {
            found.extend(old);
        }
        let was_full = std::mem::take(&mut self.full);
        for store in group.stores.iter().filter(|store| store.fill_percent() >= Some(REARM_PERCENT)) {
            let key = (store.name.clone(), store.container);
            if was_full.contains(&key) {
                self.full.insert(key);
            } else if store.is_nearly_full() && !group.deleted {
                found.push(stores::nearly_full(group, store));
                self.full.insert(key);
            }
        }
        found.into_iter().map(trouble_event).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::stores::tests::{copying, filled, group};

    /// Feeds each group for some seconds, and returns the events as `second kind text`.
    fn events(phases: &[(u64, &GroupView)]) -> Vec<String> {
        let mut tracker = Tracker::default();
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
        assert_eq!(lasting[1..], ["22 member-up the data of ledger has all 3 copies"]);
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
                "12 handed-over the data of ledger is moving to a, b and d",
                "16 handed-over the data of ledger has moved to a, b and d",
                "18 handed-over the data of ledger has all 3 copies",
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
