//! What a component may use of the world outside the mesh: the `uses` of a manifest.

use super::containers::{ContainerSource, blobstore};
use super::field::{self, EnvValue, parsed_list, parsed_option};
use super::files::{FileSource, files};
use super::quantity::{Memory, Span};
use super::secrets::{NO_SECRET_NAME, SecretSource, secrets};
use orbweave_core::register::STORE_BYTES_MAX;
use orbweave_model::provider_url::{NatsAddress, RedisAddress};
use orbweave_model::uses::{
    CONFIG_MAX, CONTAINERS_MAX, DESTINATIONS_MAX, Destination, FILES_MAX, HAS_FILES, HAS_FOLDER,
    HAS_SHARED_STORES, MESH, PROVIDES, SECRETS_MAX, STORES_MAX, SecretUse, StoreUse, Uses as Agreed,
    is_plain_name,
};
use orbweave_model::{LabelError, Selector};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Names and values of the configuration together: they travel in the workload's record.
const CONFIG_BYTES_MAX: usize = 8 * 1024;
/// The name of a value.
const CONFIG_NAME_BYTES_MAX: usize = 128;
/// A host, all below one, or an address, each perhaps with a port; for the schema.
const DESTINATION_PATTERN: &str = r"^(\*\.)?[^\s/@*]+$";
pub(super) const NAME_PATTERN: &str = r"^[A-Za-z0-9_-][A-Za-z0-9._-]*$";

/// What the component may use of the world outside the mesh. Everything else is absent or denied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Uses {
    /// What `wasi:config` answers. Every member of the mesh can read it.
    #[serde(deserialize_with = "config")]
    #[schemars(with = "BTreeMap<String, EnvValue>", extend("maxProperties" = CONFIG_MAX))]
    pub config: BTreeMap<String, String>,
    /// Hosts that it may send HTTP requests to: `api.example.com`, `*.example.com` for all below a
    /// name, or an address; with a port, else at 443 and 80.
    #[serde(deserialize_with = "http")]
    #[schemars(with = "Vec<String>", length(max = DESTINATIONS_MAX), inner(regex(pattern = DESTINATION_PATTERN)))]
    pub http: Vec<Destination>,
    /// Hosts and ports that it may connect to over TCP, such as `db.example.com:5432`.
    #[serde(deserialize_with = "tcp")]
    #[schemars(with = "Vec<String>", length(max = DESTINATIONS_MAX), inner(regex(pattern = r"^(\*\.)?[^\s/@*]+:[0-9]+$")))]
    pub tcp: Vec<Destination>,
    /// Its key-value stores by name. The one called `default` is opened without a name.
    #[serde(deserialize_with = "keyvalue")]
    #[schemars(with = "BTreeMap<String, StoreSource>", extend("maxProperties" = STORES_MAX))]
    pub keyvalue: BTreeMap<String, StoreSource>,
    /// Its containers of `wasi:blobstore` by name.
    #[serde(deserialize_with = "blobstore")]
    #[schemars(with = "BTreeMap<String, ContainerSource>", extend("maxProperties" = CONTAINERS_MAX))]
    pub blobstore: BTreeMap<String, ContainerSource>,
    /// Its files, by the paths where it finds them: a size makes a scratch folder (`/tmp: 64Mi`), a path takes a folder
    /// or a file along that it can read (`/assets: ./assets`, relative to the manifest).
    #[serde(deserialize_with = "files")]
    #[schemars(with = "BTreeMap<String, FileSource>", extend("maxProperties" = FILES_MAX))]
    pub files: BTreeMap<String, FileSource>,
    /// Its secrets, which `wasi:config` answers by name. Only nodes that may run it have them.
    #[serde(deserialize_with = "secrets")]
    #[schemars(with = "Vec<SecretSource>", length(max = SECRETS_MAX))]
    pub secrets: BTreeMap<String, SecretUse>,
}

