//! Findings about replicated data: missing copies, lost quorums, lost objects and full stores.

use super::format_names;
use orbweave_api::finding::{Finding, Level};
use orbweave_api::voters::advice::{advice_for_obstacle, matching_voter_names, upgrade_instructions};
use orbweave_api::voters::{GroupKind, GroupView, Health, Obstacle, UsageView, VoterState, VoterView};
use orbweave_input::words::bytes;
use orbweave_model::uses::DatabaseKind;
use std::collections::{BTreeMap, BTreeSet};

/// The finding code for data that has too few copies because the mesh has too few nodes. A finding with this
/// code does not make `doctor` fail.
pub const SINGLE_COPY_FINDING_CODE: &str = "store-single-copy";
/// Prefix of all finding codes in this module.
pub const STORE_FINDING_CODE_PREFIX: &str = "store-";

/// Maximum number of findings with the same code that are listed individually. The rest are summarized,
/// because one dead node can affect every store.
const FINDINGS_PER_CODE_MAX: usize = 5;

/// Returns the findings about all voter groups. Findings with the same code are summarized if there are many.
pub fn findings(groups: &[GroupView]) -> Vec<Finding> {
    let mut by_code = BTreeMap::<String, Vec<Finding>>::new();
    for finding in groups
        .iter()
        .flat_map(|group| voter_group_findings(group).into_iter().chain(voter_change_finding(group)))
    {
        by_code.entry(finding.code.clone()).or_default().push(finding);
    }
    let mut found = Vec::new();
    for mut same_code in by_code.into_values() {
        let rest = same_code.split_off(same_code.len().min(FINDINGS_PER_CODE_MAX));
        found.extend(same_code);
        found.extend(rest.first().map(|first| Finding {
            what: format!("the same applies to the data of {} more workloads ({})", rest.len(), first.code),
            fix: first.is_wrong().then(|| "see `orbweave store ls`".to_owned()),
            ..first.clone()
        }));
    }
    found.extend(outdated_voters_finding(groups));
    if !groups.is_empty() && found.iter().all(|finding| finding.level == Level::Ok) {
        found.push(Finding::ok("store-copies", "all stored data has all its copies"));
    }
    found
}

/// Returns the problems of one voter group, the most severe first.
pub fn voter_group_findings(group: &GroupView) -> Vec<Finding> {
    let full = group.stores.iter().filter(|store| store.is_nearly_full() && !group.deleted);
    let full = full.map(|store| nearly_full_finding(group, store));
    let mut found: Vec<Finding> = check_copies(group)
        .into_iter()
        .chain(lost_objects_finding(group))
        .chain(stray_finding(group))
        .chain(full)
        .collect();
    found.sort_by_key(|finding| std::cmp::Reverse(finding.level));
    found
}

/// Returns a phrase that names a voter group's data, such as "the data of NAME", for use as the subject of a
/// sentence.
pub fn describe_group_data(group: &GroupView) -> String {
    match group.kind {
        _ if group.deleted => format!("the kept data of {}", group.name),
        GroupKind::Stores => format!("the data of {}", group.name),
        GroupKind::Shared => format!("the store {}", group.name),
        GroupKind::Exclusive => format!("the exclusive work {}", group.name),
    }
}

