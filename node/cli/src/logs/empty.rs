//! What is said where a log is empty: that nothing was written, or why there is nobody who writes.

use crate::args::{EventsArgs, GuestStream, LogsArgs};
use crate::output::named;
use orbweave_api::types::{Describe, InstanceView, Phase};
use orbweave_model::WorkloadName;
use std::collections::BTreeSet;

/// Nodes that are named one by one.
const NAMED_MAX: usize = 5;

/// Why a log has nothing, and what to do to see more: of one workload, or of all on the node that is asked.
pub fn of_log(known: Option<&Describe>, args: &LogsArgs) -> String {
    let what = match args.stream {
        None => "nothing",
        Some(GuestStream::Stdout) => "nothing to standard output",
        Some(GuestStream::Stderr) => "nothing to standard error",
    };
    let when = args.since.map_or("yet".to_owned(), |ago| format!("in the last {ago}"));
    match known {
        None => format!(
            "What runs on this node wrote {what} {when}; `orbweave logs WORKLOAD` asks all nodes that run it"
        ),
        Some(Describe { workload, .. }) if workload.deleted => {
            format!("{} is deleted, and no node remembers that it wrote anything", workload.name)
        }
        Some(known) => of_workload(&known.workload.name, &known.instances, (what, &when), args.here),
    }
}

fn of_workload(
    name: &WorkloadName,
    instances: &[InstanceView],
    (what, when): (&str, &str),
    only_here: bool,
) -> String {
    let (nodes, zones) = places(instances);
    let (on, within) = (enumerated(&nodes), enumerated(&zones));
    match (nodes.is_empty(), zones.is_empty()) {
        (true, true) => format!("{name} wrote {what}: it does not run, and `orbweave why {name}` says why"),
        (true, false) => {
            format!("{name} runs in zone {within}, and only nodes there know what it writes: ask one of them")
        }
        _ if only_here => format!(
            "{name} wrote {what} on this node {when}; it runs on {on}, and without `--here` all of them are asked"
        ),
        _ => format!(
            "{name} wrote {what} {when}; it runs on {on}, and `orbweave logs {name} --follow` waits for what it writes"
        ),
    }
}

/// Why nothing is told of what happened to a workload.
pub fn of_events(EventsArgs { workload, here, since, .. }: &EventsArgs) -> String {
    match (since, workload) {
        (Some(ago), _) => {
            format!("Nothing happened in the last {ago}; without `--since` all that is remembered is told")
        }
        (None, None) => "This node remembers nothing that happened".to_owned(),
        (None, Some(name)) if *here => {
            format!("This node remembers nothing of {name}; without `--here` all that run it are asked")
        }
        (None, Some(name)) => {
            format!("No node remembers what happened to {name}; `orbweave describe {name}` says how it is")
        }
    }
}

/// The nodes on which it runs, and other zones in which it does.
fn places(instances: &[InstanceView]) -> (BTreeSet<String>, BTreeSet<String>) {
    let here = instances.iter().filter(|instance| instance.phase == Phase::Running);
    let node = |i: &InstanceView| Some(named(&i.node_name, &i.node?.short()));
    let elsewhere = instances.iter().filter(|instance| instance.elsewhere_runs);
    (here.filter_map(node).collect(), elsewhere.map(|instance| instance.node_name.clone()).collect())
}

/// `a`, `a and b`, `a, b and c`, or the first few and how many more.
fn enumerated(names: &BTreeSet<String>) -> String {
    let mut shown: Vec<String> = names.iter().take(NAMED_MAX).cloned().collect();
    if names.len() > NAMED_MAX {
        shown.push(format!("{} more", names.len() - NAMED_MAX));
    }
    match shown.split_last() {
        Some((last, before)) if !before.is_empty() => format!("{} and {last}", before.join(", ")),
        _ => shown.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;

    fn on(node: &str, phase: Phase) -> InstanceView {
        InstanceView {
            workload: "hello".parse().unwrap(),
            slot: 0,
            node: (phase != Phase::Elsewhere).then_some(NodeId([1; 32])),
            node_name: node.to_owned(),
            phase,
            elsewhere_runs: phase == Phase::Elsewhere,
            epoch: 1,
            since_ms: 0,
            generation: None,
            instance: None,
            note: String::new(),
        }
    }

    #[test]
    fn an_empty_log_is_told_from_one_of_what_does_not_run() {
        let said = |instances: &[InstanceView], only_here| {
            of_workload(&"hello".parse().unwrap(), instances, ("nothing", "yet"), only_here)
        };
        let runs = [on("b", Phase::Running), on("a", Phase::Running), on("c", Phase::Starting)];
        assert_eq!(
            said(&runs, false),
            "hello wrote nothing yet; it runs on a and b, and `orbweave logs hello --follow` waits for what it writes"
        );
        assert!(said(&runs, true).contains("on this node yet; it runs on a and b, and without `--here`"));
        for idle in [&[][..], &[on("a", Phase::Failed)]] {
            let expected = "hello wrote nothing: it does not run, and `orbweave why hello` says why";
            assert_eq!(said(idle, false), expected);
        }
        assert!(said(&[on("north", Phase::Elsewhere)], false).starts_with("hello runs in zone north, "));
    }

    #[test]
    fn of_many_nodes_only_a_few_are_named() {
        let names = |count: u32| (0..count).map(|n| format!("n{n}")).collect();
        assert_eq!(enumerated(&names(1)), "n0");
        assert_eq!(enumerated(&names(3)), "n0, n1 and n2");
        assert_eq!(enumerated(&names(7)), "n0, n1, n2, n3, n4 and 2 more");
    }
}
