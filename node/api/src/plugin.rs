//! The plugins that nodes offer: the response of `GET /v1/plugins`.

use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An interface that a native process serves on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PluginView {
    /// The interface's name. If the state is `Unknown`, a long name may be cut, and then ends in `…`.
    pub interface: String,
    /// The node's name.
    pub node: String,
    /// The path of the plugin's socket on that node, unless the state is `Unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<String>,
    /// The plugin's state.
    pub state: PluginState,
    /// The cause of a state other than `Ready`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The workloads whose manifests grant the interface.
    pub granted_to: Vec<WorkloadName>,
}

/// The state of a plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PluginState {
    /// The plugin accepts connections.
    Ready,
    /// The plugin accepts no connections, or its last call failed less than a minute ago.
    Failing,
    /// The node did not respond.
    Unknown,
}
