//! Runs a revision's migrations before it serves.
//!
//! A node records which migrations it has seen applied, so that it can restart a replica while the database has no
//! quorum.

use super::{DatabaseId, Databases, OpenDatabase, entries, lock, remove_directory};
use orbweave_model::{Wall, WorkloadName};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::Migration;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;

/// Time for which a starting replica waits for the database to respond, before it uses the record.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum duration of all pending migrations.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The reason why migrations cannot be applied. They changed nothing, and another attempt would fail too.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MigrationError(String);

impl Databases {
    /// Applies the migrations that a database lacks, and returns their number. While the database is unavailable, it
    /// passes each new reason to `report_wait`, and retries.
    pub async fn migrate(
        &self,
        id: &DatabaseId,
        migrations: Vec<Migration>,
        report_wait: impl Fn(&str),
    ) -> Result<usize, MigrationError> {
        let (digest, mut reported, waiting_since) = (digest(&migrations), None, Instant::now());
        loop {
            let open = self.open_database(id).await;
            let attempt = match &open {
                Ok(open) => apply(open, &migrations).await?,
                Err(error) => Err(error.clone()),
            };
            let record = open.as_ref().ok().and_then(|open| self.record_path(id, open));
            let wait = attempt.as_ref().err().map(|error| (Instant::now(), error.to_string()));
            let has_record = wait.is_some() && is_recorded(record.clone(), digest).await;
            let wait = wait.filter(|_| !has_record && waiting_since.elapsed() >= PROBE_TIMEOUT / 2);
            open.iter().for_each(|open| lock(&open.health.migrations_wait).clone_from(&wait));
            match attempt {
                Ok(count) => {
                    write_record(record, digest).await;
                    return Ok(count);
                }
                Err(_) if has_record => return Ok(0),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
            if let Some((_, reason)) = wait.filter(|(_, reason)| reported.as_ref() != Some(reason)) {
                report_wait(reported.insert(reason));
            }
        }
    }

    fn record_path(&self, id: &DatabaseId, open: &OpenDatabase) -> Option<PathBuf> {
        let (data_id, (name, _)) = (open.settings.history?.data_id, id.name_and_suffix()?);
        Some(self.root.join(format!("migrated/{}/{}/{name}", id.workload, data_id.0)))
    }

    /// Deletes the records of databases that were deleted or replaced.
    pub(super) async fn forget_deleted_migrations(&self) {
        let root = self.root.join("migrated");
        let of_workload = |(workload, path): (WorkloadName, PathBuf)| {
            entries::<u64>(&path).into_iter().map(move |(id, path)| (workload.clone(), Wall(id), path))
        };
        let all =
            spawn_blocking(move || entries(&root).into_iter().flat_map(of_workload).collect::<Vec<_>>());
        let Some(mut outdated) = all.await.ok().filter(|all| !all.is_empty()) else { return };
        let outdated = self.stores.query_node(move |node| {
            outdated.retain(|(workload, id, _)| {
                node.has_caught_up() && node.data_history(workload).map(|of| of.data_id) != Some(*id)
            });
            outdated
        });
        for (.., path) in outdated.await.unwrap_or_default() {
            spawn_blocking(move || {
                remove_directory(&path);
                path.parent().map(fs::remove_dir)
            });
        }
    }
}

/// Returns the inner error if another attempt may succeed.
async fn apply(
    open: &OpenDatabase,
    migrations: &[Migration],
) -> Result<Result<usize, Error>, MigrationError> {
    *lock(&open.used_at) = Instant::now();
    if let Err(error) = open.database.usage(PROBE_TIMEOUT).await {
        return Ok(Err(error));
    }
    let started = Instant::now();
    match open.database.migrate(migrations.to_vec(), MIGRATION_TIMEOUT).await {
        Err(Error::Statement(_, reason) | Error::Full(reason)) => Err(MigrationError(reason)),
        Err(Error::NotApplied(_)) if started.elapsed() >= MIGRATION_TIMEOUT => Err(MigrationError(format!(
            "they did not finish in {} minutes; spread the work over several revisions",
            MIGRATION_TIMEOUT.as_secs() / 60
        ))),
        result => Ok(result),
    }
}

fn digest(migrations: &[Migration]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for text in migrations.iter().flat_map(|migration| [&migration.name, &migration.sql]) {
        hasher.update(blake3::hash(text.as_bytes()).as_bytes());
    }
    hasher.finalize()
}

/// The record is a directory with an empty file for each list of migrations.
async fn is_recorded(record: Option<PathBuf>, digest: blake3::Hash) -> bool {
    let exists = move || record.is_some_and(|record| record.join(digest.to_string()).exists());
    spawn_blocking(exists).await.unwrap_or(false)
}

async fn write_record(record: Option<PathBuf>, digest: blake3::Hash) {
    let Some(record) = record else { return };
    let write =
        move || fs::create_dir_all(&record).and_then(|()| fs::write(record.join(digest.to_string()), []));
    if let Ok(Err(error)) = spawn_blocking(write).await {
        tracing::warn!(%error, "cannot record the migrations of a database");
    }
}
