//! Keeps an import from leaving a database without the migrations of the workloads that use it.

use super::StoreRoutesState;
use crate::view::explain::rollout_view;
use orbweave_api::ApiError;
use orbweave_api::sql::{ImportResult, MissingMigrations};
use orbweave_api::types::RolloutState;
use orbweave_core::Node;
use orbweave_model::uses::{DatabaseKind, SHARED_STORE_ENTRY_NAME, StoreUse};
use orbweave_model::{Hash, WorkloadName};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::{Database, FileError, Migration, MigrationRecord};
use orbweave_trust::{Release, Strict};
use orbweave_wasm::bundled_migrations;
use std::path::Path;
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum duration of the missing migrations, as when a replica starts.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);
const NAMES_SHOWN_MAX: usize = 10;

/// The migrations that a replica would apply to a database when it starts.
#[derive(Default)]
pub(super) struct DeployedMigrations {
    /// The longest list of any workload. Those of the others must be its start.
    scripts: Vec<Migration>,
    /// The workloads whose components this node lacks.
    unread_workloads: Vec<String>,
}

/// What remains to be done once the file has replaced the database.
#[derive(Default)]
pub(super) struct ImportPlan {
    to_run: Vec<Migration>,
    result: ImportResult,
}

impl DeployedMigrations {
    pub async fn read(state: &StoreRoutesState, owner: &WorkloadName, store: &str) -> Result<Self, ApiError> {
        let (owner, store, mut all) = (owner.clone(), store.to_owned(), Self::default());
        let writers = state.actor.query_node(move |node| writers(node, &owner, &store)).await;
        for (workload, name, hash) in writers.ok_or_else(|| ApiError::unavailable("the node is stopping"))? {
            let Ok(Some(component)) = state.net.blob(hash).await else {
                all.unread_workloads.push(workload.to_string());
                continue;
            };
            let read = |(file, bytes): (&str, &[u8])| {
                let sql = str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}');
                Some(Migration { name: file.to_owned(), sql: sql.to_owned() })
            };
            let scripts: Vec<_> = bundled_migrations(&component, &name).into_iter().map_while(read).collect();
            if scripts.len() > all.scripts.len() {
                all.scripts = scripts;
            }
        }
        Ok(all)
    }
}

/// Returns the workloads that may write to a database, with their names for it and their running components.
fn writers(node: &Node, owner: &WorkloadName, store: &str) -> Vec<(WorkloadName, String, Hash)> {
    let denied = node.denied_workloads();
    let mut found = Vec::new();
    for (workload, spec, _) in node.specifications().filter(|(_, spec, _)| !spec.deleted) {
        let is_target = |(name, used): &(&str, &StoreUse)| {
            let (of, name) = match used.shared_store_name() {
                Some(shared) => (shared.owner_workload().clone(), SHARED_STORE_ENTRY_NAME),
                None => (workload.clone(), *name),
            };
            !used.is_mirror() && of == *owner && DatabaseKind::Sqlite.store_key(name) == store
        };
        let databases =
            node.uses_of_data(workload).into_iter().flat_map(|uses| uses.databases(DatabaseKind::Sqlite));
        for (name, _) in databases.filter(is_target) {
            let is_rolled_back =
                rollout_view(node, workload, spec).is_some_and(|view| view.state == RolloutState::RolledBack);
            let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
            let release =
                previous.filter(|_| is_rolled_back).map_or(&spec.release, |previous| &previous.release);
            let hash = Release::read(release, &Strict).ok().map(|release| release.blake3);
            let may_run = |hash: &Hash| {
                node.components_of(workload).any(|accepted| accepted == *hash)
                    && denied.iter().all(|(other, _)| other != workload)
            };
            found.extend(hash.filter(may_run).map(|hash| (workload.clone(), name.to_owned(), hash)));
        }
    }
    found
}

impl ImportPlan {
    /// A restore takes the data as it is, because there is no other.
    pub fn for_restore(deployed: DeployedMigrations, missing: Option<MissingMigrations>) -> Self {
        if missing != Some(MissingMigrations::Run) {
            return Self::default();
        }
        let result =
            ImportResult { unchecked_workloads: deployed.unread_workloads, ..ImportResult::default() };
        Self { to_run: deployed.scripts, result }
    }

