//! The `reuse` field of a service.

use orbweave_model::uses::InstanceReuse;
use schemars::JsonSchema;
use serde::Deserialize;

/// TODO
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
pub struct Reuse(bool);

impl Reuse {
    /// Returns the limits on reuse, or `None` if it is off.
    pub fn limits(&self) -> Option<InstanceReuse> {
        self.0.then_some(InstanceReuse { instances_max: 16, requests_max: 1_000, idle_ms: 30_000 })
    }
}
