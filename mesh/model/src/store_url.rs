//! URLs of Redis and Valkey key-value stores.

use crate::server::{Scheme, Server, ServerError};
use std::str::FromStr;

/// The URL of a Redis or Valkey database: `redis://HOST:PORT/DATABASE`, or `rediss://` for TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUrl {
    /// The Redis or Valkey server.
    pub server: Server,
    /// Database number.
    pub database: u32,
}

impl FromStr for StoreUrl {
    type Err = &'static str;

    /// Parses a store URL. Errors do not include the input, which may contain a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID_URL_MESSAGE: &str =
            "not a valid store address: write redis://cache.example.com:6379, or rediss:// for TLS";
        let (server, database) = Server::of_url(text).map_err(|error| match error {
            ServerError::Shape => INVALID_URL_MESSAGE,
            ServerError::Login => {
                "an address with a login or options, which all members could read: write the address alone, and \
                 put the password into the secret that `secret` names"
            }
        })?;
        if !matches!(server.scheme, Scheme::Redis | Scheme::Rediss) {
            return Err(INVALID_URL_MESSAGE);
        }
        let database = if database.is_empty() { Ok(0) } else { database.parse() };
        let database = database.map_err(|_| "an address whose path is not a database number: write /0")?;
        Ok(Self { server, database })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_server_and_a_database_but_no_login() {
        let store = |is_tls, host: &str, port, database| {
            let scheme = if is_tls { Scheme::Rediss } else { Scheme::Redis };
            StoreUrl { server: Server { scheme, host: host.into(), port }, database }
        };
        for (text, expected) in [
            ("redis://cache.internal", store(false, "cache.internal", 6379, 0)),
            ("redis://Cache.internal:7000/2", store(false, "cache.internal", 7000, 2)),
            ("rediss://[::1]:6380/", store(true, "::1", 6380, 0)),
            ("valkey://10.0.0.1", store(false, "10.0.0.1", 6379, 0)),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        for text in ["redis://user:battery@cache", "redis://:battery@cache", "redis://cache?password=battery"]
        {
            let error = text.parse::<StoreUrl>().unwrap_err();
            assert!(error.contains("`secret`") && !error.contains("battery"), "{error}");
        }
        for text in ["cache.internal", "http://cache", "redis://", "redis://*.internal", "redis://cache/x"] {
            assert!(text.parse::<StoreUrl>().is_err(), "{text}");
        }
    }
}
