//! Admin API types for secrets. No route returns a secret's value.

use crate::finding::{Finding, format_names};
use minicbor::{Decode, Encode};
use orbweave_model::{PublicKey, Wall, WorkloadName};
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
    /// Whether the responding node stores the value of this version of the secret.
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
    /// Target number of copies: three, or the number of nodes that can store one if that is lower. Zero
    /// for a secret that only another leaf has, whose copies are not counted.
    pub wanted: u32,
    /// The names of the nodes that have a copy.
    pub nodes: Vec<String>,
    /// The revoked key, if a revocation causes the secret's value to be withheld from workloads.
    pub revoked: Option<PublicKey>,
    /// The conditions that a node must meet to receive the value.
    #[serde(default)]
    pub requires: orbweave_model::Selector,
}

/// The history of a secret: an item of `GET /v1/secrets/changes`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretChanges {
    /// The secret's name.
    pub name: String,
    /// The changes that were overridden by one whose author had not seen them. The next change clears the list.
    pub lost: Vec<SecretChangeView>,
    /// The version number for the next change.
    pub next_version: u64,
    /// The field that lists the earlier changes in the record of the next one: CBOR, in Base64.
    pub next_lineage: String,
}

/// A change to a secret.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretChangeView {
    /// The version number that it set.
    pub version: u64,
    /// Whether it deleted the secret.
    pub deleted: bool,
    /// Its time, in milliseconds since the Unix epoch.
    pub changed_ms: u64,
    /// The node on which it was made.
    pub set_on: String,
}

impl SecretChangeView {
    fn describe(&self) -> String {
        let what = if self.deleted { "the deletion".to_owned() } else { format!("version {}", self.version) };
        format!("{what} on {} at {} UTC", self.set_on, Wall(self.changed_ms))
    }

    /// Reports the changes that this one, which is in effect, has overridden.
    pub fn conflict_finding(&self, name: &str, lost: &[Self]) -> Finding {
        let (current, lost) = (self.describe(), lost.iter().map(Self::describe).collect::<Vec<_>>());
        let fix = match name.strip_suffix(".tls") {
            Some(certificate) => {
                format!(
                    "change the certificate {certificate} again, with `orbweave cert add` or `orbweave cert order`"
                )
            }
            None => format!(
                "set the right value with `orbweave secret set {name}`, or delete it with `orbweave secret rm {name}`"
            ),
        };
        // The name comes first, because it decides which users see the finding.
        let what = format!(
            "{name} is a secret with concurrent changes: {current} is in effect, and not {}",
            format_names(&lost)
        );
        Finding::warning("secret-conflict", what, fix)
    }
}

/// A secret that would lose a copy if a node stopped now.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretAtRisk {
    /// The secret's name.
    pub name: String,
    /// Number of copies of the secret that would remain on other nodes.
    pub other_copies: u32,
    /// Whether the mesh will automatically make another copy of the secret. If so, waiting removes the risk.
    pub waiting_helps: bool,
}

/// The body of `POST /v1/secrets`, in CBOR.
#[derive(Encode, Decode)]
#[cbor(map)]
pub struct SetSecret {
    /// The secret's signed record.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub record: Vec<u8>,
    /// A salt together with the secret's value. The signed record contains the hash of these bytes.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub salted: Vec<u8>,
}
