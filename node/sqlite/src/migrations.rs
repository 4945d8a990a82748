//! Changes of the schema that run once, in order, and all or nothing.

use crate::database::Database;
use crate::driver::blocking;
use crate::engine::{Counters, Fault, Statement, Worker, line_of, statements, with_untrusted_file};
use crate::files::FileError;
use crate::transaction::{Mode, Transaction, deadline_after, repeat};
use orbweave_sql::sqlite::{Error, Value};
use rusqlite::config::DbConfig;
use rusqlite::ffi::{SQLITE_CONSTRAINT_FOREIGNKEY, SQLITE_ERROR};
use rusqlite::{Connection, OpenFlags};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS _orbweave_migrations \
    (position INTEGER PRIMARY KEY, name TEXT NOT NULL, checksum TEXT NOT NULL, applied_at TEXT NOT NULL)";
const FIND_TABLE: &str = "SELECT 1 FROM sqlite_schema WHERE name = '_orbweave_migrations'";
const SELECT_ROWS: &str = "SELECT name, checksum FROM _orbweave_migrations ORDER BY position";
const INSERT_ROW: &str = "INSERT INTO _orbweave_migrations VALUES (?, ?, ?, datetime())";

/// A script of statements. It may not start or end a transaction.
///
/// `PRAGMA foreign_keys = OFF` lasts until the script ends, and the keys are then checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migration {
    /// The name under which it is recorded, such as that of its file.
    pub name: String,
    /// The statements.
    pub sql: String,
}

/// What a database records about a migration that has run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationRecord {
    /// The name of the migration.
    pub name: String,
    /// The checksum of its statements.
    pub checksum: String,
}

impl Migration {
    /// Returns its record. Line endings do not count, because Git may convert them.
    pub fn record(&self) -> MigrationRecord {
        let checksum = xxh3_64(self.sql.replace("\r\n", "\n").trim().as_bytes());
        MigrationRecord { name: self.name.clone(), checksum: format!("{checksum:016x}") }
    }
}

/// Describes the first migration that differs from the one that has run in its place, and what to do.
pub fn find_changed_migration(migrations: &[Migration], applied: &[MigrationRecord]) -> Option<String> {
    let (migration, ran) =
        migrations.iter().zip(applied).find(|(migration, ran)| migration.record() != **ran)?;
    let problem = match ran.name == migration.name {
        true => "has changed since it ran".to_owned(),
        false => format!("is in the place of {}, which has run", ran.name),
    };
    Some(format!("migration {} {problem}; undo that, and add a migration at the end", migration.name))
}

impl Database {
    /// Returns the migrations that have run, in order.
    pub async fn applied_migrations(&self, timeout: Duration) -> Result<Vec<MigrationRecord>, Error> {
        let connection = self.connect();
        if connection.execute(FIND_TABLE.to_owned(), Vec::new(), timeout).await?.rows.is_empty() {
            return Ok(Vec::new());
        }
        let rows = connection.execute(SELECT_ROWS.to_owned(), Vec::new(), timeout).await?.rows;
        Ok(rows.into_iter().map(parse_row).collect())
    }

    /// Returns the first `count` migrations that a temporary file lists.
    pub async fn migrations_of_file(
        &self,
        file: &Path,
        count: usize,
        timeout: Duration,
    ) -> Result<Vec<MigrationRecord>, FileError> {
        let read = move |file: &Connection| {
            if !file.prepare(FIND_TABLE)?.exists([])? {
                return Ok(Vec::new());
            }
            let mut select = file.prepare(SELECT_ROWS)?;
            let rows = select
                .query_map([], |row| Ok(MigrationRecord { name: row.get(0)?, checksum: row.get(1)? }))?;
            rows.take(count).collect()
        };
        self.with_file((file, OpenFlags::SQLITE_OPEN_READ_ONLY), timeout, read).await
    }

    async fn with_file<T: Send + 'static>(
        &self,
        (file, flags): (&Path, OpenFlags),
        timeout: Duration,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, FileError> {
        let (shared, path, deadline) = (self.0.clone(), file.canonicalize()?, deadline_after(timeout));
        let limited = move || {
            with_untrusted_file(
                (&path, flags),
                &shared.working_memory,
                shared.limits.memory_bytes,
                deadline,
                work,
            )
        };
        blocking(limited).await?.map_err(|fault| match fault {
            Fault::Refused(Error::Statement(_, problem)) => FileError::Invalid(problem),
            other => other.into(),
        })
    }

