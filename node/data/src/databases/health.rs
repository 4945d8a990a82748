//! The sizes and problems of the databases that this node uses.

use super::{Databases, OpenDatabase, lock};
use orbweave_model::WorkloadName;
use orbweave_sql::sqlite::Value;
use orbweave_sqlite::Limits;
use orbweave_sqlite::protocol::{BlobId, PAGE_BYTES};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Minimum interval between two measurements of a database. An unused one is not measured again.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a key that is still wanted cannot be one that compaction has just deleted.
const MISSING_TIME_MIN: Duration = Duration::from_secs(20);
/// Time for which a lost key is reported after it was last wanted.
const MISSING_REPORT_TIME: Duration = Duration::from_secs(900);
const MISSING_KEYS_MAX: usize = 64;
/// Growth beyond its limit that deletions can cause in a file.
const DELETION_GROWTH_BYTES: u64 = 64 << 10;
const USED_PAGES_QUERY: &str =
    "SELECT page_count - freelist_count, page_count FROM pragma_page_count, pragma_freelist_count";

/// The state of a database that is open on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseReport {
    /// The workload that owns it.
    pub workload: WorkloadName,
    /// Its name in the manifest.
    pub name: String,
    /// The size of its pages in use, once it was measured.
    pub used_bytes: Option<u64>,
    /// The size of its file, including free pages, once it was measured.
    pub file_bytes: Option<u64>,
    /// The size to which it can grow.
    pub limit_bytes: u64,
    /// Its worst problem.
    pub problem: Option<DatabaseProblem>,
}

/// A problem of a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatabaseProblem {
    /// Its store lacks a key, or has one with other contents.
    Damaged,
    /// A replica waits to run or check its migrations, for this reason.
    MigrationsWait(String),
    /// It has reached nine tenths of its limit, or its file exceeds the limit.
    NearlyFull,
}

/// The bytes in use, and those of the file.
type Sizes = (u64, u64);

#[derive(Default)]
pub(super) struct Health {
    is_replaced: AtomicBool,
    /// The time at which the last measurement started, and the last result.
    measured: Mutex<(Option<Instant>, Option<Sizes>)>,
    /// The first and the last time at which each key was wanted in vain.
    missing: Mutex<BTreeMap<BlobId, (Instant, Instant)>>,
    /// The last time at which migrations had to wait, and the reason.
    pub migrations_wait: Mutex<Option<(Instant, String)>>,
}

impl Health {
    pub fn mark_replaced(&self) {
        self.is_replaced.store(true, Relaxed);
    }

    pub fn is_replaced(&self) -> bool {
        self.is_replaced.load(Relaxed)
    }

    /// Notes the keys that a read did not find.
    pub fn observe(&self, keys: &[String], values: &[Option<Vec<u8>>]) {
        for (id, value) in
            keys.iter().zip(values).filter_map(|(key, value)| Some((BlobId::from_key(key)?, value)))
        {
            if value.as_ref().is_some_and(|value| id.matches(value)) {
                continue;
            }
            let (mut missing, now) = (lock(&self.missing), Instant::now());
            missing.entry(id).or_insert((now, now)).1 = now;
            if missing.len() > MISSING_KEYS_MAX {
                let oldest = missing.iter().min_by_key(|(_, (_, last))| *last).map(|(id, _)| *id);
                missing.retain(|id, _| Some(*id) != oldest);
            }
        }
    }

    pub fn has_problem(&self) -> bool {
        self.problem().is_some()
    }

    fn problem(&self) -> Option<DatabaseProblem> {
        let is_lost = |(first, last): &(Instant, Instant)| {
            *last - *first >= MISSING_TIME_MIN && last.elapsed() < MISSING_REPORT_TIME
        };
        if lock(&self.missing).values().any(is_lost) {
            return Some(DatabaseProblem::Damaged);
        }
        let wait = lock(&self.migrations_wait).clone();
        let wait = wait.filter(|(at, _)| at.elapsed() < 3 * super::migrations::PROBE_TIMEOUT);
        wait.map(|(_, reason)| DatabaseProblem::MigrationsWait(reason))
    }
}

/// Measures a database in the background, if it was used since the last measurement.
pub(super) fn measure_if_due(open: Arc<OpenDatabase>) {
    let used_at = *lock(&open.used_at);
    let mut measured = lock(&open.health.measured);
    // A statement that started shortly before the measurement may have been committed after it.
    if measured.0.is_some_and(|at| at.elapsed() < MEASUREMENT_INTERVAL || used_at + MEASUREMENT_INTERVAL < at)
    {
        return;
    }
    measured.0 = Some(Instant::now());
    drop(measured);
    tokio::spawn(async move {
        let connection = open.database.connect();
        let result = connection.execute(USED_PAGES_QUERY.to_owned(), Vec::new(), MEASUREMENT_INTERVAL).await;
        if let Ok([Value::Integer(used), Value::Integer(all)]) =
            result.map(|result| result.rows.concat()).as_deref()
        {
            let bytes = |pages: &i64| pages.unsigned_abs() * PAGE_BYTES as u64;
            lock(&open.health.measured).1 = Some((bytes(used), bytes(all)));
        }
    });
}

impl Databases {
    /// Returns the state of the databases that this node has open for writing.
    pub fn database_reports(&self) -> Vec<DatabaseReport> {
        let all = self.all().into_iter().filter(|(id, _)| !id.is_read_only);
        all.filter_map(|(id, open)| {
            let (name, "") = id.name_and_suffix()? else { return None };
            let (used_bytes, file_bytes) = lock(&open.health.measured).1.unzip();
            let limit_bytes = Limits::for_store(open.settings.store_bytes).database_bytes;
            let is_nearly_full = used_bytes.is_some_and(|used| used >= limit_bytes / 10 * 9)
                || file_bytes > Some(limit_bytes + DELETION_GROWTH_BYTES);
            let problem = open.health.problem().or(is_nearly_full.then_some(DatabaseProblem::NearlyFull));
            let (workload, name) = (id.workload.clone(), name.to_owned());
            Some(DatabaseReport { workload, name, used_bytes, file_bytes, limit_bytes, problem })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_stays_missing_counts_as_damage() {
        let (health, key) = (Health::default(), BlobId { epoch: 3, nonce: 7 }.key());
        let keys = [key, "head".to_owned()];
        health.observe(&keys, &[None, None]);
        health.observe(&keys, &[None, None]);
        assert_eq!(health.problem(), None);
        lock(&health.missing).values_mut().for_each(|(first, _)| *first -= MISSING_TIME_MIN);
        assert_eq!(health.problem(), Some(DatabaseProblem::Damaged));
    }
}
