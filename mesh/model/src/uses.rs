//! The external resources that a workload's manifest allows it to use.

mod container;
mod database;
mod files;
mod listen;
mod mqtt;
mod permission;
mod plugin;
mod runtime;
mod secret;
mod shared;
mod site;
mod swap;

pub use container::ContainerUse;
#[doc(hidden)]
pub use container::ProviderTrial;
#[doc(hidden)]
pub use database::{DatabaseKind, store_field_and_name};
pub use files::{FileUse, is_guest_path, lies_in};
#[doc(hidden)]
pub use listen::{LISTEN_LABEL_PREFIX, LISTEN_PORTS_MAX, ListenPort};
#[doc(hidden)]
pub use mqtt::{MAPPINGS_MAX, MqttBridge, TopicMapping};
#[doc(hidden)]
pub use permission::{PERMISSIONS_MAX, Permission};
#[doc(hidden)]
pub use plugin::PluginInterface;
#[doc(hidden)]
pub use runtime::{Autoscale, EXTENSIONS_LABEL, InstanceReuse, PLUGIN_LABEL_PREFIX, PLUGINS_MAX};
pub use secret::SecretUse;
#[doc(hidden)]
pub use shared::{SHARED_STORE_ENTRY_NAME, SHARED_STORES_LABEL, SharedStoreName, SharedStoreNameError};
#[doc(hidden)]
pub use site::{
    MIRROR_AGE_KEY, MIRROR_SUFFIX, PerSite, RESTORE_SUFFIX, SITE_CONFIG_KEY, SITE_LABEL, SiteOf,
    name_at_site, workload_at_site,
};
pub use swap::{Migration, MigrationStage, Replaced};

use crate::limit;
use minicbor::{Decode, Encode};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Maximum number of HTTP destinations, and of TCP destinations, per workload.
pub const DESTINATIONS_MAX: usize = 64;
/// Maximum number of `wasi:config` values per workload. Names and values have the same size limits as
/// environment variables.
pub const CONFIG_MAX: usize = 64;
/// Maximum number of key-value stores per workload.
pub const STORES_MAX: usize = 16;
/// Maximum number of object containers per workload.
pub const CONTAINERS_MAX: usize = 16;
/// Maximum number of guest paths at which a workload may mount a directory or a file.
pub const FILES_MAX: usize = 16;
/// Maximum number of secrets per workload, not counting the credentials of its stores.
pub const SECRETS_MAX: usize = 64;
/// Maximum length of a host name (RFC 1123).
const HOST_NAME_BYTES_MAX: usize = 253;
/// Maximum length of one label of a host name.
const DNS_LABEL_BYTES_MAX: usize = 63;

