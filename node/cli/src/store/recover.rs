//! The `store recover` command, which uses one surviving copy to rebuild a voter set that has lost its
//! quorum.

use super::data::database::fetch_lost_key;
use super::voters::voter_view_from_node_list;
use crate::args::store::RecoverArgs;
use crate::client::interrupt::run_until_interrupted;
use crate::client::naming::workload_not_found_error;
use crate::client::nodes::fetch_nodes_of_all_zones;
use crate::client::workloads::{fetch_spec, fetch_workload_options, submit_workload_with_options};
use crate::output::progress::Progress;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_api::voters::{GroupKind, GroupView, Health, VoterProblem, VoterState, VoterView};
use orbweave_core::exclusive::Change;
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{DatabaseKind, SharedStoreName, Uses};
use std::io::IsTerminal;
use std::time::Duration;
use tokio::time::Instant;

const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(client: &Client, dir: &StateDir, args: RecoverArgs) -> Result<(), Failure> {
    let name = &args.name;
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let group = fetch_group_without_quorum(client, name).await?;
    let previous = live_previous_voters(client, &group).await?;
    let survivor = select_recovery_source_voter(&group, &previous, args.from.as_deref())?;
    output::warn(&format_recovery_warning(&group, survivor));
    if !super::restore::fetch_mirrors(client, name).await?.is_empty() {
        output::warn(
            "its mirrors follow the recovered copy, and lose those writes too: export one first to keep them",
        );
    }
    if !args.yes {
        prompt_for_confirmation(&group.name)?;
        // The voters may have returned while the prompt was waiting for input.
        if fetch_group_without_quorum(client, name).await?.set != group.set {
            return Err(Failure::new(
                "nothing was recovered, because the voters changed while this command waited for your \
                 confirmation",
            )
            .fix("run the command again"));
        }
    }
    let Some(current) = fetch_spec(client, name).await? else {
        return Err(workload_not_found_error(client, name).await);
    };
    let mut options = fetch_workload_options(client, name).await?;
    let mut spec = WorkloadSpec { generation: current.generation + 1, ..current };
    let voters = spec.exclusive.as_mut().or(options.stores.as_mut().map(|stores| &mut stores.voters));
    let voters = voters.ok_or_else(|| no_voters_error(&group.name))?;
    *voters = voters.with_forced_voters(vec![survivor.id]);
    let restart = voters.change();
    let status: Status = client.get("/v1/status").await?;
    submit_workload_with_options(client, &operator, status.mesh, name, (&spec, &options)).await?;
    let hint = || format!("the recovery continues: see `orbweave voters {}`", group.name);
    run_until_interrupted(wait_until_group_available(client, &group, restart, args.timeout), hint).await?;
    let checks = check_databases(client, &group, options.uses.unwrap_or_default(), &survivor.name);
    let hint = || {
        format!("{} is recovered, but its databases are unchecked: run PRAGMA integrity_check", group.name)
    };
    run_until_interrupted(checks, hint).await?;
    output::print(&format!("Recovered {} from the copy on {}\n", group.name, survivor.name))?;
    output::note(
        "the mesh automatically makes three copies of the data again once three nodes are in service",
    );
    Ok(())
}

/// Fails if the copy lacks keys of a database, as that of a voter which missed writes can.
async fn check_databases(
    client: &Client,
    group: &GroupView,
    uses: Uses,
    survivor: &str,
) -> Result<(), Failure> {
    let (shown, mut damaged) = (&group.name, Vec::new());
    for (name, _) in uses.databases(DatabaseKind::Sqlite).filter(|(_, used)| used.is_of_mesh()) {
        let (store, mut progress) = (DatabaseKind::Sqlite.store_key(name), Progress::new());
        progress.show(&format!("checking the database {name}"));
        let lost_key = fetch_lost_key(client, &group.workload, &store).await.map_err(|error| {
            Failure::new(format!(
                "{shown} has a quorum again, but its database {name} cannot be checked: {error}"
            ))
            .fix(format!("run `orbweave sql {shown}/{name} 'PRAGMA integrity_check'`"))
        })?;
        damaged.extend(lost_key.map(|_| format!("{shown}/{store}")));
    }
    let Some(first) = damaged.first() else { return Ok(()) };
    Err(Failure::new(format!(
        "{shown} has a quorum again, but the copy on {survivor} lacks parts of {}, which cannot be used",
        damaged.join(" and ")
    ))
    .fix(format!(
        "run `orbweave store import {first} FILE --replace`, with an earlier export or that of a mirror: \
         `orbweave store export {} FILE`",
        first.replacen('/', "@mirror/", 1)
    )))
}

fn no_voters_error(name: &str) -> Failure {
    Failure::new(format!(
        "cannot recover {name}: it has no voters (nodes that hold its data or leases), or this node's \
         version of Orbweave is too old to recover stores"
    ))
    .fix("see `orbweave store ls`")
}

async fn fetch_group_without_quorum(client: &Client, name: &WorkloadName) -> Result<GroupView, Failure> {
    let group = GroupView::fetch(client, name)
        .await?
        .ok_or_else(|| no_voters_error(&SharedStoreName::format_workload_or_store_name(name)))?;
    if group.health != Health::Unavailable {
        let shown = &group.name;
        return Err(Failure::new(format!(
            "{shown} still has a quorum ({}), so it needs no recovery; a recovery could lose writes",
            group.format_summary()
        ))
        .fix(format!(
            "a lost voter is replaced automatically; to do it now: orbweave voters {shown} --replace"
        )));
    }
    Ok(group)
}

