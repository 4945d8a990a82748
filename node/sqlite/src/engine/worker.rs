//! One SQLite connection, which serves one transaction at a time. All its methods block.

use super::authoriser::{self, Action, Decision};
use super::file::File;
use super::heap::{self, Heap};
use super::{Fault, Kind, guard, settings, text, vfs};
use crate::capacity::{Charge, Share};
use crate::driver::Driver;
use crate::protocol::{Commit, Limits, Version};
use crate::sync::lock;
use orbweave_sql::sqlite::{Error, Rows, Value};
use rusqlite::config::DbConfig;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{Null, ValueRef};
use rusqlite::{Batch, Connection, ffi};
use std::str::Utf8Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

const CACHED_SQL_BYTES_MAX: usize = 4096;
const CACHED_STATEMENTS_MAX: usize = 64;
/// Memory above which a connection is closed instead of kept.
const IDLE_BYTES_MAX: u64 = 8 << 20;

pub(crate) struct Worker {
    connection: Connection,
    file: Arc<Mutex<File>>,
    context: Arc<Mutex<Context>>,
    limits: Limits,
    /// Locked while statements run.
    heap: Mutex<Heap>,
    /// The schema that SQLite has parsed.
    pub schema_id: u64,
}

/// The state that SQLite's callbacks use.
struct Context {
    budget: Budget,
    counters: Counters,
    is_migration: bool,
    /// The connection has state that the next transaction must not see.
    is_spoiled: bool,
    /// The reason why the authoriser denied the current statement.
    denial: Option<String>,
    /// The value that the current statement of a migration has given to `PRAGMA foreign_keys`.
    foreign_keys_setting: Option<bool>,
}

impl Context {
    fn authorise(&mut self, action: Result<Action<'_>, Utf8Error>) -> Decision {
        let decision = action.map_err(|_| guard::NAME_NOT_UTF8.to_owned()).and_then(|action| {
            self.is_spoiled |= guard::changes_setting(&action);
            self.foreign_keys_setting = guard::foreign_keys_setting(&action).or(self.foreign_keys_setting);
            guard::authorise(&action, self.is_migration)
        });
        decision.unwrap_or_else(|reason| {
            self.denial = Some(reason);
            Decision::Deny
        })
    }
}

#[derive(Clone)]
pub(crate) struct Budget {
    pub deadline: Instant,
    pub is_cancelled: Arc<AtomicBool>,
}

/// The values that SQLite keeps for each connection, and that a guest's connection carries between workers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub changes: u64,
    pub total_changes: u64,
    pub last_insert_rowid: i64,
}

pub(crate) struct Statement {
    pub kind: Kind,
    sql: String,
    parameters: Vec<Value>,
}

impl Statement {
    pub fn new(sql: impl Into<String>, parameters: Vec<Value>) -> Self {
        let sql = sql.into();
        Self { kind: Kind::of(&sql), sql, parameters }
    }
}

impl Budget {
    pub fn is_spent(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed) || Instant::now() >= self.deadline
    }
}

