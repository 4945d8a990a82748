//! Instructions that tell an operator how to restore the missing copies of a voter group's data.

use super::{GroupKind, GroupView, Obstacle, VoterProblem, VoterState, VoterView};
use crate::finding::format_names;

/// Returns instructions for removing an obstacle that prevents a change of the group's voters.
pub fn advice_for_obstacle(group: &GroupView, obstacle: Obstacle) -> String {
    let name = &group.name;
    let with_problem = |problem| matching_voter_names(&group.voters, |voter| voter.problem == Some(problem));
    let (read_only, lost_state) =
        (with_problem(VoterProblem::CannotWrite), with_problem(VoterProblem::LostState));
    let unreachable = matching_voter_names(&group.voters, |voter| {
        voter.state == VoterState::Unreachable && voter.problem.is_none()
    });
    let steps = [
        (!read_only.is_empty())
            .then(|| format!("free up disk space on {} (`orbweave doctor` there)", format_names(&read_only))),
        (!unreachable.is_empty())
            .then(|| format!("start {} again (`orbweave up -d` there)", format_names(&unreachable))),
    ];
    let start = steps.into_iter().flatten().reduce(|first, second| format!("{first} and {second}"));
    let start_or = start.as_ref().map(|start| format!("{start}, or ")).unwrap_or_default();
    match obstacle {
        Obstacle::NoSpareNode => {
            let nodes = if group.voters.len() == 1 { "until there are three" } else { "to have a spare one" };
            let voters_zone = if group.kind == GroupKind::Exclusive { " to the voters' zone" } else { "" };
            let zone = group.home.describe_suitable_nodes() + voters_zone;
            format!(
                "{start_or}add nodes{zone} {nodes}: `orbweave ticket create` here, then `orbweave join TICKET -d` there"
            )
        }
        Obstacle::WaitingForVoter if !group.home.zones.is_empty() => format!(
            "{start_or}wait: if zone {} has a spare node, that takes over after the delay, or immediately with: \
             orbweave voters {name} --replace",
            group.home.zones.join(" or ")
        ),
        Obstacle::WaitingForVoter => {
            format!(
                "{start_or}wait: a spare node takes over after the delay, or immediately with: orbweave voters {name} --replace"
            )
        }
        Obstacle::Maintenance => {
            let drained = matching_voter_names(&group.voters, |voter| voter.drained);
            let node = drained.first().map_or("NODE", String::as_str);
            format!(
                "finish the maintenance and run `orbweave uncordon {node}`, or move the data: orbweave drain {node}"
            )
        }
        Obstacle::VotersTooOld => {
            format!(
                "{start_or}{}",
                upgrade_instructions(&matching_voter_names(&group.voters, |voter| voter.too_old))
            )
        }
        Obstacle::NoQuorum if !read_only.is_empty() => start.unwrap_or_default(),
        Obstacle::NoQuorum => {
            let lost = match (group.copies, lost_state.first()) {
                (0, Some(node)) => format!(
                    "accept the incomplete copy with `orbweave store recover {name} --from {node}`, and then import an export"
                ),
                (0, None) => format!(
                    "run `orbweave store restore {name}` if it has a mirror, or else delete the data (`orbweave delete {name} --data`), deploy again and import an export"
                ),
                _ => format!("rebuild from the surviving copy: orbweave store recover {name}"),
            };
            match start {
                Some(start) => format!("{start}, or repair the network; if that is impossible, {lost}"),
                None => lost,
            }
        }
        Obstacle::HistoryFull => format!("deploy {} again", group.users.first().unwrap_or(&group.workload)),
        Obstacle::SetAside => "export the data and discard it, as `orbweave doctor` describes".to_owned(),
        Obstacle::Unknown => "run this command with the node's own version of orbweave".to_owned(),
    }
}

/// Returns instructions for upgrading Orbweave on the named voters.
pub fn upgrade_instructions(nodes: &[String]) -> String {
    let nodes = if nodes.is_empty() { "the voters".to_owned() } else { format_names(nodes) };
    format!("install this version on {nodes}, then run `orbweave down` there and `orbweave up -d` there")
}

/// Returns the names of the voters that match the predicate.
pub fn matching_voter_names(voters: &[VoterView], predicate: impl Fn(&VoterView) -> bool) -> Vec<String> {
    voters.iter().filter(|voter| predicate(voter)).map(|voter| voter.name.clone()).collect()
}
