//! Changes a workload's voters: `voters --to`, `--replace`, `--home` and `--wait`.

use super::{VotersReport, fetch_initial_voters, is_eligible_voter, is_live, voter_ids};
use crate::args::VotersArgs;
use crate::client::interrupt::run_until_interrupted;
use crate::client::naming::workload_not_found_error;
use crate::client::nodes::find_node_in_any_zone;
use crate::client::workloads::{fetch_spec, fetch_workload_options, submit_workload_with_options};
use crate::output::progress::Progress;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::types::{NodeView, Service, Status};
use orbweave_api::voters::{GroupKind, VoterView};
use orbweave_core::durability::{TARGET_COPY_COUNT, VoterChangeRequest};
use orbweave_core::exclusive::VOTERS_MAX;
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hlc, NodeId, Selector, Wall, WorkloadName};
use orbweave_scheduler::rank;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const VOTER_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time that the command waits for a change of voters to start, when `--wait` is not given.
const CHANGE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Requests a change of voters, and returns the voters once the change has started or, with `--wait`,
/// completed.
pub(super) async fn run(
    client: &Client,
    dir: &StateDir,
    args: &VotersArgs,
    voters: VotersReport,
    nodes: &[NodeView],
) -> Result<VotersReport, Failure> {
    let (name, shown) = (&args.name, SharedStoreName::format_workload_or_store_name(&args.name));
    let is_requested = args.replace || args.home || !args.to.is_empty();
    if is_requested && !is_true_for_majority(&voters.current_voters, is_live) {
        return Err(Failure::new(format!(
            "a majority of the voters of {shown} is unreachable, and choosing new voters needs a majority"
        ))
        .fix(format!(
            "restart one of the unreachable voters; if they are permanently lost: orbweave store recover \
             {shown}"
        )));
    }
    let requires = fetch_spec(client, name).await?.map(|spec| spec.requires).unwrap_or_default();
    let target = match args.replace {
        true => choose_replacement_voters(client, (name, &requires), &voters, nodes).await?,
        false if args.home => voters_at_home(client, &voters).await?,
        false if is_requested => resolve_target_voters(client, &args.to, &requires, &voters).await?,
        false => voters.sets.voters.clone(),
    };
    let is_chosen = !args.to.is_empty() || (args.home && !is_same_set(&target, &voters.sets.voters));
    if is_chosen && target.len() < TARGET_COPY_COUNT {
        output::warn(&format!(
            "with fewer than {TARGET_COPY_COUNT} voters, the loss of one voter stops {shown}. The voter set stays this \
             small until you run `orbweave voters {shown} --replace`"
        ));
    }
    let operator = if !is_same_set(&target, &voters.sets.voters) {
        Some(signing::load_operator_key(dir, args.operator_key.as_deref())?)
    } else {
        if args.replace && voters.sets.before.is_empty() {
            if let Some(missing) = voters.current_voters.iter().find(|voter| !is_live(voter)) {
                let name = &missing.name;
                return Err(Failure::new(format!(
                    "node {name} is missing, and no spare node can take over its role for {shown}"
                ))
                .fix(
                    match voters.group.as_ref().map(|group| group.home.describe_suitable_nodes()) {
                        Some(suitable) if !suitable.is_empty() => {
                            format!("add a node{suitable}, or start {name} again")
                        }
                        _ => format!("add a node to the mesh, uncordon a node, or start {name} again"),
                    },
                ));
            }
            output::note(&format!(
                "the voters of {shown} are unchanged: either no voter needs replacing, or no spare node is \
                 available"
            ));
        } else if is_requested && voters.sets.before.is_empty() {
            output::note(&format!("{shown} has these voters already"));
        }
        None
    };
    let hint = || format!("the change continues: see `orbweave voters {shown}`");
    run_until_interrupted(
        request_voter_change_and_wait(client, name, (&target, operator.as_ref()), args, voters),
        hint,
    )
    .await
}

