//! The `compose` field of a service.

use schemars::JsonSchema;
use serde::Deserialize;

/// TODO
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
pub struct Composition {}
