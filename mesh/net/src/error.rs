//! Error types of the network layer.

use orbweave_model::{Hash, NodeId};
use std::io;
use std::net::SocketAddr;

/// An error from a network operation. Established links are not affected.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The network did not start, because the address is in use or does not belong to this host.
    #[error(
        "cannot listen on {address} ({transport}): {source}; choose another port or stop the process that \
         uses it"
    )]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// `udp` for quinn, `tcp` for libp2p.
        transport: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The network did not start, because the key or the TLS configuration was rejected.
    #[error("TLS could not be set up: {0}")]
    Tls(String),
    /// The network did not start, because libp2p rejected its configuration.
    #[error("libp2p could not be set up: {0}")]
    Discovery(String),
    /// The blob store could not be opened, read or written.
    #[error("the blob store failed: {0}")]
    Blobs(String),
    /// There is no link to this peer. Dial the peer, or wait for a link to be established.
    #[error("there is no link to node {}: this node is not connected to it at the moment", .0.short())]
    NoLink(NodeId),
    /// The link went down during the operation.
    #[error("the link to node {} failed: {why}", .peer.short())]
    LinkBroken {
        /// The peer whose link went down.
        peer: NodeId,
        /// The error message from quinn.
        why: String,
    },
    /// The expected node did not respond at any of its addresses.
    #[error("node {} did not respond at any of its {tried} addresses; last error: {why}", .peer.short())]
    Unreachable {
        /// The dialled node.
        peer: NodeId,
        /// The number of addresses tried.
        tried: usize,
        /// The error message of the last failed connection attempt.
        why: String,
    },
    /// The peer or this node refused the link. Retrying does not help until the cause is fixed.
    #[error("refused: {0}")]
    Refused(String),
    /// The hello exchange failed, because the peer violated the protocol or timed out.
    #[error("the hello exchange failed: {0}")]
    Hello(String),
}

/// An error from fetching a blob. Data already received is kept, and a later fetch resumes from it.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The blob exceeds the size limit. The size is verified against the hash, so it is the same at every
    /// provider.
    #[error("blob {} has {size} bytes, more than the expected maximum of {max}", .hash.short())]
    TooLarge {
        /// The blob's hash.
        hash: Hash,
        /// The blob's verified size in bytes.
        size: u64,
        /// The requested size limit in bytes.
        max: u64,
    },
    /// None of the nodes from which the blob was requested delivered it.
    #[error("cannot fetch blob {} from any provider: {}", .hash.short(), .tried.iter().map(|(node, why)| format!("{}: {why}", node.short())).collect::<Vec<_>>().join("; "))]
    NoProvider {
        /// The blob's hash.
        hash: Hash,
        /// Each provider that was tried, with the reason for its failure.
        tried: Vec<(NodeId, String)>,
    },
    /// The local blob store failed.
    #[error("the blob store failed: {0}")]
    Store(String),
}

/// The reason why one transport failed at one address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// No response arrived in time.
    #[error("no response")]
    Timeout,
    /// Nothing listens on the TCP port.
    #[error("connection refused")]
    ConnectionRefused,
    /// This host has no route to the address.
    #[error("no route")]
    NoRoute,
    /// Connecting through the HTTP proxy failed.
    #[error("proxy failed: {proxy} {cause}")]
    ProxyFailed {
        /// The proxy's URL, without credentials.
        proxy: String,
        /// The reason why the proxy did not open the connection.
        cause: ProxyError,
    },
    /// The node at this address is not the issuer of the join ticket, and could not relay the join request to
    /// the issuer.
    #[error("another node responded: {0}")]
    OtherNodeResponded(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

/// The reason why an HTTP proxy did not open a connection. Each message is worded to follow the proxy's URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The proxy's URL does not start with `http://`.
    #[error("is not supported; use an http:// proxy")]
    UnsupportedScheme,
    /// The connection to the proxy failed.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The proxy responded with status 407.
    #[error("requires credentials")]
    CredentialsRequired,
    /// The proxy responded with an error status other than 407.
    #[error("rejected the credentials or the destination")]
    Rejected,
    /// The proxy did not respond before the deadline.
    #[error("did not connect in time")]
    Timeout,
}