/// Requests `target` as the new voters if an operator key is given, and waits for the change. Repeats the
/// request whenever another change supersedes it.
async fn request_voter_change_and_wait(
    client: &Client,
    name: &WorkloadName,
    (target, operator): (&[NodeId], Option<&SecretKey>),
    args: &VotersArgs,
    mut voters: VotersReport,
) -> Result<VotersReport, Failure> {
    let (shown, timeout) = (
        SharedStoreName::format_workload_or_store_name(name),
        if args.wait { args.timeout.0 } else { CHANGE_START_TIMEOUT },
    );
    let (started, mut progress, mut requested_after) = (Instant::now(), Progress::new(), None);
    loop {
        let set = voters.group.as_ref().map(|group| group.set);
        let is_settled = voters.sets.before.is_empty();
        let is_started = operator.is_none() || is_same_set(target, &voters.sets.voters);
        // The mesh may already have started to grow a requested set of fewer than three voters.
        let is_superseded = requested_after.is_some() && is_same_set(target, &voters.sets.before);
        if is_superseded || (is_started && (is_settled || !args.wait)) {
            return Ok(voters);
        }
        if let Some(operator) = operator.filter(|_| !is_started && requested_after != Some(set)) {
            request_voter_change(client, operator, name, &voters, target).await?;
            requested_after = Some(set);
        }
        let state = match voters.group.as_ref().and_then(|group| group.change.as_ref()) {
            Some(change) => {
                format!("the new voters of {shown} have copied {} % of the data", change.progress_percent())
            }
            None if is_settled => format!("the voters of {shown} have not started the change"),
            None => format!("the new voters of {shown} are copying the data"),
        };
        progress.show(&state);
        if started.elapsed() >= timeout {
            return Err(Failure::new(format!("timed out after {}: {state}", Span(timeout))).fix(format!(
                "the request remains in effect: see `orbweave voters {shown}` and `orbweave doctor`"
            )));
        }
        tokio::time::sleep(VOTER_CHANGE_POLL_INTERVAL).await;
        voters = VotersReport::fetch(client, name).await?;
    }
}

/// Requests a change of voters by submitting a voter order record. Submits a new workload specification
/// instead if the node, or too many voters, run a version that does not support such records.
async fn request_voter_change(
    client: &Client,
    operator: &SecretKey,
    name: &WorkloadName,
    voters: &VotersReport,
    target: &[NodeId],
) -> Result<(), Failure> {
    let status: Status = client.get("/v1/status").await?;
    let supports_orders =
        is_true_for_majority(&voters.current_voters, |voter| is_live(voter) && !voter.too_old);
    if let Some(group) = voters.group.as_ref().filter(|_| supports_orders) {
        let order = VoterChangeRequest { replaced_voter_set: group.set.0, voters: target.to_vec() }.encode();
        let hlc = Hlc { wall: Wall(output::now_ms()), count: 0 };
        let record =
            Record::sign(operator, status.mesh, RecordKind::VOTER_CHANGE_REQUEST, name.as_str(), hlc, order);
        client.post_bytes("/v1/records", record.into()).await?;
        return Ok(());
    }
    let Some(known) = fetch_spec(client, name).await? else {
        return Err(workload_not_found_error(client, name).await);
    };
    let mut options = fetch_workload_options(client, name).await?;
    let exclusive = known.exclusive.as_ref().map(|exclusive| exclusive.followed_by(target.to_vec()));
    if let (None, Some(stores)) = (&exclusive, &mut options.stores) {
        output::warn(
            "these nodes run an older release: writes pause while keys are copied, and objects are copied afterwards. \
             Keep the previous voters running until every object can be read without them",
        );
        stores.voters = stores.voters.followed_by(target.to_vec());
    }
    let spec = WorkloadSpec { generation: known.generation + 1, exclusive, ..known };
    submit_workload_with_options(client, operator, status.mesh, name, (&spec, &options)).await.map(drop)
}