/// The external resources that a workload may use. The default value grants access to nothing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct Uses {
    /// The configuration values that `wasi:config` returns.
    #[n(0)]
    #[cbor(default)]
    pub config: BTreeMap<String, String>,
    /// Destinations to which the workload may send HTTP requests.
    #[n(1)]
    #[cbor(default)]
    pub http: Vec<Destination>,
    /// Destinations to which the workload may open TCP connections.
    #[n(2)]
    #[cbor(default)]
    pub tcp: Vec<Destination>,
    /// Key-value stores, keyed by the name under which the workload opens them, and SQL databases, keyed by
    /// `sqlite:NAME` or `postgres:NAME`.
    #[n(3)]
    #[cbor(default)]
    pub stores: BTreeMap<String, StoreUse>,
    /// Object containers, keyed by the name under which the workload opens them.
    #[n(4)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, ContainerUse>,
    /// Mounted directories and files, keyed by their path in the guest.
    #[n(6)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, FileUse>,
    /// The workload's secrets, keyed by name.
    #[n(7)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, SecretUse>,
    /// The migration of a store to another provider, if one is in progress.
    #[n(8)]
    pub migration: Option<Migration>,
    /// The providers that the manifest originally specified for stores and containers, kept after an operator
    /// has switched them to other providers.
    #[n(9)]
    #[cbor(skip_if = "Replaced::is_empty")]
    pub replaced: Replaced,
    /// An S3 bucket that the nodes are testing as the new provider of one of the workload's object
    /// containers.
    #[doc(hidden)]
    #[n(10)]
    pub provider_trial: Option<ProviderTrial>,
    /// The limits on reusing instances. With `None`, each call has its own instance.
    #[doc(hidden)]
    #[n(11)]
    pub reuse: Option<InstanceReuse>,
    /// The imported interfaces that native processes on the node serve.
    #[doc(hidden)]
    #[n(12)]
    #[cbor(skip_if = "Vec::is_empty")]
    pub plugins: Vec<String>,
    /// Whether imports that nothing serves are linked to stubs, which fail when they are called.
    #[doc(hidden)]
    #[n(13)]
    pub stubs_unknown_imports: Option<bool>,
    /// The path prefix that is removed from a request before the component sees it.
    #[doc(hidden)]
    #[n(14)]
    pub stripped_prefix: Option<String>,
    /// For a job, the guest path of the scratch directory whose files are returned with each task's result.
    #[doc(hidden)]
    #[n(16)]
    pub output_dir: Option<String>,
    /// The permissions for workloads of other namespaces.
    #[doc(hidden)]
    #[n(17)]
    #[cbor(skip_if = "Vec::is_empty")]
    pub permissions: Vec<Permission>,
    /// Whether only workloads can reach the route.
    #[doc(hidden)]
    #[n(18)]
    pub is_route_internal: Option<bool>,
    /// Whether `secrets` has full names, while the component uses the short names of an isolated namespace.
    #[doc(hidden)]
    #[n(19)]
    pub has_full_secret_names: Option<bool>,
    /// Set if the workload is a template, from which each site derives its own.
    #[doc(hidden)]
    #[n(20)]
    pub per_site: Option<PerSite>,
    /// Set if the workload was derived from a template.
    #[doc(hidden)]
    #[n(21)]
    pub site: Option<SiteOf>,
    /// The label conditions of the nodes that keep a mirror of the workload's stores and containers.
    #[doc(hidden)]
    #[n(22)]
    pub mirror_to: Option<String>,
    /// The settings for adding replicas under load.
    #[doc(hidden)]
    #[n(23)]
    pub autoscale: Option<Autoscale>,
    /// Destinations with which the workload may exchange UDP datagrams.
    #[doc(hidden)]
    #[n(24)]
    #[cbor(skip_if = "Vec::is_empty")]
    pub udp: Vec<Destination>,
    /// The ports on which the workload may listen.
    #[doc(hidden)]
    #[n(25)]
    #[cbor(skip_if = "Vec::is_empty")]
    pub listen: Vec<ListenPort>,
    /// Set if the workload is a bridge to an MQTT broker.
    #[doc(hidden)]
    #[n(26)]
    pub mqtt: Option<Box<MqttBridge>>,
}

/// The configuration of a workload's key-value store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct StoreUse {
    /// The store's URL, such as `redis://cache.internal:6379`. `None` for a store in the node's memory.
    #[n(0)]
    pub url: Option<String>,
    /// The name of the secret that holds the store's credentials.
    #[n(1)]
    pub secret: Option<String>,
    /// Maximum size in bytes, for a store replicated in the mesh ([`MESH`]).
    #[n(2)]
    pub bytes_max: Option<u64>,
    /// The TTL of each value in milliseconds, for a store replicated in the mesh. With `None`, values never
    /// expire.
    #[n(3)]
    pub lifetime_ms: Option<u64>,
}

/// The node label that marks support for the external resources in a workload's `uses` section. Nodes that
/// run the first Orbweave release lack this support. On those nodes, a workload with a `uses` section would
/// fail to start or be denied all access.
pub const PROVIDES: &str = "orbweave.dev/provides";
/// The prefix of the node labels that advertise a directory available to workloads. The directory's name
/// follows the prefix.
pub const HAS_FOLDER: &str = "orbweave.dev/folder/";

