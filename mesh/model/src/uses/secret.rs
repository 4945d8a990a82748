//! Secrets that a workload may use.

use super::Destination;
use minicbor::{Decode, Encode};

/// The way in which a workload may use a secret. By default the workload reads the value itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct SecretUse {
    /// The hosts to which the secret may be sent. If the list is not empty, the workload reads only a
    /// placeholder, which the node replaces with the secret's value in requests to these hosts.
    #[n(0)]
    #[cbor(default)]
    pub hosts: Vec<Destination>,
    /// Whether the secret's placeholder is also replaced with its value in HTTP requests without TLS.
    #[n(1)]
    #[cbor(default)]
    pub plain_http: bool,
    /// The HTTP header in which the secret's placeholder is replaced with its value. Defaults to
    /// `Authorization`.
    #[n(2)]
    pub header: Option<String>,
    /// Whether each site has its own secret, under the name that it has in that site.
    #[doc(hidden)]
    #[n(3)]
    pub is_per_site: Option<bool>,
}
