//! What the admin API says of what a workload may use of the world outside the mesh.

use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a workload may use, as its manifest grants it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UsesView {
    /// What `wasi:config` answers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
    /// Where it may send HTTP requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub http: Vec<String>,
    /// Where it may connect over TCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tcp: Vec<String>,
    /// Its key-value stores by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keyvalue: BTreeMap<String, StoreView>,
    /// Its containers of objects by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blobstore: BTreeMap<String, ContainerView>,
    /// Its folders and files by the paths that guests know.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, FileView>,
    /// Its secrets, each with the hosts that see it; without any it reads the value itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Vec<String>>,
}

/// A key-value store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreView {
    /// Its server; none for one in the memory of each node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The name of its login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// A container of objects: in the mesh, in a folder of the node, or in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContainerView {
    /// Of one that nodes of the mesh keep: the bytes that it may hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<u64>,
    /// The name of the folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// The address of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<String>,
    /// The region of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The name of its login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// A scratch folder, or files that came with the component.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileView {
    /// What a scratch folder may hold; none for files of the component, which are only read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch_bytes: Option<u64>,
}

/// How far the migration of a store is on one node that runs its workload.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MigrationView {
    /// The node's name.
    pub node: String,
    /// How far it is.
    pub state: MigrationState,
    /// Keys that are copied, by all nodes.
    pub keys: u64,
    /// Their values.
    pub bytes: u64,
    /// The longest time for which this node held operations back.
    pub paused_ms: u64,
    /// What is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The states of a migration, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
pub enum MigrationState {
    /// The node is not alive.
    Down,
    /// It did not answer, or has not heard of it.
    #[default]
    Unknown,
    /// It tries the providers.
    Checking,
    /// It can use them.
    Checked,
    /// It waits for the other nodes.
    Gathering,
    /// Keys are copied.
    Copying,
    /// The old provider holds.
    Cancelled,
    /// The new provider holds.
    Moved,
}

/// An external provider that fails on one node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[cbor(map)]
pub struct OutageView {
    /// The workload that uses it.
    #[n(0)]
    pub workload: WorkloadName,
    /// `keyvalue.NAME` or `blobstore.NAME`.
    #[n(1)]
    pub name: String,
    /// Its address.
    #[n(2)]
    pub provider: String,
    /// The name of the node.
    #[n(3)]
    pub node: String,
    /// The time of the first failure, in milliseconds since 1970.
    #[n(4)]
    pub since_ms: u64,
    /// The last error.
    #[n(5)]
    pub reason: String,
}
