//! The `store ls` command, and the formatting of stored data's state for the `status`, `get` and `describe`
//! commands.

use super::data::database::is_database;
use crate::args::store::ListArgs;
use crate::client::percent_encode;
use crate::output::{self, Format, TextColour, cell, format_table, hints, sanitise_for_terminal};
use comfy_table::Cell;
use futures::{StreamExt, stream};
use orbweave_api::finding::Finding;
use orbweave_api::voters::{GroupKind, GroupView, Health, UsageView, VoterState, VoterView};
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;
use orbweave_host::doctor::stores;
use orbweave_model::WorkloadName;
use std::time::Duration;

/// Time after which a listing shows the stored size of its remaining databases instead of that of their files.
const DATABASE_SIZES_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_SIZE_REQUESTS_MAX: usize = 16;

/// Lists all stores and containers, data retained from deleted workloads, and exclusive workloads.
pub async fn run(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let mut groups: Vec<GroupView> = match client.get("/v1/stores").await {
        Err(ClientError::Refused(error)) if error.status == http::StatusCode::NOT_FOUND => {
            return Err(Failure::new("the node runs an earlier version, which cannot list its stores")
                .fix("restart the node with this version: orbweave down && orbweave up -d"));
        }
        groups => groups?,
    };
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    add_database_sizes(client, &mut groups).await;
    if args.output.format == Format::Json {
        return output::print_json(&groups);
    }
    if groups.is_empty() {
        output::note(
            "No data is stored in this mesh; see `uses.keyvalue`, `uses.blobstore` and `uses.sqlite` in a manifest",
        );
        return Ok(());
    }
    let header = ["OWNER", "STORE", "KIND", "KEYS", "SIZE", "FILL", "COPIES", "HEALTH", "VOTERS", "NOTE"];
    output::print(&format_table(&header, groups.iter().flat_map(format_group_rows).collect()))?;
    print_group_warnings(&groups);
    Ok(())
}

/// Adds the sizes of the databases' files, which only a quorum can provide. Their stores hold them compressed.
pub async fn add_database_sizes(client: &Client, groups: &mut [GroupView]) {
    let available = groups.iter_mut().filter(|group| group.health != Health::Unavailable);
    let stores = available.flat_map(|GroupView { workload, stores, .. }| {
        let workload = &*workload;
        stores.iter_mut().map(move |store| (workload, store))
    });
    let databases = stores.filter(|(_, store)| is_database(&store.name) && store.bytes_max.is_some());
    let requests =
        stream::iter(databases).for_each_concurrent(CONCURRENT_SIZE_REQUESTS_MAX, async |(owner, store)| {
            let path = format!("/v1/store-data/{owner}/database?store={}", percent_encode(&store.name));
            store.database = client.get(&path).await.ok();
        });
    let _ = tokio::time::timeout(DATABASE_SIZES_TIMEOUT, requests).await;
}

/// Returns the table rows for a voter group, one per store. A group without stores still gets one row, which
/// shows its voters.
fn format_group_rows(group: &GroupView) -> Vec<Vec<Cell>> {
    let voter = |voter: &VoterView| match voter.state {
        VoterState::Ready if !voter.drained => voter.name.clone(),
        _ => format!("{} ({})", voter.name, voter.format_state()),
    };
    let voters = |voters: &[VoterView]| voters.iter().map(voter).collect::<Vec<_>>().join(", ");
    let users: Vec<&str> = group.users.iter().map(WorkloadName::as_str).collect();
    let notes = [
        group.deleted.then(|| "deleted, data kept".to_owned()),
        (group.kind == GroupKind::Shared).then(|| match users.is_empty() {
            true => "unused".to_owned(),
            false => format!("used by {}", users.join(", ")),
        }),
        group.change.as_ref().map(|change| format!("moving to {}", voters(&change.to))),
    ];
    let note = notes.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let row = |store: Option<&UsageView>| {
        let mut row = vec![cell(&*group.name, None)];
        row.extend(usage_cells(group, store));
        row.extend([
            cell(format!("{}/{}", group.copies, group.wanted), None),
            cell(group.health.to_string(), Some(health_colour(group.health))),
            cell(sanitise_for_terminal(&voters(&group.voters)), None),
            cell(sanitise_for_terminal(&note), Some(TextColour::Dim)),
        ]);
        row
    };
    let mut rows: Vec<_> = group.stores.iter().map(Some).map(row).collect();
    rows.extend(rows.is_empty().then(|| row(None)));
    for (data, store) in
        group.set_aside.iter().flat_map(|data| data.stores.iter().map(move |store| (data, store)))
    {
        let state = [
            cell(data.holders.len().to_string(), None),
            cell("set aside", Some(TextColour::Yellow)),
            cell(sanitise_for_terminal(&data.holders.join(", ")), None),
            cell("read-only: export or discard it", Some(TextColour::Dim)),
        ];
        let owner = cell(format!("{}@{}", group.name, data.id), None);
        rows.push([owner].into_iter().chain(usage_cells(group, Some(store))).chain(state).collect());
    }
    rows
}