    /// Compares the file's migrations with those that the database has or is about to get, and records the missing
    /// ones in the file if that is requested. The inner error refuses the file.
    pub async fn check(
        database: &Database,
        file: &Path,
        deployed: DeployedMigrations,
        missing: Option<MissingMigrations>,
        timeout: Duration,
    ) -> Result<Result<Self, ApiError>, FileError> {
        let (DeployedMigrations { scripts, unread_workloads }, mut plan) = (deployed, Self::default());
        // An import also repairs a database that cannot be read.
        let applied = database.applied_migrations(READ_TIMEOUT).await.unwrap_or_else(|_| {
            plan.result.unchecked_workloads.clone_from(&unread_workloads);
            Vec::new()
        });
        let mut wanted: Vec<_> = scripts.iter().map(Migration::record).collect();
        if applied.starts_with(&wanted) {
            wanted = applied;
        }
        if wanted.is_empty() {
            return Ok(Ok(plan));
        }
        let listed = database.migrations_of_file(file, wanted.len(), timeout).await?;
        let kept = wanted.iter().zip(&listed).take_while(|(wanted, listed)| wanted == listed).count();
        let lacking = wanted.split_off(kept);
        let names = format_names(&lacking);
        let refusal = match (missing, listed.get(kept)) {
            _ if lacking.is_empty() => None,
            (Some(MissingMigrations::Record), _) => {
                plan.result.migrations = lacking.iter().map(|record| record.name.clone()).collect();
                database.record_migrations_in_file(file, (kept, lacking), timeout).await?;
                None
            }
            (_, Some(other)) => Some(
                ApiError::refused(format!(
                    "the file's migrations differ from the database's, starting with its {:?}; it needs {names}",
                    other.name
                ))
                .fix("import another file, or add `--migrations record` if this one already has their schema"),
            ),
            (None, None) => Some(ApiError::refused(format!("the file does not list these migrations: {names}")).fix(
                "add `--migrations run` if the file lacks their changes, as an older export does, or \
                 `--migrations record` if it already has them",
            )),
            (Some(MissingMigrations::Run), None) => match unread_workloads.first() {
                Some(workload) if scripts.len() < kept + lacking.len() => Some(
                    ApiError::refused(format!("this node lacks the component of {workload}, so it cannot run {names}"))
                        .fix(format!("run this command on a node that has a replica of {workload}")),
                ),
                _ => {
                    let undeployed = lacking.into_iter().skip(scripts.len().saturating_sub(kept));
                    plan.result.undeployed_migrations = undeployed.map(|record| record.name).collect();
                    plan.to_run = scripts;
                    None
                }
            },
        };
        Ok(refusal.map_or(Ok(plan), Err))
    }

    /// Runs the missing migrations. A failure leaves the database as it was imported.
    pub async fn finish(self, database: &Database) -> ImportResult {
        let Self { to_run, mut result } = self;
        if to_run.is_empty() {
            return result;
        }
        let names: Vec<_> = to_run.iter().map(|migration| migration.name.clone()).collect();
        let mut outcome = database.migrate(to_run.clone(), MIGRATION_TIMEOUT).await;
        if matches!(outcome, Err(Error::NotApplied(_) | Error::Indeterminate(_))) {
            outcome = database.migrate(to_run, MIGRATION_TIMEOUT).await;
        }
        match outcome {
            Ok(count) => result.migrations = names[names.len().saturating_sub(count)..].to_vec(),
            Err(Error::Statement(_, reason)) => result.migration_error = Some(reason),
            Err(error) => result.migration_error = Some(error.to_string()),
        }
        result
    }
}

fn format_names(records: &[MigrationRecord]) -> String {
    let shown: Vec<_> = records.iter().take(NAMES_SHOWN_MAX).map(|record| record.name.as_str()).collect();
    match records.len() - shown.len() {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}
