//! Secrets that a workload may use.

use super::Destination;
use minicbor::{Decode, Encode};

/// How a workload uses a secret. By default it reads the value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct SecretUse {
    /// If there are any, it reads a placeholder, which is filled in in its requests to these hosts.
    #[n(0)]
    #[cbor(default)]
    pub hosts: Vec<Destination>,
    /// Whether that is done without TLS too.
    #[n(1)]
    #[cbor(default)]
    pub plain_http: bool,
    /// In which header, if not in `Authorization`.
    #[n(2)]
    pub header: Option<String>,
}
