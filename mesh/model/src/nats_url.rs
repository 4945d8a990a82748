//! Where a key-value store of NATS is.

use crate::server::{Scheme, Server, ServerError};
use std::str::FromStr;

/// `nats://HOST:PORT/BUCKET`, or `tls://` where the server must speak TLS: a bucket of JetStream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatsUrl {
    /// Its server.
    pub server: Server,
    /// Its name there.
    pub bucket: String,
}

/// The name of a bucket: it is part of a stream's name.
const BUCKET_BYTES_MAX: usize = 128;

impl FromStr for NatsUrl {
    type Err = &'static str;

    /// An error does not repeat the text, which may have a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const SHAPE: &str =
            "no address of a bucket: write nats://nats.example.com:4222/BUCKET, or tls:// for TLS";
        let (server, bucket) = Server::of_url(text).map_err(|error| match error {
            ServerError::Shape => SHAPE,
            ServerError::Login => {
                "an address with a login or options, which all members could read: write the address alone, and put \
                 the login into the secret that `secret` names"
            }
        })?;
        let is_nats = matches!(server.scheme, Scheme::Nats | Scheme::NatsTls);
        let fine = |b: u8| b.is_ascii_alphanumeric() || b"-_".contains(&b);
        let is_name = (1..=BUCKET_BYTES_MAX).contains(&bucket.len()) && bucket.bytes().all(fine);
        if is_nats && is_name { Ok(Self { bucket: bucket.to_owned(), server }) } else { Err(SHAPE) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_server_and_a_bucket_and_has_no_login() {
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