/// The node label that marks support for jobs whose input is a directory. Older nodes would run such a job
/// with empty input. No directory can have this name, and older releases hide labels with this prefix.
#[doc(hidden)]
pub const FOLDER_INPUT_LABEL: &str = "orbweave.dev/folder/.job-input";

/// Returns the labels that a node needs to run a job whose input is `NAME` or `NAME/PREFIX`.
#[doc(hidden)]
pub fn input_folder_labels(input_folder: &str) -> [String; 2] {
    let name = input_folder.split_once('/').map_or(input_folder, |(name, _)| name);
    [format!("{HAS_FOLDER}{name}"), FOLDER_INPUT_LABEL.to_owned()]
}
/// The node label that indicates support for mounting files into guests. On older nodes, guests would find no
/// files.
pub const HAS_FILES: &str = "orbweave.dev/files";

/// The URL of a store that is replicated on the mesh's own nodes and shared by the workload's replicas.
pub const MESH: &str = "mesh:";

impl StoreUse {
    /// Returns whether the store is replicated on the mesh's own nodes.
    pub fn is_of_mesh(&self) -> bool {
        self.url.as_deref() == Some(MESH)
    }
}

impl Uses {
    /// Returns whether no resource is granted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether any store or container is replicated in the mesh, and therefore needs voters.
    pub fn needs_voters(&self) -> bool {
        self.all_key_value_stores().any(StoreUse::is_of_mesh)
            || self.containers.values().any(|container| container.mesh.is_some())
    }

    /// Returns the names of all secrets in use, including the credentials of stores and containers.
    pub fn secret_names(&self) -> impl Iterator<Item = &String> {
        let stores = self.all_key_value_stores().flat_map(|store| &store.secret);
        self.secrets
            .keys()
            .chain(stores)
            .chain(self.containers.values().flat_map(|container| &container.secret))
            .chain(self.provider_trial.iter().flat_map(|trial| &trial.container.secret))
            .chain(self.mqtt.iter().flat_map(|bridge| &bridge.secret))
    }

    fn all_key_value_stores(&self) -> impl Iterator<Item = &StoreUse> {
        self.stores.values().chain(self.migration.iter().map(|migration| &migration.to))
    }

    /// Checks the number of stores, secrets and other resources against their limits. Returns the first
    /// exceeded limit, if any, as the name of the limited items and their maximum number.
    pub fn beyond(&self) -> Option<(&'static str, u64)> {
        let limits = [
            (self.config.len(), "configuration values", CONFIG_MAX),
            (self.http.len().max(self.tcp.len()).max(self.udp.len()), "destinations", DESTINATIONS_MAX),
            (self.listen.len(), "ports", LISTEN_PORTS_MAX),
            (
                self.mqtt.as_ref().map_or(0, |of| of.inbound.len().max(of.outbound.len())),
                "topic mappings",
                MAPPINGS_MAX,
            ),
            (self.stores.len(), "stores", STORES_MAX),
            (self.containers.len(), "containers", CONTAINERS_MAX),
            (self.files.len(), "file paths", FILES_MAX),
            (self.secrets.len(), "secrets", SECRETS_MAX),
            (self.plugins.len(), "plugins", PLUGINS_MAX),
            (self.permissions.len(), "permissions", PERMISSIONS_MAX),
        ];
        let exceeded = limits.into_iter().find(|(len, _, max)| len > max);
        exceeded.map(|(_, what, max)| (what, max as u64))
    }
}

/// A destination to which a workload may connect: a host name, all subdomains of a name (`*.example.com`), any
/// host (`*`), or an IP address. Without an explicit port, the protocol's default port applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    host: HostPattern,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum HostPattern {
    Name(String),
    /// Every host. The node's network policy still applies to its addresses.
    Any,
    /// All subdomains of a name. Holds their common suffix, including the leading dot.
    Subdomains(String),
    Address(IpAddr),
}