/// Reports a missing copy, a lost quorum, or a copy that remains on a drained node.
pub(crate) fn check_copies(group: &GroupView) -> Option<Finding> {
    let (subject, copies, wanted) = (describe_group_data(group), group.copies, group.wanted);
    let missing = group.voters.iter().filter(|voter| voter.state != VoterState::Ready);
    let missing: Vec<String> =
        missing.map(|voter| format!("{} is {}", voter.name, voter.format_state())).collect();
    let missing = missing.join("; ");
    let (why, fix) = match (&group.change, group.obstacle) {
        (_, Some(obstacle)) => (format!(", and {obstacle}"), advice_for_obstacle(group, obstacle)),
        (Some(change), None) => (
            format!(", and a change of voters is at {} %", change.progress_percent()),
            advice_to_wait_for_copying(group),
        ),
        // Otherwise the set would be growing, or have an obstacle.
        (None, None) if group.health == Health::Unreplicated => (
            ", as chosen with `voters --to`".to_owned(),
            match &group.home.zones[..] {
                [] => format!("for three copies: orbweave voters {} --replace", group.name),
                zones => format!(
                    "for three copies, once zone {} has three nodes: orbweave voters {} --replace",
                    zones.join(" or "),
                    group.name
                ),
            },
        ),
        (None, None) => (String::new(), advice_to_wait_for_copying(group)),
    };
    match group.health {
        Health::Unavailable => {
            let what = format!(
                "{subject} has no quorum, so its operations fail: {copies} of {} voters ready ({missing})",
                group.voters.len()
            );
            // A voter that lost its state needs a quorum of the others.
            let is_joining =
                |voter: &&VoterView| voter.state == VoterState::Copying && voter.problem.is_none();
            let is_temporary =
                copies + group.voters.iter().filter(is_joining).count() > group.voters.len() / 2;
            let fix = if is_temporary {
                advice_to_wait_for_copying(group)
            } else {
                advice_for_obstacle(group, Obstacle::NoQuorum)
            };
            Some(Finding::error("store-quorum", what, fix))
        }
        Health::Degraded => {
            let what = format!("{subject} has {copies} of {wanted} copies ({missing}){why}");
            Some(Finding::warning("store-degraded", what, fix))
        }
        Health::Unreplicated => {
            let on = format_names(&matching_voter_names(&group.voters, |_| true));
            let count = if copies == 1 { "a single copy".to_owned() } else { format!("{copies} copies") };
            let is_expected = group.obstacle == Some(Obstacle::NoSpareNode) || copies >= wanted;
            let code = if is_expected { SINGLE_COPY_FINDING_CODE } else { "store-unreplicated" };
            Some(Finding::warning(code, format!("{subject} has only {count}, on {on}{why}"), fix))
        }
        Health::Healthy => {
            let drained = matching_voter_names(&group.voters, |voter| voter.drained);
            match group.obstacle? {
                Obstacle::Maintenance => None,
                // `outdated_voters_finding` reports this once for all groups.
                Obstacle::VotersTooOld if drained.is_empty() => None,
                Obstacle::HistoryFull if drained.is_empty() => Some(Finding::warning(
                    "store-history",
                    format!("{subject} cannot change its voters{why}"),
                    fix,
                )),
                _ if drained.is_empty() => None,
                _ => {
                    let what =
                        format!("{subject} still has a copy on the drained {}{why}", format_names(&drained));
                    Some(Finding::warning("store-drained", what, fix))
                }
            }
        }
    }
}

/// Reports voters that are away from the data's home, unless the voters are changing.
fn stray_finding(group: &GroupView) -> Option<Finding> {
    let strays = matching_voter_names(&group.voters, |voter| group.home.stray_voters.contains(&voter.id));
    if strays.is_empty() || group.change.is_some() {
        return None;
    }
    let what = format!(
        "{} has copies on {}, away from its zone or without a trusted label that it requires",
        describe_group_data(group),
        format_names(&strays)
    );
    let fix = group.advice_for_small_home();
    let fix = fix.unwrap_or_else(|| format!("move them: orbweave voters {} --home", group.name));
    Some(Finding::warning("store-stray", what, fix))
}

fn advice_to_wait_for_copying(group: &GroupView) -> String {
    format!("wait for the mesh to finish copying: `orbweave voters {}` shows the progress", group.name)
}

/// Reports the progress of a change of voters in a healthy voter group.
fn voter_change_finding(group: &GroupView) -> Option<Finding> {
    let change = group.change.as_ref().filter(|_| group.health == Health::Healthy)?;
    let to = format_names(&matching_voter_names(&change.to, |_| true));
    Some(Finding::ok(
        "store-change",
        format!("{} is moving to {to}: {} % copied", describe_group_data(group), change.progress_percent()),
    ))
}

