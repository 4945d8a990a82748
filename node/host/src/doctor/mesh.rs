//! What members do not agree on: versions of the program, and who has a route.

use super::some_of;
use orbweave_api::backend::StopReasons;
use orbweave_api::finding::Finding;
use orbweave_api::types::RouteConflict;
use orbweave_core::messages::{MessageOptions, Queue};
use orbweave_input::words::bytes;
use orbweave_model::WorkloadName;

/// Members by name, each with its version; this node's own version beside.
pub fn versions(own: &str, others: &[(String, String)]) -> Finding {
    let differing: Vec<String> =
        others.iter().filter(|(_, v)| v != own).map(|(name, v)| format!("{name} runs {v}")).collect();
    if differing.is_empty() {
        return Finding::ok("version", format!("all members run version {own}"));
    }
    let what = format!("this node runs version {own}, and {}", some_of(&differing));
    Finding::warning(
        "version",
        what,
        "install one version on all, and there: orbweave down && orbweave up -d",
    )
}

/// Who has a route that several workloads name.
pub fn conflict_text(route: &str, workloads: &[WorkloadName]) -> String {
    let names: Vec<_> = workloads.iter().map(WorkloadName::as_str).collect();
    let first = names.first().copied().unwrap_or_default();
    format!("{route} is the route of {}: {first} answers, as the first by name", names.join(" and "))
}

/// Two workloads with one route.
pub fn conflict(conflict: &RouteConflict) -> Finding {
    let last = conflict.workloads.last().map_or("NAME", |name| name.as_str());
    let fix = format!("give {last} another host or path and deploy it again, or: orbweave delete {last}");
    Finding::warning("route", conflict_text(&conflict.route, &conflict.workloads), fix)
}

/// Workloads that a revocation stopped.
pub(crate) fn stopped(reasons: &StopReasons) -> Option<Finding> {
    let names: Vec<String> = reasons.keys().map(ToString::to_string).collect();
    let first = names.first()?;
    let what = format!("the revocation of a key stopped {}", some_of(&names));
    let fix =
        format!("deploy again, re-sign or delete; `orbweave describe {first}` has the key and the command");
    Some(Finding::warning("stopped", what, fix))
}

/// Messages that fill most of the room that one publisher, or one peer, has on this node.
pub fn crowded(queues: &[Queue], is_scheduled: bool) -> Option<Finding> {
    let share = MessageOptions::default().waiting_bytes_max / 4;
    let queue = queues.iter().filter(|queue| queue.bytes > share / 4 * 3).max_by_key(|queue| queue.bytes)?;
    let (size, most) = (bytes(queue.bytes), bytes(share));
    let (whom, then, fix) = match &queue.workload {
        Some(workload) => (
            format!("for {workload}"),
            "more is refused",
            format!(
                "`orbweave messages` says where they go, and `orbweave why {workload}` why it does not run"
            ),
        ),
        // Its station finds out who subscribes.
        None if is_scheduled => (
            "for a ground station".to_owned(),
            "more is refused",
            "they go down at the next contacts; `orbweave messages` names the topics".to_owned(),
        ),
        None => (
            "to which nobody subscribes".to_owned(),
            "the oldest make room for others",
            "deploy who subscribes; `orbweave messages` names the topics".to_owned(),
        ),
    };
    let what = format!("messages of {size} wait here {whom}; beyond {most} of one publisher {then}");
    Some(Finding::warning("messages", what, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_other_versions_are_named() {
        let of = |name: &str, version: &str| (name.to_owned(), version.to_owned());
        assert!(!versions("0.2.0", &[of("a", "0.2.0")]).is_wrong());
        let found = versions("0.2.0", &[of("a", "0.2.0"), of("b", "0.1.0")]);
        assert_eq!(found.what, "this node runs version 0.2.0, and b runs 0.1.0");
    }

    #[test]
    fn of_two_workloads_with_one_route_the_one_that_does_not_answer_is_to_change() {
        let workloads = ["blog", "news"].map(|name| name.parse().unwrap()).to_vec();
        let found = conflict(&RouteConflict { route: "news.mesh/".to_owned(), workloads });
        assert!(found.fix.unwrap().ends_with("orbweave delete news"));
    }
}
