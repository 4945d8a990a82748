//! Secrets in the admin API. No route answers a value.

use minicbor::{Decode, Encode};
use orbweave_model::{PublicKey, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretView {
    /// Its name.
    pub name: String,
    /// Counts up with each change.
    pub version: u64,
    /// Whether the last change deleted it.
    pub deleted: bool,
    /// When that was.
    pub changed_ms: u64,
    /// The node where it was set.
    pub set_on: String,
    /// Whether the node that is asked has this version.
    pub here: bool,
    /// The workloads that name it.
    pub used_by: Vec<WorkloadName>,
}

/// The copies of a secret's value: an item of `GET /v1/secrets/copies`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretCopies {
    /// The secret.
    pub name: String,
    /// Copies on the disks of reachable nodes.
    pub copies: u32,
    /// Three, or the number of nodes that can keep one.
    pub wanted: u32,
    /// The names of the nodes that have one.
    pub nodes: Vec<String>,
    /// The revoked key because of which workloads do not get the value.
    pub revoked: Option<PublicKey>,
}

/// A secret that would lose a copy if a node stopped now.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRisk {
    /// The secret.
    pub name: String,
    /// Copies that would remain.
    pub other_copies: u32,
    /// Whether the mesh will make another copy.
    pub waiting_helps: bool,
}

/// The body of `POST /v1/secrets`, in CBOR.
#[derive(Encode, Decode)]
#[cbor(map)]
pub struct SetSecret {
    /// The signed record.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub record: Vec<u8>,
    /// The salt and the value whose hash it names.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub salted: Vec<u8>,
}
