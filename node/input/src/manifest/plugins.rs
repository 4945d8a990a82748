//! The `uses.plugins` field of a service.

use crate::manifest::field;
use orbweave_model::uses::{PLUGINS_MAX, PluginInterface};
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Names of interfaces without their versions, such as `acme:sensor/thermometer`.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
pub struct PluginInterfaces(#[schemars(length(max = PLUGINS_MAX))] Vec<String>);

impl PluginInterfaces {
    /// Returns the names of the interfaces.
    pub fn names(&self) -> &[String] {
        &self.0
    }

    /// Returns the labels of the nodes that offer the interfaces.
    pub fn labels(&self) -> Vec<String> {
        self.0.iter().filter_map(|name| name.parse().ok()).map(|name: PluginInterface| name.label()).collect()
    }
}

impl<'de> Deserialize<'de> for PluginInterfaces {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let mut interfaces: Vec<PluginInterface> = field::parsed_list(d)?.unwrap_or_default();
        interfaces.sort();
        interfaces.dedup();
        if interfaces.len() > PLUGINS_MAX {
            let given = interfaces.len();
            return Err(D::Error::custom(format!(
                "too many plugins: {given}, but the limit is {PLUGINS_MAX}"
            )));
        }
        Ok(Self(interfaces.iter().map(ToString::to_string).collect()))
    }
}
