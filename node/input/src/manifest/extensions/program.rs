//! The `args` field of a service.

use orbweave_model::uses::ProgramUse;
use schemars::JsonSchema;
use serde::Deserialize;

/// TODO
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
pub struct Arguments(Vec<String>);

impl Arguments {
    /// Converts the arguments for the workload's record.
    pub fn to_settings(&self) -> ProgramUse {
        ProgramUse { arguments: self.0.clone() }
    }
}
