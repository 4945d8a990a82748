//! The provider trait for sockets and name resolution.

use futures::future::BoxFuture;
use orbweave_model::uses::ListenPort;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The policy and name resolver for one workload's sockets.
pub trait Network: Send + Sync {
    /// Resolves `host` to the addresses that the workload may connect to.
    fn look_up(
        &self,
        host: String,
        within: Duration,
    ) -> BoxFuture<'static, std::result::Result<Vec<IpAddr>, LookupError>>;
    /// Returns whether the workload may connect to `address`: either a permitted host resolved to it, or the
    /// address itself is permitted.
    fn may_connect(&self, address: SocketAddr) -> bool;
    /// Acquires a permit for one socket, which uses a file descriptor. Returns `None` if the limit is
    /// reached.
    fn socket(&self) -> Option<SocketPlace>;
    /// Returns whether the workload has any destination for UDP datagrams.
    #[doc(hidden)]
    fn has_udp_destinations(&self) -> bool {
        false
    }
    /// Like [`Self::may_connect`], for sending datagrams to `address` and receiving datagrams from it.
    #[doc(hidden)]
    fn is_udp_destination(&self, _address: SocketAddr) -> bool {
        false
    }
    /// Checks that the workload may listen on `port`. The error says how to allow it.
    #[doc(hidden)]
    fn check_listen(&self, port: ListenPort) -> std::result::Result<(), String> {
        Err(format!("this host does not allow listening on {port}"))
    }
}

/// A permit to use one socket. It is held for as long as the socket may be open.
pub type SocketPlace = Box<dyn Send + Sync>;

/// An error from resolving a host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LookupError {
    /// The workload is not allowed to reach the host.
    Denied,
    /// The name has no address.
    Unknown,
    /// The resolver did not respond in time.
    Unavailable,
}
