//! Parses the full address syntax of external providers. These types extend [`StoreUrl`], [`NatsUrl`] and
//! [`BucketUrl`], which hold one server and no options. Errors never include the input, which may contain a
//! password.

use crate::{BucketUrl, NatsUrl, Server, StoreUrl};
use std::net::IpAddr;
use std::str::FromStr;

/// Maximum number of servers in the address of a storage provider such as Redis or NATS.
const SERVERS_PER_ADDRESS_MAX: usize = 16;
const SENTINEL_SCHEME_SUFFIX: &str = "+sentinel";
const SENTINEL_DEFAULT_PORT: u16 = 26_379;
/// Maximum length of a key prefix within a bucket. S3 allows 1,024 bytes for a whole key.
const KEY_PREFIX_BYTES_MAX: usize = 512;

/// The parts of an address of the form `SCHEME://HOST,HOST/PATH`.
struct MultiHostAddress<'a> {
    /// The origin (`SCHEME://HOST`) of each host in the address, with any `+sentinel` suffix removed from the
    /// scheme.
    host_origins: Vec<String>,
    uses_redis_sentinel: bool,
    path: &'a str,
}

impl<'a> MultiHostAddress<'a> {
    fn parse(text: &'a str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (scheme, is_sentinel) =
            scheme.strip_suffix(SENTINEL_SCHEME_SUFFIX).map_or((scheme, false), |bare| (bare, true));
        // A login may contain commas and slashes. Do not split it, so that the error reports the login.
        if rest.contains(['@', '?', '#']) {
            return Ok(Self {
                host_origins: vec![format!("{scheme}://@")],
                uses_redis_sentinel: false,
                path: "",
            });
        }
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let origin = |host: &str| {
            let host = host.trim();
            let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
            match is_sentinel && !has_port {
                true => format!("{scheme}://{host}:{SENTINEL_DEFAULT_PORT}"),
                false => format!("{scheme}://{host}"),
            }
        };
        if hosts.split(',').count() > SERVERS_PER_ADDRESS_MAX {
            return Err("an address with more than 16 servers: list only some of the cluster's servers");
        }
        if path.starts_with('/') {
            return Err("an address that repeats its scheme: write it once, as in nats://one,two/BUCKET");
        }
        Ok(Self {
            host_origins: hosts.split(',').map(origin).collect(),
            uses_redis_sentinel: is_sentinel,
            path,
        })
    }
}

/// Parses the address of a Redis, NATS or S3 provider and returns its servers, ignoring the path. Returns
/// `None` if the address is invalid.
pub fn parse_servers(text: &str) -> Option<Vec<Server>> {
    MultiHostAddress::parse(text).ok()?.host_origins.iter().map(|origin| origin.parse().ok()).collect()
}

/// A Redis address: `redis://HOST,HOST/DATABASE`, or `redis+sentinel://HOST,HOST/PRIMARY/DATABASE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisAddress {
    /// The Redis servers, or the sentinels if `primary_name` is set. Never empty.
    pub servers: Vec<Server>,
    /// Name under which the sentinels monitor the primary, or `None` if the servers are not sentinels.
    pub primary_name: Option<String>,
    /// Database number.
    pub database: u32,
}

impl FromStr for RedisAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let MultiHostAddress { host_origins: origins, uses_redis_sentinel: is_sentinel, path } =
            MultiHostAddress::parse(text)?;
        let (primary, database) = match path.split_once('/').unwrap_or((path, "")) {
            _ if !is_sentinel => (None, path),
            ("", _) => {
                return Err("an address without the primary's name: write redis+sentinel://HOST,HOST/NAME");
            }
            (primary, database) => (Some(primary.to_owned()), database),
        };
        let urls = origins.iter().map(|origin| format!("{origin}/{database}").parse());
        let urls: Vec<StoreUrl> = urls.collect::<Result<_, _>>()?;
        let database = urls.first().map_or(0, |url| url.database);
        Ok(Self {
            servers: urls.into_iter().map(|url| url.server).collect(),
            primary_name: primary,
            database,
        })
    }
}

/// A NATS address: `nats://HOST,HOST/BUCKET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatsAddress {
    /// The NATS servers. Never empty.
    pub servers: Vec<Server>,
    /// The key-value bucket.
    pub bucket: String,
}

impl FromStr for NatsAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let MultiHostAddress { host_origins: origins, uses_redis_sentinel: is_sentinel, path } =
            MultiHostAddress::parse(text)?;
        if is_sentinel {
            return Err("not a valid NATS address: remove `+sentinel`, which applies only to Redis");
        }
        let urls = origins.iter().map(|origin| format!("{origin}/{path}").parse::<NatsUrl>());
        let servers = urls.map(|url| Ok(url?.server)).collect::<Result<_, Self::Err>>()?;
        Ok(Self { servers, bucket: path.to_owned() })
    }
}

/// An S3 address: path-style `https://HOST/BUCKET/PREFIX`, or virtual-hosted `https://BUCKET.HOST//PREFIX`.
/// Amazon's virtual hosts are recognised, and need only one slash before the prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Address {
    /// The server. In a virtual-hosted address, its host name includes the bucket.
    pub server: Server,
    /// Base URL of the bucket's keys, without a trailing slash.
    pub bucket_url: String,
    /// Key prefix, which is empty or ends with a slash.
    pub key_prefix: String,
    /// The region, if the host name contains one.
    pub region: Option<String>,
}

