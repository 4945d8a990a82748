//! Admin API types for secrets. No route returns a secret's value.

use minicbor::{Decode, Encode};
use orbweave_model::{PublicKey, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The metadata of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretView {
    /// The secret's name.
    pub name: String,
    /// The version number, which increases with each change.
    pub version: u64,
    /// Whether the last change deleted the secret.
    pub deleted: bool,
    /// The time of the last change, in milliseconds since the Unix epoch.
    pub changed_ms: u64,
    /// The node on which the secret was set.
    pub set_on: String,
    /// Whether the responding node has this version.
    pub here: bool,
    /// The workloads that reference the secret.
    pub used_by: Vec<WorkloadName>,
}

/// The copies of a secret's value: an item of `GET /v1/secrets/copies`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretCopies {
    /// The secret's name.
    pub name: String,
    /// Number of copies on the disks of reachable nodes.
    pub copies: u32,
    /// Target number of copies: three, or the number of nodes that can store one if that is lower.
    pub wanted: u32,
    /// The names of the nodes that have a copy.
    pub nodes: Vec<String>,
    /// The revoked key that causes the value to be withheld from workloads.
    pub revoked: Option<PublicKey>,
}

/// A secret that would lose a copy if a node stopped now.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRisk {
    /// The secret's name.
    pub name: String,
    /// Number of copies that would remain.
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
    /// The salt and the value, whose hash is in the record.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub salted: Vec<u8>,
}
