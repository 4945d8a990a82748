//! Changes of the schema that run once, in order, and all or nothing.

use crate::database::Database;
use crate::engine::{Counters, Fault, Statement, Worker, split_statements};
use crate::transaction::{Mode, Transaction, deadline_after, repeat};
use orbweave_sql::sqlite::{Error, Value};
use rusqlite::ffi::{SQLITE_CONSTRAINT_FOREIGNKEY, SQLITE_ERROR};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS _orbweave_migrations \
    (position INTEGER PRIMARY KEY, name TEXT NOT NULL, checksum TEXT NOT NULL, applied_at TEXT NOT NULL)";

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

impl Database {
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
        run_script(worker, &migration.sql).map_err(|fault| match fault {
            Fault::Refused(Error::Statement(code, message)) => {
                refusal(code, migration, &format!("failed: {message}"))
            }
            other => other,
        })?;
        let row = [vec![Value::Integer(position)], record(migration)].concat();
        query(worker, "INSERT INTO _orbweave_migrations VALUES (?, ?, ?, datetime())", row)?;
    }
    query(worker, "COMMIT", Vec::new())?;
    Ok(migrations.len() - applied)
}

fn run_script(worker: &Worker, script: &str) -> Result<(), Fault> {
    let (mut counters, mut needs_check) = (Counters::default(), false);
    for sql in split_statements(script) {
        needs_check |= worker.execute_migration(sql, &mut counters)?;
    }
    worker.enforce_foreign_keys(true)?;
    if needs_check
        && let Some(Value::Text(table)) =
            query(worker, "SELECT \"table\" FROM pragma_foreign_key_check LIMIT 1", Vec::new())?
                .concat()
                .pop()
    {
        let message = format!("a row of {table} violates a foreign key");
        return Err(Fault::Refused(Error::Statement(SQLITE_CONSTRAINT_FOREIGNKEY, message)));
    }
    Ok(())
}

/// Returns how many of the migrations have run.
fn applied_count(worker: &Worker, migrations: &[Migration]) -> Result<usize, Fault> {
    if query(worker, "SELECT 1 FROM sqlite_schema WHERE name = '_orbweave_migrations'", Vec::new())?
        .is_empty()
    {
        return Ok(0);
    }
    let applied =
        query(worker, "SELECT name, checksum FROM _orbweave_migrations ORDER BY position", Vec::new())?;
    match migrations.iter().zip(&applied).find(|(migration, row)| record(migration) != **row) {
        None => Ok(applied.len().min(migrations.len())),
        Some((migration, row)) => {
            let problem = match row.first() {
                Some(Value::Text(name)) if *name != migration.name => {
                    format!("is in the place of {name}, which has run")
                }
                _ => "has changed since it ran".to_owned(),
            };
            Err(refusal(
                SQLITE_ERROR,
                migration,
                &format!("{problem}; undo that, and add a migration at the end"),
            ))
        }
    }
}

/// Returns the name and checksum. Line endings do not count, because Git may convert them.
fn record(migration: &Migration) -> Vec<Value> {
    let checksum = xxh3_64(migration.sql.replace("\r\n", "\n").trim().as_bytes());
    vec![Value::Text(migration.name.clone()), Value::Text(format!("{checksum:016x}"))]
}

fn query(worker: &Worker, sql: &str, parameters: Vec<Value>) -> Result<Vec<Vec<Value>>, Fault> {
    Ok(worker.execute(&Statement::new(sql, parameters), &mut Counters::default())?.rows)
}

fn refusal(code: i32, migration: &Migration, problem: &str) -> Fault {
    Fault::Refused(Error::Statement(code, format!("migration {} {problem}", migration.name)))
}
