//! Refuses a revision that changes a migration which has run, because its replicas could not start.

use crate::client::percent_encode;
use crate::client::workloads::fetch_workload_options;
use crate::output::{self, sanitise_for_terminal};
use crate::workload::sites;
use futures::future::join_all;
use orbweave_api::Client;
use orbweave_api::sql::{AppliedMigration, DatabaseInfo};
use orbweave_core::workload::WorkloadOptions;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{DatabaseKind, SHARED_STORE_ENTRY_NAME, SharedStoreName};
use orbweave_sqlite::{Migration, MigrationRecord, find_changed_migration};
use orbweave_wasm::bundled_migrations;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const CHECKED_SITES_MAX: usize = 4;

/// Checks the databases that respond; a replica checks its own in any case. Sites can differ on purpose, so theirs
/// only cause a warning.
pub async fn check_applied(
    client: &Client,
    workload: &WorkloadName,
    desired: &WorkloadOptions,
    component: &[u8],
) -> Result<(), Failure> {
    for (name, used) in desired.uses.iter().flat_map(|uses| uses.databases(DatabaseKind::Sqlite)) {
        let read = |(file, bytes): (&str, &[u8])| {
            let sql = str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}');
            Some(Migration { name: file.to_owned(), sql: sql.to_owned() })
        };
        let migrations: Vec<_> = bundled_migrations(component, name).into_iter().map_while(read).collect();
        if migrations.is_empty() {
            continue;
        }
        let (owner, name) = match used.shared_store_name() {
            Some(shared) => (shared.owner_workload().clone(), SHARED_STORE_ENTRY_NAME),
            None => (workload.clone(), name),
        };
        let store = DatabaseKind::Sqlite.store_key(name);
        let Ok(options) = fetch_workload_options(client, &owner).await else { continue };
        if sites::template_of(&options).is_none() {
            find_change(client, &owner, &store, &migrations)
                .await
                .map_or(Ok(()), |of| Err(Failure::new(of)))?;
            continue;
        }
        let all = sites::fetch_site_workloads(client, &owner).await?;
        let checked = all.iter().filter(|site| site.created && site.in_reach).take(CHECKED_SITES_MAX);
        let changes =
            join_all(checked.map(|site| find_change(client, &site.workload, &store, &migrations))).await;
        changes.iter().flatten().for_each(|change| output::warn(change));
    }
    Ok(())
}

async fn find_change(
    client: &Client,
    owner: &WorkloadName,
    store: &str,
    migrations: &[Migration],
) -> Option<String> {
    let path =
        format!("/v1/store-data/{owner}/database?store={}&applied=true&readOnly=true", percent_encode(store));
    let info: DatabaseInfo = tokio::time::timeout(REQUEST_TIMEOUT, client.get(&path)).await.ok()?.ok()?;
    let record = |AppliedMigration { name, checksum }| MigrationRecord { name, checksum };
    let change =
        find_changed_migration(migrations, &Vec::from_iter(info.migrations.into_iter().map(record)))?;
    let owner = SharedStoreName::format_workload_or_store_name(owner);
    Some(format!("replicas could not start on {owner}/{store}: {}", sanitise_for_terminal(&change)))
}
