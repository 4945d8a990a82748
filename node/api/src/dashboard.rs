//! The request and response of `POST /v1/dashboard`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A request to open the dashboard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DashboardRequest {
    /// Whether the dashboard gets full access instead of read-only access.
    #[serde(default)]
    pub may_change: bool,
}

/// The dashboard's address and credentials. Its URL is `http://ADDRESS/#token=TOKEN`, or
/// `http://ADDRESS/#code=CODE` for one-time use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DashboardResponse {
    /// The loopback address of the dashboard.
    pub address: SocketAddr,
    /// The bearer token for the dashboard.
    pub token: String,
    /// A one-time login code, valid for one minute. Use it instead of the token where other users may see the
    /// URL.
    pub code: String,
}

impl DashboardResponse {
    #[doc(hidden)]
    pub fn new(address: SocketAddr, token: String, code: String) -> Self {
        Self { address, token, code }
    }
}