/// Returns the STORE, KIND, KEYS, SIZE and FILL cells of a row.
fn usage_cells(group: &GroupView, store: Option<&UsageView>) -> [Cell; 5] {
    let kind = match store {
        _ if group.kind == GroupKind::Exclusive => "exclusive",
        Some(store) if store.container => "blobstore",
        Some(store) if is_database(&store.name) => "sqlite",
        Some(_) => "keyvalue",
        None => "-",
    };
    let of_file = store.and_then(|store| {
        let file = store.database.as_ref()?;
        Some(UsageView { bytes: file.file_bytes, bytes_max: Some(file.file_bytes_max), ..store.clone() })
    });
    // Without the file's size, only that of its store is known, which is compressed and has another limit.
    let is_stored_size = kind == "sqlite" && of_file.is_none();
    let size = |store: &UsageView| output::bytes(store.bytes) + if is_stored_size { " stored" } else { "" };
    let store = of_file.as_ref().or(store);
    let limited = store.filter(|_| !is_stored_size);
    let or_dash =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned());
    let fill = |store: &UsageView| {
        Some(format!("{} % of {}", store.fill_percent()?, output::bytes(store.bytes_max?)))
    };
    [
        cell(or_dash(store.map(|store| sanitise_for_terminal(&store.name))), None),
        cell(kind, None),
        cell(or_dash(store.filter(|_| kind != "sqlite").map(|store| store.keys.to_string())), None),
        cell(or_dash(store.map(size)), None),
        cell(
            or_dash(limited.and_then(fill)),
            limited.filter(|store| store.is_nearly_full()).map(|_| TextColour::Yellow),
        ),
    ]
}

/// Returns the colour of a health status.
pub fn health_colour(health: Health) -> TextColour {
    match health {
        Health::Healthy => TextColour::Green,
        Health::Unreplicated | Health::Degraded => TextColour::Yellow,
        Health::Unavailable => TextColour::Red,
    }
}

fn format_problem(finding: &Finding) -> String {
    let fix = finding
        .fix
        .as_deref()
        .map(|fix| format!("\n  fix: {}", sanitise_for_terminal(&hints::with_dir_flag(fix))));
    format!("{}{}", sanitise_for_terminal(&finding.what), fix.unwrap_or_default())
}

/// Prints the problems of the given voter groups to standard error. Having only a single copy in a small mesh
/// causes no warning, and is shown only in tables.
pub fn print_group_warnings(groups: &[GroupView]) {
    let found = orbweave_host::doctor::sorted(stores::findings(groups));
    for finding in found.iter().filter(|finding| crate::output::is_failing_finding(finding)) {
        output::warn(&format_problem(finding));
    }
}

/// Returns whether a workload owns or uses the group's data.
pub fn is_used_by_workload(group: &GroupView, workload: &WorkloadName) -> bool {
    group.workload == *workload || group.users.contains(workload)
}

/// Formats the voters, stores and problems of one group for `describe`.
pub fn format_group_details(group: &GroupView) -> String {
    let mut text = format!("{}\n", group.format_summary());
    if !group.users.is_empty() {
        let users: Vec<&str> = group.users.iter().map(WorkloadName::as_str).collect();
        text.push_str(&format!("used by {}\n", users.join(", ")));
    }
    let has = |voters: &[VoterView], voter: &VoterView| voters.iter().any(|other| other.id == voter.id);
    let next = group.change.as_ref().map_or(&group.voters, |change| &change.to);
    let joining = next.iter().filter(|voter| !has(&group.voters, voter));
    let voters = group.voters.iter().map(|voter| (voter, if has(next, voter) { "" } else { ", leaving" }));
    let voters = voters.chain(joining.map(|voter| (voter, ", joining"))).map(|(voter, role)| {
        let zone = voter.zone.as_deref().unwrap_or("-");
        [&voter.name, zone, &format!("{}{role}", voter.format_state())]
            .map(|text| cell(sanitise_for_terminal(text), None))
            .into()
    });
    text.push_str(&format_table(&["VOTER", "ZONE", "STATE"], voters.collect()));
    if !group.stores.is_empty() {
        let rows = group.stores.iter().map(|store| usage_cells(group, Some(store)).into());
        text.push_str(&format_table(&["STORE", "KIND", "KEYS", "SIZE", "FILL"], rows.collect()));
    }
    for finding in stores::voter_group_findings(group)
        .into_iter()
        .chain(stores::outdated_voters_finding(std::slice::from_ref(group)))
    {
        text.push_str(&format!("{}: {}\n", finding.level, format_problem(&finding)));
    }
    text
}

/// Formats the storage section of `status`: counts by health, then the groups that need attention, worst first.
pub fn format_storage_status(groups: &[GroupView]) -> String {
    const LISTED_GROUPS_MAX: usize = 5;
    if groups.is_empty() {
        return String::new();
    }
    let count = |health: Health| {
        let count = groups.iter().filter(|group| group.health == health).count();
        (count > 0).then(|| format!("{count} {health}"))
    };
    let counts = [Health::Unavailable, Health::Degraded, Health::Unreplicated, Health::Healthy].map(count);
    let counts: Vec<String> = counts.into_iter().flatten().collect();
    let mut text = format!("  stored data   {} (`orbweave store ls`)\n", counts.join(", "));
    let mut notable: Vec<&GroupView> =
        groups.iter().filter(|group| format_group_state(group) != "healthy").collect();
    notable.sort_by_key(|group| std::cmp::Reverse(group.health));
    for group in notable.into_iter().take(LISTED_GROUPS_MAX) {
        text.push_str(&format!("{:16}{}: {}\n", "", group.name, format_group_state(group)));
    }
    text
}

/// Formats a short summary of a group's state.
pub fn format_group_state(group: &GroupView) -> String {
    let health = match group.health {
        Health::Healthy => group.health.to_string(),
        health => format!("{health} {}/{}", group.copies, group.wanted),
    };
    let fill =
        group.stores.iter().filter(|store| store.is_nearly_full()).filter_map(UsageView::fill_percent).max();
    let parts = [
        Some(health),
        group.change.as_ref().map(|change| format!("moving {} %", change.progress_percent())),
        fill.map(|fill| format!("{fill} % full")),
        (!group.set_aside.is_empty()).then(|| "data set aside".to_owned()),
        (group.lost_objects > 0).then(|| format!("{} objects lost", group.lost_objects)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
