//! Links a workload's imports to the node's plugins, and checks the workload's grant on each call.

use super::NodeProviders;
use crate::plugins::PluginHealth;
use crate::runtime_context::with_runtime_context;
use orbweave_model::uses::{DatabaseKind, Uses};
use orbweave_wasm::{Answer, Answered, ImportedFunction, Link};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

#[doc(hidden)]
impl NodeProviders {
    /// Returns the links from a workload's imports to plugins. Must be called within a tokio runtime, whose timers
    /// and sockets the calls then use.
    pub fn plugin_links(&self, workload: &str, uses: &Uses) -> Vec<Link> {
        // A new grant does not restart replicas, so a plugin must already take the place of a stub.
        let is_granted_database = |interface: &str| {
            interface.starts_with("wasmcloud:postgres/") && uses.has_database(DatabaseKind::Postgres)
        };
        let instead_of_stubs = (self.0.plugins.interfaces())
            .filter(|interface| uses.stubs_unknown_imports == Some(true) && !is_granted_database(interface));
        let interfaces: BTreeSet<&String> = uses.plugins.iter().chain(instead_of_stubs).collect();
        let link = |interface: &String| Link {
            import: interface.clone(),
            answer: Arc::new(PluginCaller {
                providers: self.clone(),
                workload: workload.to_owned(),
                interface: interface.clone(),
                runtime: Handle::current(),
            }),
        };
        interfaces.into_iter().map(link).collect()
    }

    /// Checks the health of each plugin of this node.
    pub async fn check_plugins(&self) -> Vec<PluginHealth> {
        self.0.plugins.check_all().await
    }

    /// Returns the interfaces whose plugins have accepted no connection for `duration`. Call this periodically.
    pub async fn plugins_unreachable_for(&self, duration: Duration) -> Vec<String> {
        self.0.plugins.unreachable_for(duration).await
    }
}

/// The handler for one workload's calls to one plugin.
struct PluginCaller {
    providers: NodeProviders,
    workload: String,
    interface: String,
    runtime: Handle,
}

impl PluginCaller {
    fn is_granted(&self) -> bool {
        let grants =
            self.providers.lock_workloads().get(&self.workload).map(|own| own.granted_resources.load());
        grants.is_some_and(|grants| grants.declared_uses.plugins.contains(&self.interface))
    }
}

impl Answer for PluginCaller {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        let name = function.rsplit('.').next().unwrap_or_default().to_owned();
        let function = ImportedFunction { import: self.interface.clone(), name, has_results: false };
        self.call_import(Arc::new(function), params, within)
    }

    fn call_import(&self, function: Arc<ImportedFunction>, params: Vec<u8>, within: Duration) -> Answered {
        let Self { workload, interface, .. } = self;
        let plugin = match self.providers.0.plugins.get(interface) {
            _ if !self.is_granted() => {
                Err(format!("`uses.plugins` of {workload} does not grant {interface}"))
            }
            Some(plugin) => Ok(plugin),
            None => Err(format!("this node has no plugin for {interface}")),
        };
        with_runtime_context(&self.runtime, async move { plugin?.call(&function, &params, within).await })
    }
}