impl Worker {
    pub fn open(
        driver: Arc<Driver>,
        limits: Limits,
        memory: &Arc<Share>,
        version: &Version,
        budget: &Budget,
    ) -> Result<Self, Fault> {
        let file = Arc::new(Mutex::new(File::new(driver, limits.dirty_bytes)));
        let (budget, counters) = (budget.clone(), Counters::default());
        let context = Arc::new(Mutex::new(Context {
            budget,
            counters,
            is_migration: false,
            is_spoiled: false,
            denial: None,
            foreign_keys_setting: None,
        }));
        // The file is empty until it is attached, so nothing here parses a schema.
        let mut connection = settings::restricted(vfs::connect(&file)?)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS_MAX);
        let shared = context.clone();
        guard::add_callbacks(&mut connection, move || lock(&shared).budget.is_spent())?;
        let shared = context.clone();
        authoriser::install(&connection, move |action| lock(&shared).authorise(action))?;
        for (name, is_total) in [("changes", false), ("total_changes", true)] {
            let (shared, flags) =
                (context.clone(), FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS);
            connection.create_scalar_function(name, 0, flags, move |_| {
                let counters = lock(&shared).counters;
                Ok(if is_total { counters.total_changes } else { counters.changes } as i64)
            })?;
        }
        Ok(Self {
            connection,
            file,
            context,
            limits,
            heap: Mutex::new(Heap::new(memory)),
            schema_id: version.schema_id,
        })
    }

    pub fn attach(&mut self, version: Version, is_writable: bool) {
        debug_assert_eq!(version.schema_id, self.schema_id);
        lock(&self.file).attach(version, is_writable);
    }

    /// Returns whether the worker can serve another transaction, and if so moves its memory to `idle`.
    pub fn detach(&mut self, idle: &mut Charge) -> bool {
        let is_clean = lock(&self.file).detach() && !lock(&self.context).is_spoiled;
        let mut heap = lock(&self.heap);
        // Otherwise a repeated transaction would compete with this connection while it closes in the background.
        heap.hold(0);
        is_clean && !self.is_in_transaction() && heap.bytes() <= IDLE_BYTES_MAX && idle.set(heap.bytes())
    }

    pub fn allow_writes(&mut self) {
        lock(&self.file).is_writable = true;
    }

    pub fn is_in_transaction(&self) -> bool {
        !self.connection.is_autocommit()
    }

    pub fn has_read_unconfirmed(&self) -> bool {
        lock(&self.file).has_read_unconfirmed
    }

    /// Runs statements within the limits of time and memory.
    pub fn limited<T>(
        &mut self,
        budget: &Budget,
        work: impl FnOnce(&Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        lock(&self.context).budget = budget.clone();
        lock(&self.file).deadline = budget.deadline;
        let (is_writable, mut heap) = (lock(&self.file).is_writable, lock(&self.heap));
        let bytes_max = self.limits.memory_bytes + if is_writable { 2 * self.limits.dirty_bytes } else { 0 };
        let (dirty_bytes, share) = (lock(&self.file).dirty_bytes(), heap.share.clone());
        let result = heap.limited(bytes_max, dirty_bytes, budget.deadline, || {
            let result = work(self);
            // Many open snapshots must not fill the budget with their page caches.
            if !is_writable && self.is_in_transaction() && !share.is_within_allowance() {
                self.connection.release_memory()?;
            }
            result
        });
        let held_bytes = heap.bytes() + lock(&self.file).dirty_bytes();
        let cause = lock(&self.file).fault.take();
        let result = match (result, cause) {
            (Err(_), _) if budget.is_spent() => Err(Fault::timeout()),
            // Some statements, such as `integrity_check`, turn an I/O error into a row.
            (_, Some(cause)) => Err(cause),
            (Ok(_) | Err(Fault::Refused(_) | Fault::NeedsWrite), _)
                if self.is_in_transaction() && !heap.hold(held_bytes) =>
            {
                Err(Fault::no_memory())
            }
            (result, None) => result,
        };
        lock(&self.context).is_spoiled |= matches!(result, Err(Fault::Fatal(_) | Fault::Failed(_)));
        result
    }

    /// Runs one statement, and updates the counters.
    pub fn execute(&self, statement: &Statement, counters: &mut Counters) -> Result<Rows, Fault> {
        lock(&self.context).counters = *counters;
        vfs::set_last_insert_rowid(&self.connection, counters.last_insert_rowid);
        let sql = statement.sql.trim_end_matches(|c: char| c == ';' || c.is_ascii_whitespace());
        let result = self.with_prepared(sql, |prepared| {
            if !prepared.readonly() && !lock(&self.file).is_writable {
                return Err(Fault::NeedsWrite);
            }
            Ok((self.query(prepared, &statement.parameters)?, !prepared.readonly()))
        });
        let (mut rows, has_written) = match (result, lock(&self.context).denial.take()) {
            (Err(Fault::Refused(Error::Statement(code, _))), Some(reason)) => Err(refusal(code, reason)),
            (result, _) => result,
        }?;
        if has_written && text::counts_changes(sql) {
            counters.changes = self.connection.changes();
            counters.total_changes += counters.changes;
        }
        counters.last_insert_rowid = self.connection.last_insert_rowid();
        (rows.changes, rows.last_insert_rowid) = (counters.changes, counters.last_insert_rowid);
        Ok(rows)
    }

    /// Runs a statement of a migration, which may not end the transaction. Returns whether it disabled foreign keys.
    pub fn execute_migration(&self, sql: &str, counters: &mut Counters) -> Result<bool, Fault> {
        // A short statement never reaches the progress handler.
        if lock(&self.context).budget.is_spent() {
            return Err(Fault::timeout());
        }
        if matches!(Kind::of(sql), Kind::Begin | Kind::BeginDeferred | Kind::Commit | Kind::Rollback) {
            return Err(refusal(ffi::SQLITE_AUTH, guard::TRANSACTION_IN_MIGRATION.to_owned()));
        }
        lock(&self.context).foreign_keys_setting = None;
        lock(&self.context).is_spoiled = true;
        lock(&self.context).is_migration = true;
        // A cached statement would skip the authoriser.
        self.connection.flush_prepared_statement_cache();
        let result = self.execute(&Statement::new(sql, Vec::new()), counters);
        lock(&self.context).is_migration = false;
        result?;
        let setting = lock(&self.context).foreign_keys_setting;
        if let Some(is_enforced) = setting {
            self.enforce_foreign_keys(is_enforced)?;
        }
        Ok(setting == Some(false))
    }

    /// Unlike the pragma, this works inside a transaction.
    pub fn enforce_foreign_keys(&self, is_enforced: bool) -> Result<(), Fault> {
        Ok(self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_enforced).map(drop)?)
    }

    /// Returns what the finished transaction has changed.
    pub fn take_commit(&self) -> Result<Commit, Fault> {
        let commit = lock(&self.file).take_commit(self.limits.transaction_bytes);
        lock(&self.context).is_spoiled |= !matches!(commit, Ok(Commit::Pages { changes_schema: false, .. }));
        commit
    }

    fn with_prepared<T: Default>(
        &self,
        sql: &str,
        work: impl FnOnce(&mut rusqlite::Statement<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        // `prepare` recurses once for each further statement in its text, so it never gets more than one.
        if sql.len() <= CACHED_SQL_BYTES_MAX && !sql.contains(';') {
            return match self.connection.prepare_cached(sql) {
                Err(rusqlite::Error::Empty) => Ok(T::default()),
                prepared => work(&mut *prepared?),
            };
        }
        let mut batch = Batch::new(&self.connection, sql);
        let Some(mut prepared) = batch.next()? else { return Ok(T::default()) };
        if !matches!(batch.next(), Ok(None)) {
            return Err(refusal(
                ffi::SQLITE_MISUSE,
                "the text has several statements; run one at a time".to_owned(),
            ));
        }
        work(&mut prepared)
    }

    fn query(&self, prepared: &mut rusqlite::Statement<'_>, parameters: &[Value]) -> Result<Rows, Fault> {
        let (expected, given) = (prepared.parameter_count(), parameters.len());
        if expected != given {
            return Err(refusal(
                ffi::SQLITE_RANGE,
                format!("the statement has {expected} parameters, but got {given}"),
            ));
        }
        for (position, value) in (1_usize..).zip(parameters) {
            match value {
                Value::Null => prepared.raw_bind_parameter(position, Null),
                Value::Integer(number) => prepared.raw_bind_parameter(position, *number),
                Value::Real(number) => prepared.raw_bind_parameter(position, *number),
                Value::Text(text) => prepared.raw_bind_parameter(position, text.as_str()),
                Value::Blob(bytes) => prepared.raw_bind_parameter(position, bytes.as_slice()),
            }?;
        }
        let (is_read_only, column_count) = (prepared.readonly(), prepared.column_count());
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let mut cursor = prepared.raw_query();
        while let Some(row) = cursor.next()? {
            let mut values = Vec::with_capacity(column_count);
            let earlier_bytes = bytes;
            bytes += size_of::<Vec<Value>>();
            for column in 0..column_count {
                let (value, value_bytes) = from_sqlite(row.get_ref(column)?);
                bytes += size_of::<Value>() + value_bytes;
                if bytes as u64 > self.limits.result_bytes {
                    let kib = self.limits.result_bytes >> 10;
                    let error = Error::Statement(
                        ffi::SQLITE_TOOBIG,
                        format!("the result exceeds {kib} KiB; add a LIMIT"),
                    );
                    // A statement with `RETURNING` has made its changes already.
                    return Err(if is_read_only { Fault::Refused(error) } else { Fault::Fatal(error) });
                }
                values.push(value);
            }
            heap::count_other(bytes - earlier_bytes)?;
            rows.push(values);
        }
        drop(cursor);
        let columns =
            (0..prepared.column_count()).map(|column| prepared.column_name(column).map(str::to_owned));
        Ok(Rows { columns: columns.collect::<Result<_, _>>()?, rows, ..Rows::default() })
    }
}

fn refusal(code: i32, message: String) -> Fault {
    Fault::Refused(Error::Statement(code, message))
}

fn from_sqlite(value: ValueRef<'_>) -> (Value, usize) {
    match value {
        ValueRef::Null => (Value::Null, 0),
        ValueRef::Integer(number) => (Value::Integer(number), 0),
        ValueRef::Real(number) => (Value::Real(number), 0),
        ValueRef::Text(bytes) => {
            let text = String::from_utf8_lossy(bytes).into_owned();
            let length = text.len();
            (Value::Text(text), length)
        }
        ValueRef::Blob(bytes) => (Value::Blob(bytes.to_vec()), bytes.len()),
    }
}
