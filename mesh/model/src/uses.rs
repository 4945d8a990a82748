//! What a workload may use of the world outside the mesh, as its manifest grants it.

mod container;
mod files;
mod secret;
mod shared;
mod swap;

pub use container::ContainerUse;
#[doc(hidden)]
pub use container::Trial;
pub use files::{FileUse, is_guest_path, lies_in};
pub use secret::SecretUse;
#[doc(hidden)]
pub use shared::{HAS_SHARED_STORES, SHARED_STORE, SharedName, SharedNameError};
pub use swap::{Migration, MigrationStage, Replaced};

use crate::limit;
use minicbor::{Decode, Encode};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Destinations of one kind that a workload may have.
pub const DESTINATIONS_MAX: usize = 64;
/// Values of `wasi:config` that a workload may have; names and values have the bounds of variables.
pub const CONFIG_MAX: usize = 64;
/// Stores that a workload may have.
pub const STORES_MAX: usize = 16;
/// Containers of objects that a workload may have.
pub const CONTAINERS_MAX: usize = 16;
/// Paths at which a workload's guests may have a folder or a file.
pub const FILES_MAX: usize = 16;
/// Secrets that a workload may have, beside the logins of its stores.
pub const SECRETS_MAX: usize = 64;
/// A host name (RFC 1123).
const HOST_BYTES_MAX: usize = 253;
/// One label of it.
const LABEL_BYTES_MAX: usize = 63;

/// What a workload may use. Begin with the default, which is nothing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct Uses {
    /// What `wasi:config` answers.
    #[n(0)]
    #[cbor(default)]
    pub config: BTreeMap<String, String>,
    /// Where it may send HTTP requests.
    #[n(1)]
    #[cbor(default)]
    pub http: Vec<Destination>,
    /// Where it may connect over TCP.
    #[n(2)]
    #[cbor(default)]
    pub tcp: Vec<Destination>,
    /// Its key-value stores, by the names under which it opens them.
    #[n(3)]
    #[cbor(default)]
    pub stores: BTreeMap<String, StoreUse>,
    /// Its containers of objects, by the names under which it opens them.
    #[n(4)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, ContainerUse>,
    /// Its folders and files, by the paths under which guests find them.
    #[n(6)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, FileUse>,
    /// Its secrets by name.
    #[n(7)]
    #[cbor(skip_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, SecretUse>,
    /// The store that is on its way to another provider.
    #[n(8)]
    pub migration: Option<Migration>,
    /// Providers of the manifest that an operator replaced.
    #[n(9)]
    #[cbor(skip_if = "Replaced::is_empty")]
    pub replaced: Replaced,
    /// The bucket that the nodes try before it replaces a container's provider.
    #[doc(hidden)]
    #[n(10)]
    pub trial: Option<Trial>,
}

/// A key-value store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct StoreUse {
    /// Where it is, such as `redis://cache.internal:6379`; none for one in the memory of the node.
    #[n(0)]
    pub url: Option<String>,
    /// The name of its login.
    #[n(1)]
    pub secret: Option<String>,
    /// Of one in the mesh ([`MESH`]): the bytes that it may hold.
    #[n(2)]
    pub bytes_max: Option<u64>,
    /// The same: how long a value stays, in milliseconds; for good if none.
    #[n(3)]
    pub lifetime_ms: Option<u64>,
}

/// The label by which nodes say that they provide what `uses` names. On nodes of the first release such a workload
/// would not start, or be denied everything.
pub const PROVIDES: &str = "orbweave.dev/provides";
/// What the labels begin with by which nodes say that they have a folder for workloads; its name follows.
pub const HAS_FOLDER: &str = "orbweave.dev/folder/";
/// The label by which nodes say that guests may have files there. On older ones they would find none.
pub const HAS_FILES: &str = "orbweave.dev/files";

/// The URL of a store that the workload's replicas share, and nodes of the mesh keep.
pub const MESH: &str = "mesh:";

