//! URLs of NATS key-value stores.

use crate::server::{Scheme, Server, ServerError};
use std::str::FromStr;

/// The URL of a JetStream bucket: `nats://HOST:PORT/BUCKET`, or `tls://` to require TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatsUrl {
    /// The NATS server.
    pub server: Server,
    /// Name of the bucket.
    pub bucket: String,
}

/// Maximum length of a NATS bucket name, which becomes part of a JetStream stream name.
const BUCKET_NAME_BYTES_MAX: usize = 128;

impl FromStr for NatsUrl {
    type Err = &'static str;

    /// Parses a NATS URL. Errors do not include the input, which may contain a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID_URL_MESSAGE: &str =
            "not a valid bucket address: write nats://nats.example.com:4222/BUCKET, or tls:// for TLS";
        let (server, bucket) = Server::of_url(text).map_err(|error| match error {
            ServerError::Shape => INVALID_URL_MESSAGE,
            ServerError::Login => {
                "an address with a login or options, which all members could read: write the address alone, and put \
                 the login into the secret that `secret` names"
            }
        })?;
        let is_nats = matches!(server.scheme, Scheme::Nats | Scheme::NatsTls);
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_".contains(&b);
        let is_name = (1..=BUCKET_NAME_BYTES_MAX).contains(&bucket.len()) && bucket.bytes().all(is_allowed);
        if is_nats && is_name {
            Ok(Self { bucket: bucket.to_owned(), server })
        } else {
            Err(INVALID_URL_MESSAGE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_server_and_a_bucket_but_no_login() {
        let url: NatsUrl = "nats://Nats.internal/sessions".parse().unwrap();
        assert_eq!((&*url.server.host, url.server.port, &*url.bucket), ("nats.internal", 4222, "sessions"));
        assert!("tls://[::1]:4333/a_B-1".parse::<NatsUrl>().unwrap().server.scheme.is_tls());
        let error = "nats://me:battery@host/b".parse::<NatsUrl>().unwrap_err();
        assert!(error.contains("`secret`") && !error.contains("battery"), "{error}");
        for text in [
            "nats://host",
            "nats://host/",
            "nats://host/a.b",
            "nats://host/a/b",
            "nats://host/>",
            "redis://h/1",
        ] {
            assert!(text.parse::<NatsUrl>().is_err(), "{text}");
        }
    }
}