/// Where a key-value store is.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(untagged)]
pub enum StoreSource {
    /// `memory`: in the memory of each node, shared by the replicas there and lost with the node.
    #[schemars(schema_with = "memory_schema")]
    Memory,
    /// `mesh`: kept by nodes of the mesh, and shared by all replicas.
    #[schemars(schema_with = "mesh_schema")]
    Mesh(MeshStore),
    /// On a server.
    Server(StoreServer),
}

/// The shortest time that a value stays.
const TTL_MIN: Duration = Duration::from_secs(1);

/// What a store of the mesh may hold: `{ mesh: 256Mi, ttl: 1h }`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MeshStore {
    /// Keys and values together; 64 MiB if nothing is said.
    pub size: Option<Memory>,
    /// How long a value stays; for good if nothing is said.
    pub ttl: Option<Span>,
}

/// All that a map about a store may say.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct StoreMap {
    #[serde(default, deserialize_with = "parsed_option")]
    mesh: Option<Memory>,
    #[serde(default, deserialize_with = "parsed_option")]
    ttl: Option<Span>,
    #[serde(default, deserialize_with = "redis")]
    redis: Option<String>,
    #[serde(default, deserialize_with = "nats")]
    nats: Option<String>,
    #[serde(default, deserialize_with = "secret")]
    secret: Option<String>,
    // Listed for error messages: see `sharing`.
    shared: Option<IgnoredAny>,
    across_zones: Option<IgnoredAny>,
}

impl StoreMap {
    fn source(self) -> Result<StoreSource, String> {
        let Self { mesh, ttl, redis, nats, secret, shared: None, across_zones: None } = self else {
            return Err(field::ONLY_FOR_SERVICES.to_owned());
        };
        match (mesh, &redis, &nats) {
            (Some(size), None, None) if size.0 > STORE_BYTES_MAX => {
                Err(format!("a store of the mesh has at most {}", Memory(STORE_BYTES_MAX)))
            }
            (Some(_), None, None) if secret.is_some() => {
                Err("a store of the mesh has no `secret`: leave it out".to_owned())
            }
            (Some(_), None, None) if ttl.is_some_and(|ttl| ttl.0 < TTL_MIN) => {
                Err("a value stays for 1s at least: leave `ttl` out where it is to stay for good".to_owned())
            }
            (Some(_), None, None) => Ok(StoreSource::Mesh(MeshStore { size: mesh, ttl })),
            (None, Some(_), None) | (None, None, Some(_)) if ttl.is_some() => {
                Err("`ttl` is for a store of the mesh, as in `{ mesh: 64Mi, ttl: 1h }`".to_owned())
            }
            (None, Some(_), None) | (None, None, Some(_)) => {
                Ok(StoreSource::Server(StoreServer { redis, nats, secret }))
            }
            _ => Err("a store is in one place: write either `mesh`, `redis` or `nats`".to_owned()),
        }
    }
}

/// A server of Redis or Valkey, or a bucket of NATS.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("oneOf" = [{ "required": ["redis"] }, { "required": ["nats"] }]))]
pub struct StoreServer {
    /// Where it is: `redis://cache.example.com:6379`, `rediss://` for TLS, `/2` behind it for a database.
    #[schemars(regex(pattern = r"^(redis|valkey)s?://[^\s@]+$"))]
    pub redis: Option<String>,
    /// A bucket of JetStream: `nats://nats.example.com:4222/BUCKET`, `tls://` for TLS.
    #[schemars(regex(pattern = r"^(nats|tls)://[^\s/@]+/[A-Za-z0-9_-]+$"))]
    pub nats: Option<String>,
    /// The secret with its login: `orbweave secret set NAME`.
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub secret: Option<String>,
}

fn memory_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "const": "memory" })
}

fn mesh_schema(_: &mut SchemaGenerator) -> Schema {
    field::mesh_schema(true)
}

