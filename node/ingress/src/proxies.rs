//! The proxies whose forwarding headers are trusted.

pub use orbweave_model::IpRange;

use std::net::IpAddr;

/// Maximum number of trusted proxy ranges that a node can be configured with.
pub const TRUSTED_PROXIES_MAX: usize = 256;

/// The address ranges of the proxies that the operator configured as trusted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedProxies(pub Vec<IpRange>);

impl TrustedProxies {
    /// Returns whether `address` belongs to a trusted proxy.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }
}
