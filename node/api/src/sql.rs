//! SQLite databases. The routes are below `/v1/store-data/{workload}/database`, and take the query parameters
//! `store`, `access` and `setAside` of [the other stores](crate::store_data).
//!
//! | route | query | body |
//! |---|---|---|
//! | `GET` | `verify`, `applied`, `newest`, `copyOf` | responds with a [`DatabaseInfo`] |
//! | `GET /file` | `copyOf` | responds with one version, as an SQLite file |
//! | `POST /file` | `replace`, `migrations`, `restore` | an SQLite file that replaces the database; responds with an [`ImportResult`], and after a 504 may have been applied |
//! | `POST /statements` | `readOnly` | a [`SqlBatch`] per line; responds with a [`SqlReply`] per line |
//!
//! One request for `/statements` is one connection to the database. It lasts until either body ends, which rolls
//! back an open transaction.

use orbweave_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Growth beyond its limit that deletions can cause in a database, and that an import therefore tolerates.
pub const FILE_EXCESS_BYTES_MAX: u64 = 64 << 10;

/// The state of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseInfo {
    /// The size of its SQLite file, including free pages.
    pub file_bytes: u64,
    /// The limit of that size, which is lower than that of the store.
    pub file_bytes_max: u64,
    /// Whether it has never had a table.
    pub empty: bool,
    /// For a mirror, the time since its version is known to have been current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_age_ms: Option<u64>,
    /// With `verify`, a key of the database that its store has lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_key: Option<String>,
    /// With `applied`, the migrations that have run, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub migrations: Vec<AppliedMigration>,
    /// With `newest` or `copyOf`, the node whose whole copy this describes, unless it is this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<CopyHolder>,
    /// With `newest`, the names of the nodes with a mirror that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached_nodes: Vec<String>,
}

/// A migration that has run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedMigration {
    /// The name of its file.
    pub name: String,
    /// The checksum of its statements.
    pub checksum: String,
}

/// A node that has a whole copy of a mirrored database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopyHolder {
    /// The node's ID.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
}

/// What an import does about migrations that its file does not list. By default, it refuses the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MissingMigrations {
    /// Run them after the import.
    Run,
    /// Record them as applied, as a part of the import.
    Record,
}

/// The result of an import that has replaced a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportResult {
    /// The migrations that have run, or were recorded.
    pub migrations: Vec<String>,
    /// The reason why the missing migrations could not be run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_error: Option<String>,
    /// The migrations that the former contents had, and that have not run because no deployed revision has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undeployed_migrations: Vec<String>,
    /// The workloads whose migrations the file may lack, because the node does not have their components.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchecked_workloads: Vec<String>,
}

/// Statements to run in order. Each gets a reply, and those after a failure are skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SqlBatch {
    /// The statements, one in each string.
    pub statements: Vec<String>,
    /// The time limit of each statement. The default is one minute, and the maximum one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The signed record for the audit log, in Base64. Only the node's owner may omit it, with `readOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<String>,
}

/// One line of the response to a connection's statements.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum SqlReply {
    /// The statement succeeded.
    Result(SqlResult),
    /// The statement failed.
    Error(SqlError),
    /// The node has closed the connection, for this reason. A running statement may have been applied.
    Closed(String),
}

/// The result of a statement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SqlResult {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<SqlValue>>,
    /// The number of rows that an `INSERT`, `UPDATE` or `DELETE` changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<u64>,
    /// Whether a transaction is open, so that the changes are not committed yet.
    pub in_transaction: bool,
    /// For a mirror, the time since the version that was read is known to have been current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_age_ms: Option<u64>,
}

/// A value in a row.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum SqlValue {
    /// SQL's `NULL`.
    Null,
    /// An integer of 64 bits.
    Integer(i64),
    /// A finite floating-point number.
    Real(f64),
    /// Text.
    Text(String),
    /// A blob.
    Blob {
        /// Its bytes, in hexadecimal.
        hex: String,
    },
    /// A floating-point number that JSON lacks.
    Infinite {
        /// `Inf` or `-Inf`.
        real: String,
    },
}

/// The failure of a statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SqlError {
    /// The kind of failure, which determines its effect.
    pub kind: SqlErrorKind,
    /// A description.
    pub message: String,
    /// Whether a transaction still needs a `COMMIT` or a `ROLLBACK`.
    pub in_transaction: bool,
}

/// The kind of a statement's failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SqlErrorKind {
    /// SQLite or the node refused the statement.
    Refused,
    /// The statement writes, and the connection may only read. It did not run.
    ReadOnly,
    /// The database is at its limit. The transaction was not applied.
    Full,
    /// The transaction was not applied, and can be repeated.
    Unavailable,
    /// The transaction may or may not have been committed.
    #[serde(other)]
    Indeterminate,
}
