//! URLs of S3 buckets, which store containers of objects.

use crate::server::{Scheme, Server, ServerError};
use std::str::FromStr;

/// The URL of a bucket on an S3-compatible server: `https://HOST:PORT/BUCKET`, or `http://` without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketUrl {
    /// The S3 server.
    pub server: Server,
    /// Name of the bucket.
    pub bucket: String,
}

impl BucketUrl {
    /// Returns the server's URL in the form used for signing S3 requests, which omits a default port.
    pub fn endpoint(&self) -> String {
        let Server { scheme, port, .. } = self.server;
        let (name, default_port) = if scheme.is_tls() { ("https", 443) } else { ("http", 80) };
        let authority = self.server.authority();
        let host = authority.strip_suffix(&format!(":{default_port}")).filter(|_| port == default_port);
        format!("{name}://{}", host.unwrap_or(&authority))
    }

    /// Returns the region in an Amazon host name such as `s3.eu-central-1.amazonaws.com`.
    pub fn region(&self) -> Option<&str> {
        let labels: Vec<&str> = self.server.host.split('.').collect();
        match labels.as_slice() {
            ["s3", region, "amazonaws", "com", ..] | ["s3", "dualstack", region, "amazonaws", "com", ..] => {
                Some(region)
            }
            _ => None,
        }
    }
}

impl FromStr for BucketUrl {
    type Err = &'static str;

    /// Parses a bucket URL. Errors do not include the input, which may contain a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID_URL_MESSAGE: &str = "not a valid bucket address: write https://s3.example.com/BUCKET";
        let (server, path) = Server::of_url(text).map_err(|error| match error {
            ServerError::Shape => INVALID_URL_MESSAGE,
            ServerError::Login => {
                "an address with a login or options, which all members could read: write the address alone, and put \
                 the login into the secret that `secret` names"
            }
        })?;
        let bucket = path.strip_suffix('/').unwrap_or(path);
        let is_http = matches!(server.scheme, Scheme::Http | Scheme::Https);
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
        // Accept the names that S3 allows, including Amazon's legacy names.
        let is_name =
            (1..=255).contains(&bucket.len()) && bucket.bytes().all(is_allowed) && !bucket.starts_with('.');
        if is_http && is_name {
            Ok(Self { server, bucket: bucket.to_owned() })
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
        for (text, host, port, region) in [
            (
                "https://s3.eu-central-1.amazonaws.com/photos",
                "s3.eu-central-1.amazonaws.com",
                443,
                Some("eu-central-1"),
            ),
            (
                "https://s3.dualstack.us-west-2.amazonaws.com/photos/",
                "s3.dualstack.us-west-2.amazonaws.com",
                443,
                Some("us-west-2"),
            ),
            ("http://[fd00::1]:9000/photos", "fd00::1", 9000, None),
            ("http://Minio.internal/photos", "minio.internal", 80, None),
        ] {
            let url: BucketUrl = text.parse().unwrap();
            assert_eq!((&*url.server.host, url.server.port, &*url.bucket), (host, port, "photos"));
            assert_eq!(url.region(), region);
        }
        for text in ["https://key:battery@host/b", "https://host/b?X-Amz-Signature=battery"] {
            let error = text.parse::<BucketUrl>().unwrap_err();
            assert!(error.contains("`secret`") && !error.contains("battery"), "{error}");
        }
        for text in [
            "https://host",
            "https://host/",
            "https://host/a/b",
            "https://host/..",
            "s3://b",
            "redis://host/b",
        ] {
            assert!(text.parse::<BucketUrl>().is_err(), "{text}");
        }
    }
}
