//! The effects of revoking a key.

use orbweave_model::PublicKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response of `GET /v1/keys/{key}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyReport {
    /// Whether the node knows no role, member or record of the key.
    pub is_unknown: bool,
    /// Whether the key is revoked already.
    pub is_revoked: bool,
    /// The records that depend on the key, or that its revocation has stopped.
    pub dependents: Vec<Dependent>,
    /// The nodes of this zone whose certificates depend on it.
    pub certified_nodes: Vec<String>,
    /// The keys that may still operate after the revocation.
    pub operators: Vec<PublicKey>,
    /// The keys that may still publish.
    pub publishers: Vec<PublicKey>,
    /// The keys that may still admit nodes and set quotas.
    pub admitters: Vec<PublicKey>,
}

/// The kind of a [`Dependent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum DependentKind {
    /// A workload that is not deleted.
    Workload,
    /// A deleted workload whose data is kept, or a shared store.
    KeptData,
    /// A secret with a value.
    Secret,
    /// The cordon or drain of a node.
    Cordon,
    /// The quota of a namespace.
    Quota,
    /// A deleted workload. Without its record an older generation would return.
    DeletedWorkload,
    /// A deleted secret.
    DeletedSecret,
}

/// A record that depends on a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Dependent {
    /// Its kind.
    pub kind: DependentKind,
    /// Its name for people.
    pub name: String,
    /// The record's key.
    pub record_key: String,
    /// The record's date.
    pub signed_ms: u64,
    /// The record's body. Empty for workloads: reading a specification needs the right to make changes.
    pub body: Vec<u8>,
    /// Whether the record's signature depends on the key.
    pub as_author: bool,
    /// Whether the workload's release depends on the key.
    pub as_publisher: bool,
    /// Whether the workload is stopped, or the secret withheld, already.
    pub is_stopped: bool,
    /// Whether the mesh keeps data for the workload.
    pub has_data: bool,
    /// The workloads that name the secret.
    pub used_by: Vec<String>,
}
