//! The `store restore` command, which replaces lost stores with new ones and fills those from a mirror.

use super::data::remote::StoreClient;
use super::data::{database, export, import};
use super::recover::prompt_for_confirmation;
use super::voters::fetch_initial_voters;
use crate::args::OutputArg;
use crate::args::store::{ExportArgs, ImportArgs, MigrationsAction, RestoreArgs, StoreName};
use crate::client::get_json_if_supported;
use crate::client::interrupt::run_until_interrupted;
use crate::client::nodes::fetch_nodes_of_all_zones;
use crate::client::workloads::{Change, fetch_spec, fetch_workload_options, submit_change};
use crate::output::{self, Format};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::sites::{MirrorView, SiteView};
use orbweave_api::store_data::StoreAccess;
use orbweave_api::types::{NodeState, Status};
use orbweave_api::voters::{GroupView, Health, VoterSet};
use orbweave_core::lineage::{ChangeIntent, Restore, new_data_id};
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_platform::{SignalKind, signal};
use orbweave_trust::SecretKey;
use std::collections::BTreeSet;
use std::time::Duration;

/// Exit code after SIGTERM, following the shell convention.
const EXIT_TERMINATED: u8 = 143;
/// Time by which the whole copy of a database normally trails its mirror, at most.
const COPY_LAG_MS_MAX: u64 = 5_000;

pub(crate) async fn run(client: &Client, dir: &StateDir, args: RestoreArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let (name, shown) = (&args.name, SharedStoreName::format_workload_or_store_name(&args.name));
    let store = |access| StoreName {
        owner_workload: name.clone(),
        set_aside_id: None,
        access: Some(access),
        store: None,
    };
    let mut stores = store(StoreAccess::Mirror).resolve(client).await?;
    let has_only_databases = stores.iter().all(StoreClient::is_database);
    let (mirror, mut unreached) = select_mirror(client, name, &shown, has_only_databases).await?;
    let before = fetch_loss(client, name).await?;
    let is_lost = before.is_lost;
    if !is_lost && !mirror.restoring {
        return Err(Failure::new(format!("{shown} still has a quorum, so a restore could only lose writes"))
            .fix(format!("see `orbweave voters {shown}`")));
    }
    let voters = if is_lost { Some(choose_voters(client, name, &shown).await?) } else { None };
    let mirror_ms = mirror.as_of_ms.unwrap_or_default();
    let copies = select_copies(&mut stores, &mut unreached).await?;
    for node in unreached {
        output::warn(&format!(
            "the mirror on {} is out of reach, and may have later writes: a restore replaces it when it returns",
            output::sanitise_for_terminal(&node)
        ));
    }
    if is_lost {
        let times = copies.iter().map(|copy| copy.as_of_ms).chain((!has_only_databases).then_some(mirror_ms));
        output::warn(&format!(
            "{shown} continues from its mirror on {}, which has the writes up to {} UTC.\n  Later writes are missing. \
             If the old nodes return, their data is set aside.\n  If one of their copies survives, `orbweave store \
             recover` may lose less.",
            mirror.node_name,
            output::moment(times.min().unwrap_or(mirror_ms))
        ));
    }
    copies.iter().for_each(|copy| output::warn(&copy.describe(mirror_ms)));
    if is_lost && !args.yes {
        prompt_for_confirmation(&shown)?;
    }
    // Nothing changes unless the whole mirror can be read.
    let spool = tempfile::tempdir().map_err(|error| {
        Failure::new(format!("cannot create a temporary directory: {error}"))
            .fix("set TMPDIR to one with room for the data")
    })?;
    let (file, output) = (spool.path().join("mirror"), || OutputArg { format: Format::Text });
    let reading = ExportArgs {
        name: store(StoreAccess::Mirror),
        file: file.clone(),
        skip_unreadable: false,
        output: output(),
    };
    // The export replaces the default handler of this signal.
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::new)?;
    export::export_stores(&stores, &reading).await.map_err(|failure| {
        match copies.iter().find_map(|copy| copy.holder.as_ref()) {
            Some(node) => failure.fix(format!(
                "run the command again; if the copy on {node} stays unreadable, stop that node to use an older one"
            )),
            None => failure,
        }
    })?;
    if tokio::time::timeout(Duration::from_millis(10), terminate.recv()).await.is_ok() {
        return Err(Failure::new("terminated: nothing was changed").code(EXIT_TERMINATED));
    }
    let restore = |is_complete| Restore { from: Wall(mirror.data_id), is_complete };
    if voters.is_some() {
        // The prompt and the export can take long enough for the site to return, or for another restore.
        if fetch_loss(client, name).await? != before {
            return Err(Failure::new(format!(
                "nothing was restored, because the voters of {shown} have returned or changed since this command \
                 started"
            ))
            .fix(format!("see `orbweave voters {shown}`, and run the command again if there is no quorum")));
        }
        submit(client, &operator, name, restore(false), voters).await?;
    }
    // Replicas that have kept running expect the schema of the lost database.
    let migrations = Some(MigrationsAction::Run);
    let writing =
        ImportArgs { name: store(StoreAccess::Restore), file, replace: true, migrations, output: output() };
    let again = || {
        format!(
            "run `orbweave store restore {shown}` again: until it has succeeded, {shown} serves no requests"
        )
    };
    let importing = async {
        import::run(client, writing).await.map_err(|failure| {
            let advice = failure.way_out().and_then(|fix| fix.split(import::RETRY_ADVICE).next());
            let first = advice.map(|fix| fix.trim_end_matches("; then ")).filter(|fix| !fix.is_empty());
            let first = first.map(|fix| format!("{fix}; then ")).unwrap_or_default();
            failure.fix(first + &again())
        })
    };
    tokio::select! {
        imported = run_until_interrupted(importing, again) => imported?,
        _ = terminate.recv() => return Err(Failure::new("terminated").fix(again()).code(EXIT_TERMINATED)),
    };
    submit(client, &operator, name, restore(true), None).await?;
    output::print(&format!("Restored {shown} from its mirror\n"))
}