/// Returns the live nodes that an unfinished voter change is removing. They keep their copies until the change
/// completes.
async fn live_previous_voters(client: &Client, group: &GroupView) -> Result<Vec<VoterView>, Failure> {
    let exclusive = fetch_spec(client, &group.workload).await?.and_then(|spec| spec.exclusive);
    let stores = fetch_workload_options(client, &group.workload).await?.stores;
    let Some(voters) = exclusive.or(stores.map(|stores| stores.voters)) else { return Ok(Vec::new()) };
    let nodes = fetch_nodes_of_all_zones(client).await?;
    let mut previous = Vec::new();
    for node in voters.voters.iter().filter(|node| !voters.lenders().contains(node)) {
        let needed_by: Vec<WorkloadName> = client.get(&format!("/v1/nodes/{node}/needed-by")).await?;
        let voter = voter_view_from_node_list(*node, &nodes);
        if voter.state == VoterState::Ready && needed_by.contains(&group.workload) {
            previous.push(voter);
        }
    }
    Ok(previous)
}

/// Selects the voter to recover from: a ready voter or, if there is none, the previous or incomplete voter that
/// `from` names.
fn select_recovery_source_voter<'a>(
    group: &'a GroupView,
    previous: &'a [VoterView],
    from: Option<&str>,
) -> Result<&'a VoterView, Failure> {
    let mut ready: Vec<&VoterView> =
        group.voters.iter().filter(|voter| voter.state == VoterState::Ready).collect();
    let incomplete = group.voters.iter().filter(|voter| voter.problem == Some(VoterProblem::LostState));
    let fallbacks: Vec<&VoterView> = previous.iter().chain(incomplete).filter(|_| ready.is_empty()).collect();
    let needs_choice = !fallbacks.is_empty();
    ready.extend(fallbacks);
    let names = ready.iter().map(|voter| &*voter.name).collect::<Vec<_>>().join(", ");
    let is_named = |voter: &&VoterView| {
        from.is_none_or(|from| {
            voter.name == from || (from.len() >= 4 && voter.id.to_string().starts_with(from))
        })
    };
    let (shown, matching) = (&group.name, ready.iter().copied().filter(is_named).collect::<Vec<_>>());
    match (&matching[..], from) {
        (_, None) if needs_choice => Err(Failure::new(format!(
            "no current voter of {shown} with a complete copy is reachable; these previous voters, or voters that \
             lost data, are reachable: {names}"
        ))
        .fix(
            "start a current voter if you can. If those are lost, name one of these with --from, and accept the \
             loss of the writes that it lacks",
        )),
        ([survivor], _) => Ok(survivor),
        _ if ready.is_empty() => {
            Err(Failure::new(format!("no voter of {shown} with a complete copy is reachable")).fix(format!(
                "start a voter (see `orbweave voters {shown}`). If all are lost, `orbweave store restore {shown}` \
                 continues from a mirror. Without one: orbweave delete {shown} --data, deploy again, and restore a \
                 backup with `orbweave store import`"
            )))
        }
        ([], Some(from)) => {
            Err(Failure::new(format!("{from:?} is not a reachable voter of {shown} with a complete copy"))
                .fix(format!("use --from with one of: {names}")))
        }
        _ => Err(Failure::new(format!(
            "several voters of {shown} have a copy, and the recovery can use only one"
        ))
        .fix(format!("choose one of these voters with --from: {names}"))),
    }
}

fn format_recovery_warning(group: &GroupView, survivor: &VoterView) -> String {
    if group.voters.len() == 1 && survivor.problem.is_some() {
        return format!(
            "the copy of {} on {} may lack acknowledged writes.\n  Values may be missing or older, and a counter may \
             repeat numbers.",
            group.name, survivor.name
        );
    }
    let others = group.voters.iter().filter(|voter| voter.id != survivor.id);
    let others = others.map(|voter| &*voter.name).collect::<Vec<_>>().join(", ");
    let (shown, survivor) = (&group.name, &survivor.name);
    let split = match group.kind {
        GroupKind::Exclusive => "the work would run twice",
        GroupKind::Stores | GroupKind::Shared => "they would accept writes that are discarded later",
    };
    format!(
        "recovery makes the copy on {survivor} the only copy of {shown}.\n  Acknowledged writes that \
         {survivor} missed are lost, even if the other voters ({others}) return.\n  Continue only if those \
         voters are gone for good, and not merely cut off from this node.\n  Never start nodes from their \
         disks where they cannot reach this mesh: {split}."
    )
}

pub(super) fn prompt_for_confirmation(name: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new("recovery needs a confirmation").fix("run the command again with --yes"));
    }
    output::note(&format!("To continue, type {name} and press Enter:"));
    let mut typed = String::new();
    std::io::stdin()
        .read_line(&mut typed)
        .map_err(|e| Failure::new(format!("cannot read the confirmation: {e}")))?;
    if typed.trim() == name {
        Ok(())
    } else {
        Err(Failure::new("the recovery was not confirmed, so nothing was changed"))
    }
}

async fn wait_until_group_available(
    client: &Client,
    lost: &GroupView,
    restart: Change,
    timeout: Span,
) -> Result<(), Failure> {
    let (started, mut progress, shown) = (Instant::now(), Progress::new(), &lost.name);
    while started.elapsed() < timeout.0 {
        let group = GroupView::fetch(client, &lost.workload).await?;
        if group.is_some_and(|group| group.set.0 >= restart && group.health != Health::Unavailable) {
            return Ok(());
        }
        progress.show(&format!("waiting for {shown} to become available"));
        tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
    }
    Err(Failure::new(format!("timed out after {timeout} waiting for {shown} to become available"))
        .fix(format!("the recovery continues: see `orbweave voters {shown}`")))
}