impl Uses {
    /// Whether it asks for nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Conditions on a node's labels, and that it provides what is asked for, has files and has its folders; an error if
    /// they are too many.
    pub fn requires(&self, conditions: &Selector) -> Result<Selector, LabelError> {
        let mut all = conditions.clone();
        if !self.is_empty() {
            all.and(PROVIDES)?;
        }
        if !self.files.is_empty() {
            all.and(HAS_FILES)?;
        }
        if self.as_agreed().is_some_and(|uses| !uses.shared().is_empty()) {
            all.and(HAS_SHARED_STORES)?;
        }
        for folder in self.blobstore.values().filter_map(ContainerSource::folder) {
            all.and(&format!("{HAS_FOLDER}{folder}"))?;
        }
        Ok(all)
    }

    /// As the mesh agrees on it; none where nothing is asked for.
    pub fn as_agreed(&self) -> Option<Agreed> {
        let mut agreed = Agreed::default();
        (agreed.config, agreed.secrets) = (self.config.clone(), self.secrets.clone());
        (agreed.http, agreed.tcp) = (self.http.clone(), self.tcp.clone());
        let stores = self.keyvalue.iter();
        agreed.stores = stores.map(|(name, source)| (name.clone(), source.as_agreed())).collect();
        let containers = self.blobstore.iter();
        agreed.containers = containers.map(|(name, source)| (name.clone(), source.as_agreed())).collect();
        let files = self.files.iter();
        agreed.files = files.map(|(path, source)| (path.clone(), source.as_agreed())).collect();
        (!self.is_empty()).then_some(agreed)
    }
}

impl StoreSource {
    /// As the mesh agrees on it.
    pub fn as_agreed(&self) -> StoreUse {
        let mut used = StoreUse::default();
        match self {
            Self::Memory => {}
            Self::Mesh(MeshStore { size, ttl }) => {
                used.url = Some(MESH.to_owned());
                (used.bytes_max, used.lifetime_ms) = (size.map(|size| size.0), ttl.map(Span::millis));
            }
            Self::Server(StoreServer { redis, nats, secret }) => {
                (used.url, used.secret) = (redis.clone().or_else(|| nats.clone()), secret.clone());
            }
        }
        used
    }
}

impl<'de> Deserialize<'de> for StoreSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = StoreSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`mesh`, `memory`, or a map with `mesh`, `redis` or `nats`")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<StoreSource, E> {
                match text {
                    "memory" => Ok(StoreSource::Memory),
                    "mesh" => Ok(StoreSource::Mesh(MeshStore::default())),
                    // It may be an address with a password, which is not repeated.
                    _ => Err(E::custom(
                        "write `mesh`, `memory`, or `{ redis: \"redis://cache.example.com:6379\" }`",
                    )),
                }
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<StoreSource, A::Error> {
                let map = StoreMap::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
                map.source().map_err(A::Error::custom)
            }
        }

        d.deserialize_any(Either)
    }
}

/// What the tasks of a job may use: a name that is used once has no store that lasts.
pub(super) fn of_job<'de, D: Deserializer<'de>>(d: D) -> Result<Uses, D::Error> {
    let uses = Uses::deserialize(d)?;
    let is_of_mesh = |(_, source): &(&String, &ContainerSource)| matches!(source, ContainerSource::Mesh(_));
    if let Some((name, _)) = uses.blobstore.iter().find(is_of_mesh) {
        return Err(D::Error::custom(format!(
            "jobs have no container of the mesh: name a folder or a bucket for {name}, or have a service keep it"
        )));
    }
    match uses.keyvalue.iter().find(|(_, source)| matches!(source, StoreSource::Mesh(_))) {
        None => Ok(uses),
        Some((name, _)) => Err(D::Error::custom(format!(
            "jobs have no store of the mesh: write `{name}: memory`, name a server, or have a service keep it"
        ))),
    }
}

