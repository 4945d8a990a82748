//! The `uses.plugins` field of a service.

use schemars::JsonSchema;
use serde::Deserialize;

/// TODO
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
pub struct PluginInterfaces(Vec<String>);

impl PluginInterfaces {
    /// Returns the names of the interfaces.
    pub fn names(&self) -> &[String] {
        &self.0
    }

    /// Returns the labels of the nodes that offer the interfaces.
    pub fn labels(&self) -> Vec<String> {
        Vec::new()
    }
}
