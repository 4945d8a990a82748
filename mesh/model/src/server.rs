//! Server addresses, as written in manifests and secrets.

use crate::uses::Destination;
use std::str::FromStr;

/// The protocol of a server URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// HTTP, used for S3.
    Http,
    /// HTTP over TLS.
    Https,
    /// Redis or Valkey.
    Redis,
    /// Redis or Valkey over TLS.
    Rediss,
    /// NATS.
    Nats,
    /// NATS over TLS.
    NatsTls,
}

/// A server address: `SCHEME://HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// The server's protocol.
    pub scheme: Scheme,
    /// Host name, or IP address without brackets.
    pub host: String,
    /// Port number.
    pub port: u16,
}

/// An error from parsing a server address. It does not include the input, which may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerError {
    /// The address does not consist of a known scheme, a host and an optional port.
    Shape,
    /// The address contains a login or options, which are rejected because all members of the mesh can read
    /// the address.
    Login,
}

impl Scheme {
    fn from_name(text: &str) -> Option<Self> {
        Some(match text {
            "http" => Self::Http,
            "https" => Self::Https,
            "redis" | "valkey" => Self::Redis,
            "rediss" | "valkeys" => Self::Rediss,
            "nats" => Self::Nats,
            "tls" => Self::NatsTls,
            _ => return None,
        })
    }

    /// Returns whether the protocol uses TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Rediss | Self::NatsTls)
    }

    /// Returns the protocol's default port.
    fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
            Self::Redis | Self::Rediss => 6379,
            Self::Nats | Self::NatsTls => 4222,
        }
    }
}

impl Server {
    /// Parses a URL into its server and its path, without the leading `/`.
    pub fn of_url(url: &str) -> Result<(Self, &str), ServerError> {
        let (scheme, rest) = url.split_once("://").ok_or(ServerError::Shape)?;
        let scheme = Scheme::from_name(scheme).ok_or(ServerError::Shape)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        if authority.contains('@') || rest.contains(['?', '#']) {
            return Err(ServerError::Login);
        }
        let destination: Destination = authority.parse().map_err(|_| ServerError::Shape)?;
        let host = authority.strip_suffix(&format!(":{}", destination.port().unwrap_or_default()));
        let host = host.unwrap_or(authority).trim_start_matches('[').trim_end_matches(']');
        if host.contains('*') {
            return Err(ServerError::Shape);
        }
        let port = destination.port().unwrap_or_else(|| scheme.default_port());
        Ok((Self { scheme, host: host.to_ascii_lowercase(), port }, path))
    }

    /// Returns `HOST:PORT`, with brackets around an IPv6 address.
    pub fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the host and port as a [`Destination`], the form in which manifests list hosts.
    pub fn destination(&self) -> Option<Destination> {
        self.authority().parse().ok()
    }
}

impl FromStr for Server {
    type Err = ServerError;

    fn from_str(text: &str) -> Result<Self, ServerError> {
        match Self::of_url(text)? {
            (server, "") => Ok(server),
            _ => Err(ServerError::Shape),
        }
    }
}