fn config<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, String>, D::Error> {
    let values = BTreeMap::<String, EnvValue>::deserialize(d)?;
    let bytes: usize = values.iter().map(|(name, value)| name.len() + value.0.len()).sum();
    if let Some(name) = values.keys().find(|name| !(1..=CONFIG_NAME_BYTES_MAX).contains(&name.len())) {
        let len = name.len();
        return Err(D::Error::custom(format!(
            "a name has 1 to {CONFIG_NAME_BYTES_MAX} bytes, and this one {len}"
        )));
    }
    if values.len() > CONFIG_MAX || bytes > CONFIG_BYTES_MAX {
        return Err(D::Error::custom(format!(
            "{} values with {bytes} bytes are more than the {CONFIG_MAX} values and {CONFIG_BYTES_MAX} bytes allowed",
            values.len()
        )));
    }
    Ok(values.into_iter().map(|(name, value)| (name, value.0)).collect())
}

pub(super) fn http<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<Destination>, D::Error> {
    let destinations = parsed_list::<Destination, D>(d)?.unwrap_or_default();
    if destinations.len() > DESTINATIONS_MAX {
        let given = destinations.len();
        return Err(D::Error::custom(format!(
            "{given} destinations are more than the {DESTINATIONS_MAX} allowed: write `*.example.com` for all below a \
             name"
        )));
    }
    Ok(destinations)
}

fn tcp<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<Destination>, D::Error> {
    let destinations = http(d)?;
    match destinations.iter().find(|destination| destination.port().is_none()) {
        None => Ok(destinations),
        Some(lacks) => Err(D::Error::custom(format!("{lacks} has no port: write `{lacks}:5432`"))),
    }
}

fn keyvalue<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, StoreSource>, D::Error> {
    let stores = BTreeMap::<String, StoreSource>::deserialize(d)?;
    if stores.len() > STORES_MAX {
        let given = stores.len();
        return Err(D::Error::custom(format!("{given} stores are more than the {STORES_MAX} allowed")));
    }
    match stores.keys().find(|name| !is_plain_name(name)) {
        None => Ok(stores),
        Some(name) => Err(D::Error::custom(no_name(name, "store"))),
    }
}

fn redis<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    address::<RedisAddress, D>(d)
}

fn nats<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    address::<NatsAddress, D>(d)
}

/// The text of an address, which is one.
pub(super) fn address<'de, T, D>(d: D) -> Result<Option<String>, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    let text = Option::<String>::deserialize(d)?;
    match text.as_ref().map(|text| text.parse::<T>()) {
        Some(Err(why)) => Err(D::Error::custom(format!("this is {why}"))),
        _ => Ok(text),
    }
}

pub(super) fn secret<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_plain_name(&name) => Err(D::Error::custom(NO_SECRET_NAME)),
        name => Ok(name),
    }
}

pub(super) fn no_name(text: &str, what: &str) -> String {
    let shown: String = text.chars().take(80).collect();
    format!("{shown:?} is no name of a {what}: 1 to 63 letters, digits, '-', '_' and '.'")
}

#[cfg(test)]
mod tests {
    use super::super::parse_yaml;
    use super::*;
    use orbweave_model::limit;

