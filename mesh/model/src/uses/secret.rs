//! Secrets that a workload may use.

use super::Destination;
use minicbor::{Decode, Encode};

/// The way in which a workload may use a secret. By default the workload reads the value itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct SecretUse {
    /// If not empty, the workload reads only a placeholder, which is replaced with the value in its requests
    /// to these hosts.
    #[n(0)]
    #[cbor(default)]
    pub hosts: Vec<Destination>,
    /// Whether the placeholder is also replaced in requests without TLS.
    #[n(1)]
    #[cbor(default)]
    pub plain_http: bool,
    /// The header in which the placeholder is replaced. Defaults to `Authorization`.
    #[n(2)]
    pub header: Option<String>,
}