    /// Has a temporary file list `records` after its first `kept` migrations, without running them.
    pub async fn record_migrations_in_file(
        &self,
        file: &Path,
        (kept, records): (usize, Vec<MigrationRecord>),
        timeout: Duration,
    ) -> Result<(), FileError> {
        self.with_file((file, OpenFlags::SQLITE_OPEN_READ_WRITE), timeout, move |file| {
            file.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
            file.execute_batch(&format!(
                "BEGIN; {CREATE_TABLE}; DELETE FROM _orbweave_migrations WHERE position > {kept}"
            ))?;
            for (position, record) in (kept as i64 + 1..).zip(records) {
                file.execute(INSERT_ROW, (position, record.name, record.checksum))?;
            }
            file.execute_batch("COMMIT")
        })
        .await
    }

    /// Runs the migrations that have not run yet, in one transaction, and returns their number.
    ///
    /// Those that have run must be unchanged. The database may have further ones, so an earlier revision can
    /// return. [`Error::Statement`] is final and names the migration; after other errors, call again.
    pub async fn migrate(&self, migrations: Vec<Migration>, timeout: Duration) -> Result<usize, Error> {
        let (migrations, deadline) = (Arc::new(migrations), deadline_after(timeout));
        let count_pending = |worker: &Worker, all: &[Migration]| Ok(all.len() - applied_count(worker, all)?);
        if repeat(|| self.with_migrations(Mode::Read, &migrations, count_pending, deadline)).await? == 0 {
            return Ok(0);
        }
        Ok(repeat(|| self.with_migrations(Mode::Exclusive, &migrations, apply, deadline)).await?)
    }

    async fn with_migrations(
        &self,
        mode: Mode,
        migrations: &Arc<Vec<Migration>>,
        work: fn(&Worker, &[Migration]) -> Result<usize, Fault>,
        deadline: Instant,
    ) -> Result<usize, Fault> {
        let (mut transaction, migrations) =
            (Transaction::begin(&self.0, mode, deadline).await?, migrations.clone());
        transaction.only_deletes = false;
        transaction.run(deadline, move |worker| work(worker, &migrations)).await
    }
}

fn apply(worker: &Worker, migrations: &[Migration]) -> Result<usize, Fault> {
    let applied = applied_count(worker, migrations)?;
    query(worker, "BEGIN", Vec::new())?;
    query(worker, CREATE_TABLE, Vec::new())?;
    for (position, migration) in (1..).zip(migrations).skip(applied) {
        run_script(worker, migration)?;
        let MigrationRecord { name, checksum } = migration.record();
        let row = vec![Value::Integer(position), Value::Text(name), Value::Text(checksum)];
        query(worker, INSERT_ROW, row)?;
    }
    query(worker, "COMMIT", Vec::new())?;
    Ok(migrations.len() - applied)
}

fn run_script(worker: &Worker, Migration { name, sql: script }: &Migration) -> Result<(), Fault> {
    let failed = |fault, statement: Option<&str>| match fault {
        Fault::Refused(Error::Statement(code, message)) => {
            let place = statement.map(|sql| format!(" at line {}", line_of(script, sql))).unwrap_or_default();
            Fault::Refused(Error::Statement(code, format!("migration {name} failed{place}: {message}")))
        }
        other => other,
    };
    let (mut counters, mut needs_check) = (Counters::default(), false);
    for sql in statements(script) {
        needs_check |=
            worker.execute_migration(sql, &mut counters).map_err(|fault| failed(fault, Some(sql)))?;
    }
    worker.enforce_foreign_keys(true)?;
    if needs_check
        && let Some(Value::Text(table)) =
            query(worker, "SELECT \"table\" FROM pragma_foreign_key_check LIMIT 1", Vec::new())
                .map_err(|fault| failed(fault, None))?
                .concat()
                .pop()
    {
        let message = format!("a row of {table} violates a foreign key");
        return Err(failed(Fault::Refused(Error::Statement(SQLITE_CONSTRAINT_FOREIGNKEY, message)), None));
    }
    Ok(())
}

/// Returns how many of the migrations have run.
fn applied_count(worker: &Worker, migrations: &[Migration]) -> Result<usize, Fault> {
    if query(worker, FIND_TABLE, Vec::new())?.is_empty() {
        return Ok(0);
    }
    let applied: Vec<_> = query(worker, SELECT_ROWS, Vec::new())?.into_iter().map(parse_row).collect();
    match find_changed_migration(migrations, &applied) {
        None => Ok(applied.len().min(migrations.len())),
        Some(problem) => Err(Fault::Refused(Error::Statement(SQLITE_ERROR, problem))),
    }
}

/// A value that is not text becomes empty, and so matches no migration.
fn parse_row(row: Vec<Value>) -> MigrationRecord {
    let mut texts =
        row.into_iter().map(|value| if let Value::Text(text) = value { text } else { String::new() });
    MigrationRecord { name: texts.next().unwrap_or_default(), checksum: texts.next().unwrap_or_default() }
}

fn query(worker: &Worker, sql: &str, parameters: Vec<Value>) -> Result<Vec<Vec<Value>>, Fault> {
    Ok(worker.execute(&Statement::new(sql, parameters), &mut Counters::default())?.rows)
}