/// Whether a workload's voters lack a quorum, and which set they are.
#[derive(PartialEq, Eq)]
struct Loss {
    is_lost: bool,
    voter_set: Option<VoterSet>,
}

async fn fetch_loss(client: &Client, name: &WorkloadName) -> Result<Loss, Failure> {
    let group = GroupView::fetch(client, name).await?;
    let is_lost = group.as_ref().is_none_or(|group| group.health == Health::Unavailable);
    Ok(Loss { is_lost, voter_set: group.map(|group| group.set) })
}

/// The whole copy from which a database is restored.
struct DatabaseCopy {
    database: String,
    /// The name of its node, unless that is this one.
    holder: Option<String>,
    as_of_ms: u64,
}

/// Makes each database read its newest whole copy, and adds the nodes that did not respond to `unreached`.
async fn select_copies(
    stores: &mut [StoreClient<'_>],
    unreached: &mut BTreeSet<String>,
) -> Result<Vec<DatabaseCopy>, Failure> {
    let mut copies = Vec::new();
    for store in stores.iter_mut().filter(|store| store.is_database()) {
        let info = database::fetch_newest_copy(store).await?;
        store.copy_of = info.copy_of.as_ref().map(|node| node.id);
        unreached.extend(info.unreached_nodes);
        copies.push(DatabaseCopy {
            database: store.to_string(),
            holder: info.copy_of.map(|node| output::sanitise_for_terminal(&node.name)),
            as_of_ms: output::now_ms().saturating_sub(info.mirror_age_ms.unwrap_or_default()),
        });
    }
    Ok(copies)
}

impl DatabaseCopy {
    fn describe(&self, mirror_ms: u64) -> String {
        let text = format!(
            "{} has its last whole version on {}, with the transactions up to {} UTC",
            self.database,
            self.holder.as_deref().unwrap_or("this node"),
            output::moment(self.as_of_ms)
        );
        match mirror_ms.saturating_sub(self.as_of_ms) {
            ..=COPY_LAG_MS_MAX => text,
            lag_ms => format!(
                "{text}.\n  That is {} older than the mirror, but no node in reach has a later one.",
                output::age(lag_ms)
            ),
        }
    }
}

/// Fetches the complete mirrors of a workload's data, or of the data that an unfinished restore replaces.
pub(crate) async fn fetch_mirrors(client: &Client, name: &WorkloadName) -> Result<Vec<MirrorView>, Failure> {
    let mut all: Vec<MirrorView> = get_json_if_supported(client, "/v1/mirrors").await?.unwrap_or_default();
    all.retain(|mirror| mirror.workload == *name && mirror.as_of_ms.is_some());
    Ok(all)
}

/// Returns this node's mirror, and the nodes whose mirrors are out of reach. Fails if another mirror has newer data,
/// except for databases, which are read from any node.
async fn select_mirror(
    client: &Client,
    name: &WorkloadName,
    shown: &str,
    has_only_databases: bool,
) -> Result<(MirrorView, BTreeSet<String>), Failure> {
    let (all, status) = (fetch_mirrors(client, name).await?, client.get::<Status>("/v1/status").await?);
    let sites: Vec<SiteView> = client.get("/v1/sites").await?;
    let site = |mirror: &MirrorView| sites.iter().find(|site| site.name == mirror.site);
    let rank = |mirror: &MirrorView| (mirror.current, mirror.data_id, mirror.as_of_ms);
    let nodes = fetch_nodes_of_all_zones(client).await?;
    let is_in_reach = |mirror: &&MirrorView| {
        site(mirror).is_some_and(|site| site.in_reach)
            && nodes.iter().all(|node| node.id != mirror.node || node.state == NodeState::Alive)
    };
    let Some(newest) = all.iter().filter(is_in_reach).max_by_key(|mirror| rank(mirror)) else {
        return Err(Failure::new(format!("no node in reach has a complete mirror of {shown}")).fix(format!(
            "see `orbweave sites`; if a voter survives, use `orbweave store recover {shown}`"
        )));
    };
    let absent = all.iter().filter(|mirror| mirror.current && !is_in_reach(mirror));
    let absent = absent.map(|mirror| mirror.node_name.clone()).collect();
    let own = all.iter().filter(|mirror| mirror.node == status.node).max_by_key(|mirror| rank(mirror));
    let is_usable = |own: &&MirrorView| {
        rank(own) >= rank(newest) || (has_only_databases && own.data_id == newest.data_id)
    };
    own.filter(is_usable).map(|own| (own.clone(), absent)).ok_or_else(|| {
        Failure::new(format!("the newest mirror of {shown} is on another node, in the zone {}", newest.site))
            .fix(format!("run this command on {}", newest.node_name))
    })
}

/// Chooses the new voters. A site's data gets none outside the site.
async fn choose_voters(client: &Client, name: &WorkloadName, shown: &str) -> Result<Vec<NodeId>, Failure> {
    let (spec, options) = fetch_version(client, name).await?;
    let across_zones = options.spread_voters_across_zones == Some(true);
    let mut voters = fetch_initial_voters(client, name, across_zones, &spec.requires).await?;
    let (nodes, site) = (fetch_nodes_of_all_zones(client).await?, options.uses.and_then(|uses| uses.site));
    let previous = options.stores.iter().flat_map(|stores| stores.voters.lenders()).collect::<Vec<_>>();
    voters.retain(|voter| {
        let node = nodes.iter().find(|node| node.id == *voter && node.state == NodeState::Alive);
        node.is_some_and(|node| site.as_ref().is_none_or(|site| site.zone == node.zone))
            && (!previous.contains(&voter) || previous.len() > 1)
    });
    match (voters.is_empty(), site) {
        (false, _) => Ok(voters),
        (true, Some(site)) => Err(Failure::new(format!(
            "no node of the zone {} is in reach to hold {shown}",
            site.zone
        ))
        .fix(format!("join a new machine with `--zone {}` and the site's labels, and try again", site.zone))),
        (true, None) => {
            Err(Failure::new(format!("no node in service can hold {shown}")).fix("join a new node"))
        }
    }
}

async fn fetch_version(
    client: &Client,
    name: &WorkloadName,
) -> Result<(WorkloadSpec, WorkloadOptions), Failure> {
    let spec =
        fetch_spec(client, name).await?.ok_or_else(|| Failure::new(format!("{name} is not deployed")))?;
    Ok((spec, fetch_workload_options(client, name).await?))
}

/// Submits a step of the restore. With `voters`, the workload gets new, empty stores on those.
async fn submit(
    client: &Client,
    operator: &SecretKey,
    name: &WorkloadName,
    restore: Restore,
    voters: Option<Vec<NodeId>>,
) -> Result<(), Failure> {
    let (current, mut options) = fetch_version(client, name).await?;
    if let Some((stores, voters)) = options.stores.as_mut().zip(voters) {
        let voters = stores.voters.with_forced_voters(voters);
        *stores =
            StoreVoters { since: new_data_id(Wall(output::now_ms()), Some(stores.since), &voters), voters };
    }
    let spec = WorkloadSpec { generation: current.generation + 1, ..current };
    let change = Change {
        intent: ChangeIntent { restore: Some(restore), ..ChangeIntent::default() },
        ..Change::default()
    };
    let status: Status = client.get("/v1/status").await?;
    submit_change(client, operator, status.mesh, name, (&spec, &options), change).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_that_trails_its_mirror_is_shown_with_its_own_time() {
        let copy = DatabaseCopy { database: "till@mirror".to_owned(), holder: None, as_of_ms: 1_000_000 };
        let text = copy.describe(4_600_000);
        assert!(
            text.contains(&output::moment(1_000_000)) && text.contains("older than the mirror"),
            "{text}"
        );
        assert!(!copy.describe(1_001_000).contains("older"));
    }
}