fn is_exclusive(voters: &VotersReport) -> bool {
    voters.group.as_ref().map_or(voters.sets.lease_ms != 0, |group| group.kind == GroupKind::Exclusive)
}

/// Returns the zone to which the voters of exclusive work are confined, or `None` for the voters of stores.
fn required_voter_zone(voters: &VotersReport) -> Option<&str> {
    voters.current_voters.iter().find_map(|voter| voter.zone.as_deref()).filter(|_| is_exclusive(voters))
}

/// Returns the zones from which a missing voter is replaced. Empty if any zone will do.
fn home_zones(voters: &VotersReport) -> &[String] {
    voters.group.as_ref().map_or(&[], |group| &group.home.zones)
}

/// Returns the target voter set for `--home`.
async fn voters_at_home(client: &Client, voters: &VotersReport) -> Result<Vec<NodeId>, Failure> {
    let too_old =
        || Failure::new("this node runs an earlier release, which lacks --home").fix("use an upgraded node");
    let group = voters.group.as_ref().ok_or_else(too_old)?;
    let fields: serde_json::Value = client.get(&format!("/v1/stores/{}", group.workload)).await?;
    fields.get("home").ok_or_else(too_old)?;
    match group.advice_for_small_home() {
        _ if group.home.stray_voters.is_empty() => Ok(voters.sets.voters.clone()),
        Some(fix) => Err(Failure::new(format!("{} would lose copies at its home", group.name)).fix(fix)),
        None => Ok(group.home.voters_at_home.clone()),
    }
}

/// Resolves and validates the nodes of `--to`.
async fn resolve_target_voters(
    client: &Client,
    names: &[String],
    requires: &Selector,
    voters: &VotersReport,
) -> Result<Vec<NodeId>, Failure> {
    let mut target = Vec::new();
    for name in names {
        let node = find_node_in_any_zone(client, name).await?;
        if !is_eligible_voter(&node) {
            let (why, fix) = match node.service {
                _ if node.scheduled => {
                    ("is on scheduled links", "choose nodes that are not on scheduled links".to_owned())
                }
                Service::Open => {
                    ("is not alive", "choose nodes that `orbweave nodes` shows as alive".to_owned())
                }
                _ => ("is out of service", format!("orbweave uncordon {}", node.name)),
            };
            return Err(Failure::new(format!("{} cannot vote: it {why}", node.name)).fix(fix));
        }
        if !requires.matches_trusted(&node.labels) {
            return Err(Failure::new(format!(
                "{} lacks a trusted label that the workload requires",
                node.name
            ))
            .fix(format!("choose nodes that match {requires}")));
        }
        if let Some(zone) = required_voter_zone(voters).filter(|zone| *zone != node.zone) {
            let why = format!(
                "{} is in zone {}, but the voters of exclusive work must stay in one zone",
                node.name, node.zone
            );
            return Err(Failure::new(why).fix(format!("choose nodes in zone {zone}")));
        }
        target.push(node.id);
    }
    if target.len() > VOTERS_MAX || target.iter().collect::<BTreeSet<_>>().len() < target.len() {
        return Err(Failure::new(format!("--to takes 1 to {VOTERS_MAX} different nodes")));
    }
    Ok(target)
}

