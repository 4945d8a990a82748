//! The request and response of `POST /v1/dashboard`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Asks for the dashboard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DashboardRequest {
    /// Whether the page may also change something.
    #[serde(default)]
    pub may_change: bool,
}

/// Where the dashboard is: `http://ADDRESS/#token=TOKEN`, or once `http://ADDRESS/#code=CODE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DashboardResponse {
    /// On loopback.
    pub address: SocketAddr,
    /// What opens it.
    pub token: String,
    /// What opens it once, within a minute: it may be seen by others.
    pub code: String,
}

impl DashboardResponse {
    #[doc(hidden)]
    pub fn new(address: SocketAddr, token: String, code: String) -> Self {
        Self { address, token, code }
    }
}