pub(crate) fn lost_objects_finding(group: &GroupView) -> Option<Finding> {
    let what = format!(
        "{} lists {} object(s) whose bytes no voter has",
        describe_group_data(group),
        group.lost_objects
    );
    let fix = "write the objects again or delete them, or restore them from an export with `orbweave store \
         import`";
    (group.lost_objects > 0).then(|| Finding::error("store-lost-objects", what, fix))
}

pub(crate) fn nearly_full_finding(group: &GroupView, store: &UsageView) -> Finding {
    let (kind, items) = if store.container { ("container", "objects") } else { ("store", "keys") };
    let subject = match group.kind {
        GroupKind::Stores => format!("the {kind} {:?} of {}", store.name, group.name),
        GroupKind::Shared => format!("the {kind} {}", group.name),
        GroupKind::Exclusive => format!("the store of {}", group.name),
    };
    let (fill, limit) = (store.fill_percent().unwrap_or(0), bytes(store.bytes_max.unwrap_or(0)));
    let what =
        format!("{subject} is {fill} % full ({} of {limit}); writes fail at the limit", bytes(store.bytes));
    let fix = match group.kind {
        GroupKind::Exclusive => format!("delete {items}"),
        // Deleting rows does not shrink a database's file.
        _ if !store.container && DatabaseKind::of_store_key(&store.name).is_some() => {
            "raise the size in `uses.sqlite` (`mesh: SIZE`) and deploy again".to_owned()
        }
        _ => {
            format!("delete {items}, or raise the size limit in the manifest (`mesh: SIZE`) and deploy again")
        }
    };
    Finding::warning("store-full", what, fix)
}

