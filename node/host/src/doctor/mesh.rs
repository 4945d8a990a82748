//! Checks for mesh-wide problems: version mismatches, route conflicts, stopped workloads and message
//! backlogs.

use super::{format_names, restart_command};
use orbweave_api::backend::RevocationStopReasons;
use orbweave_api::finding::Finding;
use orbweave_api::types::RouteConflict;
use orbweave_core::messages::Queue;
use orbweave_input::words::{age, bytes};
use orbweave_model::WorkloadName;
use std::time::Duration;

/// A message queue is nearly full from this use of its limit on, or if it will be full within this time.
const CROWDED_PERCENT: u32 = 75;
const CROWDED_WITHIN: Duration = Duration::from_secs(3_600);

/// Compares this node's version, `own`, with those of the other members, given as pairs of name and version.
pub fn versions(own: &str, others: &[(String, String)]) -> Finding {
    let differing: Vec<String> =
        others.iter().filter(|(_, v)| v != own).map(|(name, v)| format!("{name} runs {v}")).collect();
    if differing.is_empty() {
        return Finding::ok("version", format!("all members run version {own}"));
    }
    let what = format!("this node runs version {own}, and {}", format_names(&differing));
    Finding::warning(
        "version",
        what,
        "install the same version on all nodes, then on each upgraded node: orbweave down && orbweave up -d",
    )
}

/// Describes a route that several workloads declare, and states which workload serves the route.
pub fn conflict_text(route: &str, workloads: &[WorkloadName]) -> String {
    let names: Vec<_> = workloads.iter().map(WorkloadName::as_str).collect();
    let first = names.first().copied().unwrap_or_default();
    format!(
        "{route} is the route of {}: {first} serves it, because its name sorts first",
        names.join(" and ")
    )
}

/// Reports a route that several workloads declare.
pub fn conflict(conflict: &RouteConflict) -> Finding {
    let last = conflict.workloads.last().map_or("NAME", |name| name.as_str());
    let fix = format!("give {last} another host or path and deploy it again, or: orbweave delete {last}");
    Finding::warning("route", conflict_text(&conflict.route, &conflict.workloads), fix)
}

/// Reports workloads that were stopped by a key revocation.
pub(crate) fn workloads_stopped_by_revocation_finding(reasons: &RevocationStopReasons) -> Option<Finding> {
    let names: Vec<String> = reasons.keys().map(ToString::to_string).collect();
    let first = names.first()?;
    let what = format!("the revocation of a key stopped {}", format_names(&names));
    let fix = format!(
        "deploy the workloads again, re-sign them or delete them; `orbweave describe {first}` has the \
             key and the command"
    );
    Some(Finding::warning("stopped", what, fix))
}

/// Reports the fullest message queue that has used three quarters of its limit, or will be full within an hour.
pub fn crowded(queues: &[Queue], is_scheduled: bool) -> Option<Finding> {
    let is_crowded = |queue: &&Queue| {
        queue.used_percent >= CROWDED_PERCENT || queue.full_in.is_some_and(|time| time < CROWDED_WITHIN)
    };
    let queue = queues.iter().filter(is_crowded).max_by_key(|queue| queue.used_percent)?;
    let (recipient, advice) = match &queue.workload {
        Some(workload) if queue.is_set_aside => (
            format!("for {workload}"),
            format!("retry or discard those that `orbweave messages aside {workload}` lists"),
        ),
        Some(workload) => (
            format!("for {workload}"),
            format!(
                "`orbweave messages` shows their destination, and `orbweave why {workload}` whether it runs"
            ),
        ),
        // The ground station determines the subscribers.
        None if is_scheduled => {
            ("for a ground station".to_owned(), "they are sent during the next contacts".to_owned())
        }
        None => (
            "without a subscriber".to_owned(),
            "deploy a subscriber; `orbweave messages` lists the topics".to_owned(),
        ),
    };
    let full_in = queue.full_in.filter(|time| !time.is_zero());
    let forecast =
        full_in.map(|time| format!(", and will be full in {}", age(time.as_secs().saturating_mul(1_000))));
    let what = format!(
        "{} of messages are queued on this node {recipient}; their queue is {} % full{}; when it is full, {}",
        bytes(queue.bytes),
        queue.used_percent,
        forecast.unwrap_or_default(),
        if queue.drops_oldest { "the oldest messages are dropped" } else { "further messages are refused" },
    );
    let fix = format!("{advice}; for more room: {}", restart_command("--message-storage SIZE"));
    Some(Finding::warning("messages", what, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_other_versions_are_named() {
        let member = |name: &str, version: &str| (name.to_owned(), version.to_owned());
        assert!(!versions("0.2.0", &[member("a", "0.2.0")]).is_wrong());
        let found = versions("0.2.0", &[member("a", "0.2.0"), member("b", "0.1.0")]);
        assert_eq!(found.what, "this node runs version 0.2.0, and b runs 0.1.0");
    }

    #[test]
    fn route_conflict_fix_names_the_workload_that_is_not_served() {
        let workloads = ["blog", "news"].map(|name| name.parse().unwrap()).to_vec();
        let found = conflict(&RouteConflict { route: "news.mesh/".to_owned(), workloads });
        assert!(found.fix.unwrap().ends_with("orbweave delete news"));
    }
}