/// An error from parsing a [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DestinationError {
    /// The input contains more than a host and a port. The error holds only the host and port, because the
    /// rest may contain a password.
    #[error("a destination is a host with an optional port, without a scheme or path: write {0}")]
    Url(String),
    /// The port is invalid.
    #[error(
        "{0:?} has an invalid port: write a number from 1 to 65535 after the `:`, and enclose an IPv6 \
         address in [ ]"
    )]
    Port(String),
    /// A wildcard is used other than as the whole first label.
    #[error("{0:?} has a wildcard that is not allowed: write `*.example.com` for all subdomains of a name")]
    Wildcard(String),
    /// The host is not a valid name or address.
    #[error("{0:?} is not a valid host: write a name such as api.example.com, `*.example.com` or an address")]
    Name(String),
}

impl Destination {
    /// Returns whether this destination matches `host` (a name or a textual IP address) and `port`.
    /// `default_port` applies if the destination specifies no port.
    pub fn is_host(&self, host: &str, port: u16, default_port: u16) -> bool {
        let host = normalize_host(host);
        self.port.unwrap_or(default_port) == port
            && match &self.host {
                HostPattern::Name(name) => *name == host,
                HostPattern::Any => true,
                HostPattern::Subdomains(suffix) => {
                    host.len() > suffix.len() && host.ends_with(suffix.as_str())
                }
                HostPattern::Address(address) => parse_ip_literal(&host) == Some(address.to_canonical()),
            }
    }

    /// Returns whether this destination is exactly this IP address and port. `default_port` applies if the
    /// destination specifies no port.
    pub fn is_address(&self, address: IpAddr, port: u16, default_port: u16) -> bool {
        self.port.unwrap_or(default_port) == port
            && matches!(self.host, HostPattern::Address(own) if own.to_canonical() == address.to_canonical())
    }

    /// Returns whether this destination matches `host`, ignoring the port.
    pub fn is_named(&self, host: &str) -> bool {
        let port = self.port.unwrap_or_default();
        self.is_host(host, port, port)
    }

    /// Returns whether this destination is `*`, which matches every host.
    #[doc(hidden)]
    pub fn is_any_host(&self) -> bool {
        self.host == HostPattern::Any
    }

    /// Returns the port, if one is specified.
    pub fn port(&self) -> Option<u16> {
        self.port
    }
}

/// Normalizes a host name for comparison: lower case, without a trailing dot.
fn normalize_host(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Parses an IP address, which may be enclosed in brackets as in a URL.
fn parse_ip_literal(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn is_valid_host_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_';
    (1..=HOST_NAME_BYTES_MAX).contains(&name.len())
        && name
            .split('.')
            .all(|label| (1..=DNS_LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_allowed))
        // Resolvers treat `127.1` and `2130706433` as IP addresses, so such a name could disguise an address.
        && name.rsplit('.').next().is_some_and(|last| !last.bytes().all(|b| b.is_ascii_digit()))
}

impl FromStr for Destination {
    type Err = DestinationError;

    fn from_str(text: &str) -> Result<Self, DestinationError> {
        let excerpt = || text.chars().take(80).collect::<String>();
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        if authority != text || text.contains('@') {
            // A password may contain a slash, so remove the credentials before the path.
            let host =
                rest.rsplit('@').next().unwrap_or_default().split(['/', '?', '#']).next().unwrap_or_default();
            return Err(DestinationError::Url(host.chars().take(80).collect()));
        }
        // The colons in an IPv6 address are not port separators.
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self { host: HostPattern::Address(address), port: None });
        }
        let after_address = text.rfind(']').map_or(0, |suffix| suffix + 1);
        let (host, port) = match text[after_address..].find(':') {
            None => (text, None),
            Some(colon) => {
                let (host, port) = text.split_at(after_address + colon);
                let port = port[1..].parse::<u16>().ok().filter(|port| *port > 0);
                (host, Some(port.ok_or_else(|| DestinationError::Port(excerpt()))?))
            }
        };
        if let Some(address) = parse_ip_literal(host) {
            return Ok(Self { host: HostPattern::Address(address), port });
        }
        let name = normalize_host(host);
        let host = match name.strip_prefix('*') {
            Some("") => HostPattern::Any,
            Some(suffix) if suffix.strip_prefix('.').is_some_and(is_valid_host_name) => {
                HostPattern::Subdomains(suffix.to_owned())
            }
            _ if name.contains('*') => return Err(DestinationError::Wildcard(excerpt())),
            _ if is_valid_host_name(&name) => HostPattern::Name(name),
            _ => return Err(DestinationError::Name(excerpt())),
        };
        Ok(Self { host, port })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (HostPattern::Name(name), _) => write!(f, "{name}")?,
            (HostPattern::Any, _) => f.write_str("*")?,
            (HostPattern::Subdomains(suffix), _) => write!(f, "*{suffix}")?,
            (HostPattern::Address(IpAddr::V6(address)), Some(_)) => write!(f, "[{address}]")?,
            (HostPattern::Address(address), _) => write!(f, "{address}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl<C> Encode<C> for Destination {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.str(&self.to_string())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Destination {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        d.str()?.parse().map_err(minicbor::decode::Error::message)
    }
}