impl StoreUse {
    /// Whether nodes of the mesh keep it.
    pub fn is_of_mesh(&self) -> bool {
        self.url.as_deref() == Some(MESH)
    }
}

impl Uses {
    /// Whether it grants nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether nodes of the mesh keep any of it.
    pub fn needs_voters(&self) -> bool {
        self.all_stores().any(StoreUse::is_of_mesh)
            || self.containers.values().any(|container| container.mesh.is_some())
    }

    /// The names of all its secrets, logins among them.
    pub fn secret_names(&self) -> impl Iterator<Item = &String> {
        let stores = self.all_stores().flat_map(|store| &store.secret);
        self.secrets
            .keys()
            .chain(stores)
            .chain(self.containers.values().flat_map(|container| &container.secret))
            .chain(self.trial.iter().flat_map(|trial| &trial.container.secret))
    }

    fn all_stores(&self) -> impl Iterator<Item = &StoreUse> {
        self.stores.values().chain(self.migration.iter().map(|migration| &migration.to))
    }

    /// What is above its bound, and the bound.
    pub fn beyond(&self) -> Option<(&'static str, u64)> {
        let bounds = [
            (self.config.len(), "values of configuration", CONFIG_MAX),
            (self.http.len().max(self.tcp.len()), "destinations", DESTINATIONS_MAX),
            (self.stores.len(), "stores", STORES_MAX),
            (self.containers.len(), "containers", CONTAINERS_MAX),
            (self.files.len(), "paths of files", FILES_MAX),
            (self.secrets.len(), "secrets", SECRETS_MAX),
        ];
        let above = bounds.into_iter().find(|(len, _, max)| len > max);
        above.map(|(_, what, max)| (what, max as u64))
    }
}

/// Where a workload may connect: a host by its name, all hosts below a name (`*.example.com`), or an
/// address; with a port, or with the one that is usual for what is spoken.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    host: Host,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Name(String),
    /// What names of these hosts end with, from the point on.
    Below(String),
    Address(IpAddr),
}

/// Why a text is no destination. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DestinationError {
    /// It has more than a host and a port. What it says is not repeated: it may have a password.
    #[error("a destination has a host and perhaps a port, and neither a scheme nor a path: write {0}")]
    Url(String),
    /// Its port is none.
    #[error("{0:?} has no port from 1 to 65535 behind its `:`; an IPv6 address stands in [ ]")]
    Port(String),
    /// Its wildcard is for something else than whole labels at the beginning.
    #[error("{0:?} has a wildcard that is not allowed: write `*.example.com` for all hosts below a name")]
    Wildcard(String),
    /// Its host is no name.
    #[error("{0:?} is no host: write a name such as api.example.com, `*.example.com` or an address")]
    Name(String),
}

impl Destination {
    /// Whether it is of this host, as a name or an address in text, at this port; `usual` is the port
    /// where none is written.
    pub fn is_host(&self, host: &str, port: u16, usual: u16) -> bool {
        let host = normal(host);
        self.port.unwrap_or(usual) == port
            && match &self.host {
                Host::Name(name) => *name == host,
                Host::Below(end) => host.len() > end.len() && host.ends_with(end.as_str()),
                Host::Address(address) => literal(&host) == Some(address.to_canonical()),
            }
    }

    /// Whether it is this very address at this port.
    pub fn is_address(&self, address: IpAddr, port: u16, usual: u16) -> bool {
        self.port.unwrap_or(usual) == port
            && matches!(self.host, Host::Address(own) if own.to_canonical() == address.to_canonical())
    }

    /// Whether a host of this name is meant at any port.
    pub fn is_named(&self, host: &str) -> bool {
        let port = self.port.unwrap_or_default();
        self.is_host(host, port, port)
    }

    /// The port, where one is written.
    pub fn port(&self) -> Option<u16> {
        self.port
    }
}

