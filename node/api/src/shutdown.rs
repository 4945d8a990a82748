//! The response of `POST /v1/shutdown`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Confirms that the node is shutting down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ShutdownResponse {
    /// How long the node keeps serving before it leaves the mesh, in milliseconds (`--shutdown-delay`).
    pub delay_ms: u64,
}

impl ShutdownResponse {
    /// Creates the response of a node that keeps serving for `delay`.
    pub fn new(delay: Duration) -> Self {
        Self { delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX) }
    }
}