/// Returns whether `name` is a valid name for a store or a secret. A valid name is safe to use as a file
/// name.
pub fn is_plain_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    (1..=limit::NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permits(destination: &str, host: &str, port: u16) -> bool {
        destination.parse::<Destination>().unwrap().is_host(host, port, 443)
    }

    #[test]
    fn a_destination_matches_one_host_or_all_subdomains_on_one_port() {
        for (destination, host, port, expected) in [
            ("api.example.com", "api.example.com", 443, true),
            ("api.example.com", "API.Example.com.", 443, true),
            ("api.example.com", "api.example.com", 80, false),
            ("api.example.com:8443", "api.example.com", 8443, true),
            ("api.example.com:8443", "api.example.com", 443, false),
            ("api.example.com", "api.example.com.evil.net", 443, false),
            ("api.example.com", "evil-api.example.com", 443, false),
            ("*.internal", "a.internal", 443, true),
            ("*.internal", "b.a.internal", 443, true),
            ("*.internal", "internal", 443, false),
            ("*.internal", ".internal", 443, false),
            ("*.internal", "notinternal", 443, false),
            ("10.0.0.1", "10.0.0.1", 443, true),
            ("10.0.0.1", "::ffff:10.0.0.1", 443, true),
            ("[::1]:8080", "[::1]", 8080, true),
            ("2001:db8::1", "[2001:db8::1]", 443, true),
            ("10.0.0.1", "10.0.0.2", 443, false),
        ] {
            assert_eq!(permits(destination, host, port), expected, "{destination} {host}:{port}");
        }
    }

    #[test]
    fn destinations_round_trip_and_parse_errors_suggest_a_fix() {
        for text in [
            "a.example",
            "*",
            "*:8443",
            "*.a.example:8443",
            "10.0.0.1",
            "10.0.0.1:80",
            "[::1]:80",
            "2001:db8::1",
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        for (text, expected) in [
            ("https://api.example.com:8443/v1", "write api.example.com:8443"),
            ("me:secret@api.example.com", "write api.example.com"),
            ("https://me:sec/ret@api.example.com/v1", "write api.example.com"),
            ("api.example.com:0", "invalid port"),
            ("api.example.com:http", "invalid port"),
            ("**", "a wildcard"),
            ("api.*.com", "a wildcard"),
            ("*api.example.com", "a wildcard"),
            ("", "is not a valid host"),
            ("a b", "is not a valid host"),
            ("127.1", "is not a valid host"),
            ("2130706433", "is not a valid host"),
            ("a..b", "is not a valid host"),
        ] {
            let error = text.parse::<Destination>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
        }
    }

    #[test]
    fn secret_names_cannot_escape_their_directory() {
        assert!(is_plain_name("cache-login") && is_plain_name("a.b_C1"));
        for name in ["", ".", "..", ".hidden", "a/b", "../keys/root", "a b", &"x".repeat(64)] {
            assert!(!is_plain_name(name), "{name}");
        }
    }
}