/// A host as text compares it: in small letters, and without the point at its end.
fn normal(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// An address in text, which is in brackets in a URL.
fn literal(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn is_name(name: &str) -> bool {
    let fine = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_';
    (1..=HOST_BYTES_MAX).contains(&name.len())
        && name
            .split('.')
            .all(|label| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(fine))
        // Resolvers take `127.1` and `2130706433` for addresses, so that a name would hide one.
        && name.rsplit('.').next().is_some_and(|last| !last.bytes().all(|b| b.is_ascii_digit()))
}

impl FromStr for Destination {
    type Err = DestinationError;

    fn from_str(text: &str) -> Result<Self, DestinationError> {
        let shown = || text.chars().take(80).collect::<String>();
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        if authority != text || text.contains('@') {
            let host = authority.rsplit('@').next().unwrap_or_default();
            return Err(DestinationError::Url(host.chars().take(80).collect()));
        }
        // An IPv6 address has colons of its own.
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self { host: Host::Address(address), port: None });
        }
        let after_address = text.rfind(']').map_or(0, |end| end + 1);
        let (host, port) = match text[after_address..].find(':') {
            None => (text, None),
            Some(colon) => {
                let (host, port) = text.split_at(after_address + colon);
                let port = port[1..].parse::<u16>().ok().filter(|port| *port > 0);
                (host, Some(port.ok_or_else(|| DestinationError::Port(shown()))?))
            }
        };
        if let Some(address) = literal(host) {
            return Ok(Self { host: Host::Address(address), port });
        }
        let name = normal(host);
        let host = match name.strip_prefix('*') {
            Some(end) if end.strip_prefix('.').is_some_and(is_name) => Host::Below(end.to_owned()),
            _ if name.contains('*') => return Err(DestinationError::Wildcard(shown())),
            _ if is_name(&name) => Host::Name(name),
            _ => return Err(DestinationError::Name(shown())),
        };
        Ok(Self { host, port })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (Host::Name(name), _) => write!(f, "{name}")?,
            (Host::Below(end), _) => write!(f, "*{end}")?,
            (Host::Address(IpAddr::V6(address)), Some(_)) => write!(f, "[{address}]")?,
            (Host::Address(address), _) => write!(f, "{address}")?,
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

/// The name of a store or of a secret: a file may be called so.
pub fn is_plain_name(name: &str) -> bool {
    let fine = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    (1..=limit::NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(fine) && !name.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permits(destination: &str, host: &str, port: u16) -> bool {
        destination.parse::<Destination>().unwrap().is_host(host, port, 443)
    }

    #[test]
    fn a_destination_is_one_host_or_all_below_a_name_at_one_port() {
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
    fn a_destination_is_written_as_it_is_read_and_what_is_none_says_what_to_write() {
        for text in ["a.example", "*.a.example:8443", "10.0.0.1", "10.0.0.1:80", "[::1]:80", "2001:db8::1"] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        for (text, why) in [
            ("https://api.example.com:8443/v1", "write api.example.com:8443"),
            ("me:secret@api.example.com", "write api.example.com"),
            ("api.example.com:0", "no port"),
            ("api.example.com:http", "no port"),
            ("*", "a wildcard"),
            ("api.*.com", "a wildcard"),
            ("*api.example.com", "a wildcard"),
            ("", "is no host"),
            ("a b", "is no host"),
            ("127.1", "is no host"),
            ("2130706433", "is no host"),
            ("a..b", "is no host"),
        ] {
            let error = text.parse::<Destination>().unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("secret"), "{text}: {error}");
        }
    }

    #[test]
    fn names_of_secrets_lead_to_no_other_folder() {
        assert!(is_plain_name("cache-login") && is_plain_name("a.b_C1"));
        for name in ["", ".", "..", ".hidden", "a/b", "../keys/root", "a b", &"x".repeat(64)] {
            assert!(!is_plain_name(name), "{name}");
        }
    }
}
