//! The services that a pool needs from its node.

use futures::future::BoxFuture;
use orbweave_sql::postgres::Server;
use rustls::ClientConfig;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// The network, secret and health report of one database. Error texts are shown to the guest.
pub trait Environment: Send + Sync {
    /// Opens an unencrypted stream, within the node's network rules and connection limits.
    fn connect(&self, server: &Server) -> BoxFuture<'_, Result<Box<dyn Stream>, String>>;

    /// Returns the TLS configuration, with the root certificates that the node trusts.
    fn tls_config(&self) -> Result<ClientConfig, String>;

    /// Returns whether the login comes from a secret. Otherwise it comes from the guest's address.
    fn has_secret(&self) -> bool;

    /// Reads the secret. If its text is ambiguous, returns each login that it can mean, the likeliest first.
    fn read_logins(&self) -> BoxFuture<'_, Result<Arc<[Login]>, String>>;

    /// Returns whether an unused connection may stay open.
    fn may_keep_idle_connection(&self) -> bool;

    /// Records an observation of the database.
    fn report(&self, health: Health<'_>);
}

/// A connection to a server.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The credentials of a session. Sessions are shared only between equal logins.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// The user. If `None`, it is the user in the manifest's URL.
    pub user: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// PEM certificates that replace the node's root certificates.
    pub root_certificates: Option<String>,
}

/// An observation of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health<'a> {
    /// A primary responded.
    Writable,
    /// A read-only server responded.
    Readable,
    /// A write failed because no primary was found.
    WriteRefused(&'a str),
    /// No server could be used, or a connection was lost.
    Failed(&'a str),
}