    const ALL: &str = "
config: { region: eu-central, retries: 3 }
http: [api.example.com, \"*.internal:8443\"]
tcp: [\"db.internal:5432\"]
keyvalue: { default: memory, sessions: { redis: \"redis://cache.internal:6379\", secret: cache-login } }
";

    #[test]
    fn what_is_asked_for_is_agreed_as_it_is_written() {
        let agreed = parse_yaml::<Uses>(ALL).unwrap().as_agreed().unwrap();
        assert_eq!(agreed.config["retries"], "3");
        assert_eq!(agreed.http[1].to_string(), "*.internal:8443");
        assert_eq!(agreed.tcp[0].port(), Some(5432));
        assert_eq!(agreed.stores["default"], StoreUse::default());
        assert_eq!(agreed.stores["sessions"].url.as_deref(), Some("redis://cache.internal:6379"));
        assert_eq!(agreed.stores["sessions"].secret.as_deref(), Some("cache-login"));
        assert_eq!(parse_yaml::<Uses>("{}").unwrap().as_agreed(), None);
        let stores = parse_yaml::<Uses>("keyvalue: { a: mesh, b: { mesh: 8Mi, ttl: 1h } }").unwrap();
        let stores = stores.as_agreed().unwrap().stores;
        assert!(stores["a"].is_of_mesh() && stores["a"].bytes_max.is_none());
        assert_eq!((stores["b"].bytes_max, stores["b"].lifetime_ms), (Some(8 << 20), Some(3_600_000)));
    }

    #[test]
    fn who_uses_something_runs_only_on_nodes_that_provide_it() {
        let requires = |text: &str, conditions: &str| {
            let all = parse_yaml::<Uses>(text).unwrap().requires(&conditions.parse().unwrap());
            all.map(|all| all.to_string()).map_err(|e| e.to_string())
        };
        let both = Ok(format!("tier=edge, {PROVIDES}"));
        assert_eq!(requires("http: [a.example]", ""), Ok(PROVIDES.to_owned()));
        assert_eq!(requires("tcp: [\"a.example:1\"]", "tier=edge"), both);
        assert_eq!(requires("keyvalue: { default: memory }", "tier=edge"), both);
        assert_eq!(requires("config: { a: b }", "tier=edge"), both);
        assert_eq!(requires("{}", "tier=edge"), Ok("tier=edge".to_owned()));
        let many = vec!["tier"; limit::SELECTOR_TERMS_MAX].join(", ");
        assert!(requires("config: { a: b }", &many).unwrap_err().contains("conditions"));
    }

    #[test]
    fn an_error_names_the_place_and_what_to_write_and_never_a_password() {
        for (text, place, what) in [
            ("http: [\"https://api.example.com/v1\"]", "1:8: http[0]", "write api.example.com"),
            ("http: [a, \"*\"]", "1:11: http[1]", "write `*.example.com`"),
            ("tcp: [db.internal]", "tcp", "write `db.internal:5432`"),
            ("secrets: [token=battery]", "secrets", "`orbweave secret set NAME`"),
            ("secrets: [a, { name: a, hosts: [b] }]", "secrets", "named twice"),
            ("secrets: [{ name: a, hosts: [] }]", "secrets", "`hosts` names none"),
            ("secrets: [{ name: a, value: battery }]", "secrets[0]", "unknown field `value`"),
            ("sockets: [a]", "1:1", "unknown field `sockets`"),
            ("keyvalue: { default: disk }", "keyvalue.default", "write `mesh`"),
            ("keyvalue: { a/b: memory }", "keyvalue", "no name of a store"),
            ("keyvalue: { s: { nats: \"nats://host\" } }", "keyvalue.s.nats", "write nats://"),
            ("keyvalue: { s: { nats: \"nats://me:battery@host/b\" } }", "keyvalue.s.nats", "`secret` names"),
            ("keyvalue: { s: { mesh: 2Gi } }", "keyvalue.s", "at most 1Gi"),
            ("keyvalue: { s: { mesh: 8Mi, ttl: 0s } }", "keyvalue.s", "leave `ttl` out"),
            ("keyvalue: { s: { redis: \"redis://c\", ttl: 1h } }", "keyvalue.s", "`ttl` is for"),
            ("keyvalue: { s: { secret: a } }", "keyvalue.s", "either `mesh`, `redis` or `nats`"),
            (
                "keyvalue: { s: { redis: \"redis://:battery@cache\" } }",
                "keyvalue.s.redis",
                "the secret that `secret` names",
            ),
            ("keyvalue: { s: \"redis://:battery@cache\" }", "keyvalue.s", "write `mesh`"),
            (
                "keyvalue: { s: { redis: \"redis://c\", secret: \"battery/staple\" } }",
                "keyvalue.s.secret",
                "no name",
            ),
        ] {
            let error = parse_yaml::<Uses>(text).unwrap_err().to_string();
            assert!(error.contains(place) && error.contains(what), "{text}: {error}");
            assert!(!error.contains("battery"), "{error}");
        }
    }
}
