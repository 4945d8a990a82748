//! The provider trait for TCP connections and name resolution.

use futures::future::BoxFuture;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Where one workload may connect over TCP.
pub trait Network: Send + Sync {
    /// The addresses of a host, as far as it may connect to them.
    fn look_up(
        &self,
        host: String,
        within: Duration,
    ) -> BoxFuture<'static, std::result::Result<Vec<IpAddr>, LookupError>>;
    /// Whether it may connect there: a host that it may reach was found at this address, or the address
    /// is named itself.
    fn may_connect(&self, address: SocketAddr) -> bool;
    /// Leave to make one socket, which takes an open file; none where there are enough.
    fn socket(&self) -> Option<SocketPlace>;
}

/// What is held for as long as a socket may be open.
pub type SocketPlace = Box<dyn Send + Sync>;

/// Why a name has no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LookupError {
    /// The workload may not reach it.
    Denied,
    /// There is none.
    Unknown,
    /// Nobody could tell in time.
    Unavailable,
}