/// Returns the target voter set for `--replace`.
async fn choose_replacement_voters(
    client: &Client,
    (name, requires): (&WorkloadName, &Selector),
    voters: &VotersReport,
    nodes: &[NodeView],
) -> Result<Vec<NodeId>, Failure> {
    if let Some(change) = voters.group.as_ref().and_then(|group| group.change.as_ref())
        && change.to.iter().all(|voter| is_live(voter) && !voter.drained)
    {
        return Ok(voter_ids(&change.to));
    }
    let mut preferred: Vec<NodeId> = Vec::new();
    if !is_exclusive(voters) {
        // The node's own choice spreads voters by labels, so that no site has a majority.
        preferred = fetch_initial_voters(client, name, false, requires).await?;
    }
    let fits = |node: &&NodeView| {
        is_eligible_voter(node)
            && required_voter_zone(voters).is_none_or(|zone| zone == node.zone)
            && (home_zones(voters).is_empty() || home_zones(voters).contains(&node.zone))
            && requires.matches_trusted(&node.labels)
    };
    let eligible: Vec<(NodeId, &str)> =
        nodes.iter().filter(fits).map(|node| (node.id, &*node.zone)).collect();
    let zones: BTreeSet<&str> =
        voters.current_voters.iter().filter_map(|voter| voter.zone.as_deref()).collect();
    Ok(next_voter_set(name, (&voter_ids(&voters.current_voters), zones.len() > 1), &eligible, &preferred))
}

/// Computes the next voter set. Keeps the `eligible` voters, and adds spare nodes until the set has its
/// current size, and at least three voters.
///
/// If `spans_zones` is set, nodes in zones without a voter are preferred. Otherwise nodes in the voters' zone
/// are preferred. Among equal candidates, the nodes in `preferred` come first.
fn next_voter_set(
    name: &WorkloadName,
    (voters, spans_zones): (&[NodeId], bool),
    eligible: &[(NodeId, &str)],
    preferred: &[NodeId],
) -> Vec<NodeId> {
    let zone_of = |node: &NodeId| eligible.iter().find(|(id, _)| id == node).map(|(_, zone)| *zone);
    let mut next: Vec<NodeId> = voters.iter().copied().filter(|voter| zone_of(voter).is_some()).collect();
    let spare = eligible.iter().map(|(id, _)| *id).filter(|node| !voters.contains(node));
    let mut spare = rank::placers(name.as_str(), 0, spare, eligible.len());
    spare.sort_by_key(|node| !preferred.contains(node));
    while next.len() < voters.len().max(TARGET_COPY_COUNT) && !spare.is_empty() {
        let fits = |node: &NodeId| next.iter().all(|kept| zone_of(kept) != zone_of(node)) == spans_zones;
        let best = spare.iter().position(fits).unwrap_or(0);
        next.push(spare.remove(best));
    }
    if next.len() < voters.len() {
        // Without a spare node the missing voter stays: it may come back.
        return voters.to_vec();
    }
    if next.len() == 2 {
        // A majority of two needs both, so a second voter only adds a point of failure.
        next.pop();
    }
    next
}

fn is_true_for_majority(voters: &[VoterView], counts: impl Fn(&VoterView) -> bool) -> bool {
    voters.iter().filter(|voter| counts(voter)).count() > voters.len() / 2
}

fn is_same_set(a: &[NodeId], b: &[NodeId]) -> bool {
    a.iter().collect::<BTreeSet<_>>() == b.iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_comes_from_the_zone_that_lost_its_voter() {
        let (name, node) = ("kv".parse().unwrap(), |n| NodeId([n; 32]));
        let voters = [node(1), node(2), node(3)];
        let mut eligible: Vec<_> = (4..20).map(|n| (node(n), "east")).collect();
        eligible.extend([(node(1), "east"), (node(2), "west"), (node(20), "north")]);
        assert_eq!(
            next_voter_set(&name, (&voters, true), &eligible, &[node(7)]),
            [node(1), node(2), node(20)]
        );
        assert_eq!(
            next_voter_set(&name, (&voters, false), &eligible, &[node(20), node(7)]),
            [node(1), node(2), node(7)]
        );
        let two = [(node(1), "east"), (node(2), "west")];
        assert_eq!(next_voter_set(&name, (&voters, true), &two, &[]), voters);
        assert_eq!(next_voter_set(&name, (&[node(1)], false), &two, &[]), [node(1)]);
    }
}
