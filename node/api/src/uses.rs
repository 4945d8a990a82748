//! Admin API types for the external resources that a workload may use.

use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The resources that a workload's manifest allows it to use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UsesView {
    /// The values provided through `wasi:config`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
    /// The allowed destinations of HTTP requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub http: Vec<String>,
    /// The allowed destinations of TCP connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tcp: Vec<String>,
    /// The workload's key-value stores, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keyvalue: BTreeMap<String, StoreView>,
    /// The workload's object containers, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blobstore: BTreeMap<String, ContainerView>,
    /// The workload's directories and files, by their path in the guest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, FileView>,
    /// The workload's secrets, each with the hosts that it may be sent to. If there are no hosts, the
    /// workload reads the value directly.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Vec<String>>,
}

/// A key-value store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreView {
    /// The URL of the store's server; `None` for a store in each node's memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The name of the secret that holds the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// A container of objects, stored in the mesh, in a directory on the node, or in an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContainerView {
    /// The size limit in bytes, if the container is stored in the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<u64>,
    /// The name of the directory, if the container is stored in a directory on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// The address of the S3 bucket, if the container is stored in S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<String>,
    /// The region of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The name of the secret that holds the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// A scratch directory, or files bundled with the component.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileView {
    /// The size limit of a scratch directory in bytes; `None` for bundled files, which are read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch_bytes: Option<u64>,
}

/// The progress of a store migration on one node that runs the workload.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MigrationView {
    /// The node's name.
    pub node: String,
    /// The state of the migration on the node.
    pub state: MigrationState,
    /// Number of keys copied by all nodes together.
    pub keys: u64,
    /// Total size of the copied values in bytes.
    pub bytes: u64,
    /// The longest time for which this node paused operations, in milliseconds.
    pub paused_ms: u64,
    /// A description of the migration's problem on this node, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The states of a migration, in order of progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
pub enum MigrationState {
    /// The node is not alive.
    Down,
    /// The node did not respond, or has not yet learned of the migration.
    #[default]
    Unknown,
    /// The node is testing whether it can use the providers involved in the migration.
    Checking,
    /// The node has confirmed that it can use the providers involved in the migration.
    Checked,
    /// The node is waiting for the workload's other nodes before the copy starts.
    Gathering,
    /// Keys are being copied.
    Copying,
    /// The migration was cancelled, and the old provider stays in use.
    Cancelled,
    /// The migration is complete, and the new provider is in use.
    Moved,
}

/// An outage of an external provider on one node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[cbor(map)]
pub struct OutageView {
    /// The workload that uses the provider.
    #[n(0)]
    pub workload: WorkloadName,
    /// The affected store or container, written as `keyvalue.NAME` or `blobstore.NAME`.
    #[n(1)]
    pub name: String,
    /// The provider's address.
    #[n(2)]
    pub provider: String,
    /// The name of the node that cannot reach the provider.
    #[n(3)]
    pub node: String,
    /// The time of the first failure, in milliseconds since the Unix epoch.
    #[n(4)]
    pub since_ms: u64,
    /// The most recent error from accessing the provider.
    #[n(5)]
    pub reason: String,
}
