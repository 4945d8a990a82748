//! An instance's database connections, and the limits on the host memory that they use.

use super::leftovers::Leftover;
use orbweave_model::Hash;
use orbweave_sql::{postgres, sqlite};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use wasmtime::component::ResourceTable;

/// Maximum number of connections and connection builders of one instance.
const HANDLES_MAX: usize = 64;
/// Maximum size of an instance's running statements and unread rows. A single one may be larger.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// Maximum size of an instance's prepared statements.
const PREPARED_BYTES_MAX: usize = 1 << 20;
/// The size that is added for each running or prepared statement.
const STATEMENT_OVERHEAD_BYTES: usize = 256;

/// The state that an instance has once it uses a database.
#[derive(Default)]
pub(crate) struct SqlState {
    /// Each handle holds a clone.
    handles: Arc<()>,
    pending_bytes: Arc<AtomicUsize>,
    /// The connection of the interfaces that have no handles.
    pub implicit_connection: Option<Arc<dyn postgres::Connection>>,
    prepared_by_token: BTreeMap<String, String>,
    prepared_bytes: usize,
}

/// Counts a handle against the instance's limit, until it is dropped.
pub(crate) struct HandlePermit(#[expect(dead_code, reason = "held to be dropped")] Arc<()>);

/// A guest's SQLite connection.
pub(crate) struct SqliteHandle {
    pub connection: Arc<dyn sqlite::Connection>,
    /// `changes()` and `last_insert_rowid()` after the last successful statement.
    pub counters: Arc<Mutex<(u64, i64)>>,
    pub _permit: HandlePermit,
}

/// A guest's PostgreSQL connection.
pub(crate) struct PostgresHandle {
    pub connection: Arc<dyn postgres::Connection>,
    pub _permit: HandlePermit,
}

/// Counts a running statement, and later its rows, against the instance's limit.
pub(crate) struct PendingBytes {
    total: Arc<AtomicUsize>,
    own: usize,
}

impl SqlState {
    pub(crate) fn admit_handle(&self) -> Result<HandlePermit, String> {
        if Arc::strong_count(&self.handles) > HANDLES_MAX {
            return Err(format!("the instance has {HANDLES_MAX} database connections: drop some first"));
        }
        Ok(HandlePermit(Arc::clone(&self.handles)))
    }

    /// Admits a statement whose text and parameters have `bytes`.
    pub(crate) fn admit_statement(&self, bytes: usize) -> Result<PendingBytes, String> {
        let mut pending = PendingBytes { total: Arc::clone(&self.pending_bytes), own: 0 };
        pending.resize(bytes.saturating_add(STATEMENT_OVERHEAD_BYTES))?;
        Ok(pending)
    }

    /// Keeps a statement, and returns its token. The token is not the text, because a guest may pass it to clients.
    pub(crate) fn prepare(&mut self, sql: &str) -> Result<String, String> {
        let token = Hash::of(sql.as_bytes()).to_string();
        if !self.prepared_by_token.contains_key(&token) {
            let bytes = self.prepared_bytes + sql.len() + STATEMENT_OVERHEAD_BYTES;
            if bytes > PREPARED_BYTES_MAX {
                let max_mib = PREPARED_BYTES_MAX >> 20;
                return Err(format!(
                    "the instance's prepared statements exceed {max_mib} MiB: pass values as parameters"
                ));
            }
            self.prepared_bytes = bytes;
            self.prepared_by_token.insert(token.clone(), sql.to_owned());
        }
        Ok(token)
    }

    pub(crate) fn prepared(&self, token: &str) -> Option<String> {
        self.prepared_by_token.get(token).cloned()
    }

    /// Ends the transactions and sessions of a call. The handles stay valid, because guests keep them in globals.
    pub(super) fn end_call(&mut self, table: &mut ResourceTable) -> Result<(), Leftover> {
        if self.pending_bytes.load(Relaxed) > 0 {
            return Err(Leftover::SqlStatement);
        }
        // The next call must not fail because of handles that were never collected.
        if Arc::strong_count(&self.handles) > HANDLES_MAX / 2 || self.prepared_bytes > PREPARED_BYTES_MAX / 2
        {
            return Err(Leftover::SqlHandles);
        }
        self.implicit_connection = None;
        for handle in table.iter_mut() {
            if let Some(handle) = handle.downcast_ref::<SqliteHandle>() {
                handle.connection.abandon_transaction();
            } else if let Some(handle) = handle.downcast_ref::<PostgresHandle>() {
                handle.connection.end_session();
            }
        }
        Ok(())
    }
}

impl PendingBytes {
    /// Changes the size. The instance's host functions never run in parallel.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), String> {
        let others = self.total.load(Relaxed).saturating_sub(self.own);
        if others > 0 && others.saturating_add(bytes) > PENDING_BYTES_MAX {
            return Err(format!(
                "the instance's running statements and unread rows exceed {} MiB: read or drop earlier results \
                 first",
                PENDING_BYTES_MAX >> 20
            ));
        }
        self.total.fetch_add(bytes, Relaxed);
        self.total.fetch_sub(std::mem::replace(&mut self.own, bytes), Relaxed);
        Ok(())
    }
}

impl Drop for PendingBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.own, Relaxed);
    }
}
