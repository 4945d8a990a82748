//! Applies the migrations that are bundled with a replica's component.

use super::instance::InstancePlan;
use super::{logs, read_component};
use orbweave_data::DatabaseId;
use orbweave_model::uses::{DatabaseKind, SHARED_STORE_ENTRY_NAME};
use orbweave_sqlite::Migration;
use orbweave_wasm::bundled_migrations;

/// Returns once each database has the revision's migrations. It waits while a database is unavailable.
pub async fn apply(plan: &InstancePlan) -> Result<(), String> {
    let InstancePlan { context, start, uses, .. } = plan;
    let writable: Vec<_> =
        uses.databases(DatabaseKind::Sqlite).filter(|(_, used)| !used.is_mirror()).collect();
    if writable.is_empty() {
        return Ok(());
    }
    let (component, mut pending) = (read_component(&context.net, &start.release).await?, Vec::new());
    for (name, used) in writable {
        let read = |(file, bytes): (&str, &[u8])| match str::from_utf8(bytes) {
            Ok(sql) => {
                Ok(Migration { name: file.to_owned(), sql: sql.trim_start_matches('\u{feff}').to_owned() })
            }
            Err(_) => Err(format!("migration {file} of the database {name} is not UTF-8; convert it")),
        };
        let migrations: Vec<_> =
            bundled_migrations(component.bytes(), name).into_iter().map(read).collect::<Result<_, _>>()?;
        let id = match used.shared_store_name() {
            Some(shared) => DatabaseId::new(shared.owner_workload().clone(), SHARED_STORE_ENTRY_NAME),
            None => DatabaseId::new(start.workload.clone(), name),
        };
        pending.extend((!migrations.is_empty()).then_some((name, id, migrations)));
    }
    drop(component);
    let log = logs::create_host_line_writer(context, start);
    for (name, id, migrations) in pending {
        let report_wait = |reason: &str| log(format!("the migrations of the database {name} wait: {reason}"));
        match context.databases.migrate(&id, migrations, report_wait).await {
            Ok(0) => {}
            Ok(1) => log(format!("applied 1 migration to the database {name}")),
            Ok(count) => log(format!("applied {count} migrations to the database {name}")),
            Err(error) => {
                return Err(format!("cannot migrate the database {name}, which is unchanged: {error}"));
            }
        }
    }
    Ok(())
}
