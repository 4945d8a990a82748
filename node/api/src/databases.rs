//! Measurements of SQLite databases.

use orbweave_model::WorkloadName;

/// A node's measurements of a database that it uses, or of its copy of a mirrored one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseMetrics {
    /// The workload that owns the database.
    pub workload: WorkloadName,
    /// The namespace of that workload.
    pub namespace: String,
    /// Its name in the manifest.
    pub name: String,
    /// The size of its pages in use.
    pub used_bytes: Option<u64>,
    /// The size to which it can grow.
    pub limit_bytes: Option<u64>,
    /// Whether its store lacks a part of it.
    pub is_damaged: Option<bool>,
    /// For a copy, the time up to which it has all transactions.
    pub mirror_as_of_ms: Option<u64>,
}
