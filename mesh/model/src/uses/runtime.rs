//! Settings that determine how nodes run a workload's component.

use minicbor::{Decode, Encode};

/// The node label that marks support for plugins, stubs, programs, stripped route prefixes, requests to routes
/// or to any public host, output directories, and the interfaces of Spin.
pub const EXTENSIONS_LABEL: &str = "orbweave.dev/extensions";
/// The prefix of the node labels that advertise an interface of a plugin.
pub const PLUGIN_LABEL_PREFIX: &str = "orbweave.dev/plugin/";
/// Maximum number of plugin interfaces per workload.
pub const PLUGINS_MAX: usize = 8;

/// The limits within which a replica handles several calls with one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct InstanceReuse {
    /// Maximum number of idle instances that a replica keeps.
    #[n(0)]
    pub instances_max: u32,
    /// Number of calls after which an instance is discarded.
    #[n(1)]
    pub requests_max: u32,
    /// Time after which an idle instance is released, in milliseconds.
    #[n(2)]
    pub idle_ms: u64,
}

/// The settings for adding replicas under load. The specification's replica count is the minimum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Autoscale {
    /// Maximum number of replicas.
    #[n(0)]
    pub replicas_max: u32,
    /// The share of their `concurrency` that replicas should use.
    #[n(1)]
    pub target_load_percent: u32,
    /// Time for which a replica must have been unnecessary before it is removed, in milliseconds.
    #[n(2)]
    pub down_after_ms: u64,
}