/// Reports voters that run a release of Orbweave that is too old to take part in automatic voter replacement.
pub fn outdated_voters_finding(groups: &[GroupView]) -> Option<Finding> {
    let nodes: BTreeSet<String> =
        groups.iter().flat_map(|group| matching_voter_names(&group.voters, |v| v.too_old)).collect();
    let nodes: Vec<String> = nodes.into_iter().collect();
    let affected = groups.iter().filter(|group| group.voters.iter().any(|voter| voter.too_old));
    let affected: Vec<String> = affected.map(|group| group.name.clone()).collect();
    let what = format!(
        "the release on {} is too old for the automatic replacement of the voters of {}",
        format_names(&nodes),
        format_names(&affected)
    );
    (!nodes.is_empty()).then(|| Finding::warning("store-old-voter", what, upgrade_instructions(&nodes)))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use orbweave_api::voters::{ChangeView, VoterSet};
    use orbweave_model::{Namespace, NodeId};

    /// Creates a voter for each letter. An upper-case letter makes the voter unreachable.
    pub fn voters(letters: &str) -> Vec<VoterView> {
        let voter = |letter: u8| VoterView {
            id: NodeId([letter.to_ascii_lowercase(); 32]),
            name: char::from(letter.to_ascii_lowercase()).to_string(),
            zone: None,
            state: if letter.is_ascii_uppercase() { VoterState::Unreachable } else { VoterState::Ready },
            percent: None,
            problem: None,
            drained: false,
            too_old: false,
        };
        letters.bytes().map(voter).collect()
    }

    pub fn group(letters: &str, health: Health, obstacle: Option<Obstacle>) -> GroupView {
        GroupView {
            workload: "ledger".parse().unwrap(),
            name: "ledger".to_owned(),
            namespace: Namespace::default(),
            kind: GroupKind::Stores,
            deleted: false,
            users: Vec::new(),
            set: VoterSet::default(),
            voters: voters(letters),
            copies: letters.bytes().filter(u8::is_ascii_lowercase).count(),
            wanted: 3,
            health,
            change: None,
            obstacle,
            stores: Vec::new(),
            lost_objects: 0,
            can_delete_data: true,
            set_aside: Vec::new(),
            home: Default::default(),
        }
    }

    pub fn copying(from: &GroupView, letters: &str, percent: u8) -> ChangeView {
        let mut to = voters(letters);
        let last = to.last_mut().unwrap();
        (last.state, last.percent) = (VoterState::Copying, Some(percent));
        ChangeView { from: from.voters.iter().map(|voter| voter.id).collect(), to, decided: false }
    }

    pub fn filled(bytes: u64) -> Vec<UsageView> {
        vec![UsageView {
            name: "default".to_owned(),
            container: false,
            keys: 1,
            bytes,
            bytes_max: Some(1_000),
            database: None,
        }]
    }

    fn single_finding(group: GroupView) -> Finding {
        let mut found = findings(&[group]);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn recovery_is_advised_only_with_a_surviving_copy_and_no_quorum_in_sight() {
        let lost = single_finding(group("ABc", Health::Unavailable, Some(Obstacle::NoQuorum)));
        assert_eq!((lost.code.as_str(), lost.level), ("store-quorum", Level::Error));
        let fix = lost.fix.unwrap();
        assert!(
            fix.starts_with("start a and b again") && fix.ends_with("orbweave store recover ledger"),
            "{fix}"
        );
        assert!(!single_finding(group("ABC", Health::Unavailable, None)).fix.unwrap().contains("recover"));
        let mut catching_up = group("ABc", Health::Unavailable, None);
        catching_up.voters[0].state = VoterState::Copying;
        assert!(single_finding(catching_up).fix.unwrap().starts_with("wait"));
    }

    #[test]
    fn a_single_copy_is_expected_only_without_spare_nodes() {
        let chosen = single_finding(group("a", Health::Unreplicated, None));
        assert!(chosen.fix.unwrap().ends_with("orbweave voters ledger --replace"));
        assert_eq!(
            single_finding(group("a", Health::Unreplicated, Some(Obstacle::NoSpareNode))).code,
            SINGLE_COPY_FINDING_CODE
        );
        assert_eq!(
            single_finding(group("a", Health::Unreplicated, Some(Obstacle::HistoryFull))).code,
            "store-unreplicated"
        );
    }

    #[test]
    fn a_healthy_group_reports_progress_fill_lost_objects_and_stuck_copies() {
        let healthy = group("abc", Health::Healthy, None);
        assert!(!single_finding(GroupView { stores: filled(899), ..healthy.clone() }).is_wrong());
        assert!(
            single_finding(GroupView { stores: filled(900), ..healthy.clone() }).what.contains("90 % full")
        );
        assert!(
            !single_finding(GroupView { stores: filled(900), deleted: true, ..healthy.clone() }).is_wrong()
        );
        assert_eq!(single_finding(GroupView { lost_objects: 2, ..healthy.clone() }).level, Level::Error);
        let moving = findings(&[GroupView { change: Some(copying(&healthy, "abd", 40)), ..healthy.clone() }]);
        assert_eq!(
            moving[0],
            Finding::ok("store-change", "the data of ledger is moving to a, b and d: 40 % copied")
        );
        let mut drained = GroupView { obstacle: Some(Obstacle::Maintenance), ..healthy };
        drained.voters[1].drained = true;
        assert!(!single_finding(drained.clone()).is_wrong());
        assert_eq!(
            single_finding(GroupView { obstacle: Some(Obstacle::NoSpareNode), ..drained }).code,
            "store-drained"
        );
    }

    #[test]
    fn the_full_store_of_a_database_needs_a_larger_size() {
        let mut full = GroupView { stores: filled(1_500), ..group("abc", Health::Healthy, None) };
        full.stores[0].name = "sqlite:default".to_owned();
        assert!(single_finding(full).fix.unwrap().starts_with("raise the size"));
    }

    #[test]
    fn many_affected_groups_yield_few_findings() {
        let mut degraded = group("abC", Health::Degraded, Some(Obstacle::WaitingForVoter));
        degraded.voters[0].too_old = true;
        let groups: Vec<_> =
            (0..100).map(|n| GroupView { name: format!("w{n}"), ..degraded.clone() }).collect();
        let found = findings(&groups);
        assert_eq!(found.len(), FINDINGS_PER_CODE_MAX + 2);
        assert!(
            found[FINDINGS_PER_CODE_MAX].what.contains("95 more") && found[FINDINGS_PER_CODE_MAX].is_wrong()
        );
        assert!(found[FINDINGS_PER_CODE_MAX + 1].what.starts_with("the release on a is too old"));
    }
}