impl FromStr for S3Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID_URL_MESSAGE: &str = "not a valid bucket address: write https://s3.example.com/BUCKET, or \
             https://BUCKET.s3.example.com";
        let Ok((server, path)) = Server::of_url(text) else {
            return Err(text.parse::<BucketUrl>().err().unwrap_or(INVALID_URL_MESSAGE));
        };
        let origin = text.strip_suffix(path).unwrap_or(text).trim_end_matches('/');
        let amazon = parse_amazon_host(&server.host);
        let (bucket, prefix) = match amazon {
            Some((true, _)) => ("", path.strip_prefix('/').unwrap_or(path)),
            _ => path.split_once('/').unwrap_or((path, "")),
        };
        let may_name_bucket = server.host.parse::<IpAddr>().is_err()
            && server.host.split('.').count() > 2
            && !server.host.starts_with("s3.");
        if bucket.is_empty() && !may_name_bucket {
            return Err(INVALID_URL_MESSAGE);
        }
        // Parsing also validates the scheme, so use a placeholder bucket for a virtual-hosted address.
        let url: BucketUrl = format!("{origin}/{}", if bucket.is_empty() { "-" } else { bucket }).parse()?;
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
        let is_segment = |segment: &str| {
            !["", ".", ".."].contains(&segment) && !segment.contains(|c: char| c.is_control() || c == '%')
        };
        if !prefix.is_empty() && (prefix.len() > KEY_PREFIX_BYTES_MAX || !prefix.split('/').all(is_segment)) {
            return Err(
                "not a valid prefix: it must have at most 512 bytes, no `%`, and no part that is empty, `.` \
                 or `..`",
            );
        }
        Ok(Self {
            bucket_url: format!("{}/{bucket}", url.endpoint()).trim_end_matches('/').to_owned(),
            key_prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            region: amazon.and_then(|(_, region)| region.map(str::to_owned)),
            server,
        })
    }
}

/// Parses one of Amazon's public S3 host names. Returns whether it starts with a bucket name, and its region.
fn parse_amazon_host(host: &str) -> Option<(bool, Option<&str>)> {
    let host = host.strip_suffix(".cn").unwrap_or(host).strip_suffix(".amazonaws.com")?;
    let labels: Vec<&str> = host.split('.').collect();
    let service = labels.iter().rposition(|label| ["s3", "s3-fips"].contains(label))?;
    match labels[service + 1..] {
        [] => Some((service > 0, None)),
        [region] | ["dualstack", region] => Some((service > 0, Some(region))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorities(servers: &[Server]) -> String {
        servers.iter().map(Server::authority).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_redis_address_lists_servers_or_sentinels() {
        for (text, servers, primary, database) in [
            ("redis://a/2", "a:6379", None, 2),
            ("rediss://a:1, B,[::1]", "a:1 b:6379 [::1]:6379", None, 0),
            ("redis+sentinel://a,b:7,[::1]/main", "a:26379 b:7 [::1]:26379", Some("main"), 0),
            ("valkeys+sentinel://a/main/3", "a:26379", Some("main"), 3),
        ] {
            let address: RedisAddress = text.parse().unwrap();
            assert_eq!(authorities(&address.servers), servers);
            assert_eq!((address.primary_name.as_deref(), address.database), (primary, database));
        }
        for (text, expected) in [
            ("redis+sentinel://a,b", "primary's name"),
            ("redis://a,/0", "not a valid store address"),
            ("redis://me:bat,te/ry@a,b", "`secret`"),
            ("redis+sentinel://:battery@a/main", "`secret`"),
            (&format!("redis://{}a", "a,".repeat(SERVERS_PER_ADDRESS_MAX)), "more than 16"),
        ] {
            let error = text.parse::<RedisAddress>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_nats_address_lists_servers() {
        let address: NatsAddress = "tls://a,b:1/orders".parse().unwrap();
        assert_eq!((authorities(&address.servers), &*address.bucket), ("a:4222 b:1".to_owned(), "orders"));
        assert!(
            "nats://a,nats://b/orders".parse::<NatsAddress>().unwrap_err().contains("repeats its scheme")
        );
        assert!("nats://a,b".parse::<NatsAddress>().is_err());
    }

    #[test]
    fn an_s3_address_is_path_style_or_virtual_hosted() {
        for (text, bucket_url, prefix, region) in [
            ("http://minio:9000/photos/", "http://minio:9000/photos", "", None),
            ("https://s3.example.com/photos/a b/c/", "https://s3.example.com/photos", "a b/c/", None),
            ("https://photos.s3.example.com", "https://photos.s3.example.com", "", None),
            ("https://photos.s3.example.com//small", "https://photos.s3.example.com", "small/", None),
            (
                "https://s3.us-west-2.amazonaws.com/b/c",
                "https://s3.us-west-2.amazonaws.com/b",
                "c/",
                Some("us-west-2"),
            ),
            (
                "https://b.s3.us-west-2.amazonaws.com/c",
                "https://b.s3.us-west-2.amazonaws.com",
                "c/",
                Some("us-west-2"),
            ),
            (
                "https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com/b",
                "https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com/b",
                "",
                None,
            ),
        ] {
            let address: S3Address = text.parse().unwrap();
            assert_eq!((&*address.bucket_url, &*address.key_prefix), (bucket_url, prefix), "{text}");
            assert_eq!(address.region.as_deref(), region, "{text}");
        }
        for text in [
            "https://s3.example.com",
            "http://10.0.0.1",
            "https://h/b/../c",
            "https://h/b//c",
            "redis://a.b.c",
        ] {
            assert!(text.parse::<S3Address>().is_err(), "{text}");
        }
    }
}
