//! The `uses` section of a manifest, which grants a component access to external resources.

use super::containers::{ContainerSource, deserialize_blobstore};
use super::databases::{PostgresSource, SqliteSource, deserialize_databases};
use super::field::{self, EnvValue, parsed_list, parsed_option};
use super::files::{FileSource, deserialize_files};
use super::plugins::PluginInterfaces;
use super::quantity::{Memory, Span};
use super::secrets::{NO_SECRET_NAME, SecretSource, deserialize_secrets};
use super::sharing::{MirrorTo, SharedName, SharedStoreUse, Sharing};
use orbweave_core::register::{STORE_BYTES, STORE_BYTES_MAX};
use orbweave_model::provider_url::{NatsAddress, RedisAddress};
use orbweave_model::uses::{
    CONFIG_MAX, CONTAINERS_MAX, DESTINATIONS_MAX, Destination, EXTENSIONS_LABEL, FILES_MAX, HAS_FILES,
    HAS_FOLDER, LISTEN_PORTS_MAX, ListenPort, MESH, PROVIDES, SECRETS_MAX, SHARED_STORES_LABEL, SITE_LABEL,
    STORES_MAX, SecretUse, StoreUse, Uses as Agreed, is_plain_name,
};
use orbweave_model::{LabelError, Selector};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Maximum total size of configuration names and values, which are stored in the workload's record.
const CONFIG_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of the name of a value in `uses.config`.
const CONFIG_NAME_BYTES_MAX: usize = 128;
/// JSON Schema pattern for a destination: a host, a wildcard domain or an IP address, with an optional port.
const DESTINATION_PATTERN: &str = r"^((\*\.)?[^\s/@*]+|\*(:[0-9]+)?)$";
pub(super) const RESOURCE_NAME_PATTERN: &str = r"^[A-Za-z0-9_-][A-Za-z0-9._-]*$";

/// The external resources that a component may use. Everything else is unavailable or denied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Uses {
    /// The values that `wasi:config` returns. Every member of the mesh can read them.
    #[serde(deserialize_with = "deserialize_config")]
    #[schemars(with = "BTreeMap<String, EnvValue>", extend("maxProperties" = CONFIG_MAX))]
    pub config: BTreeMap<String, String>,
    /// The hosts that the component may send HTTP requests to: `api.example.com`, `*.example.com` for all
    /// subdomains, `*` for all public hosts, an IP address, or the `.mesh` name of another service. Without a port, 443 and 80 are allowed.
    #[serde(deserialize_with = "deserialize_destinations")]
    #[schemars(with = "Vec<String>", length(max = DESTINATIONS_MAX), inner(regex(pattern = DESTINATION_PATTERN)))]
    pub http: Vec<Destination>,
    /// The hosts and ports that the component may connect to over TCP, such as `db.example.com:5432`.
    #[serde(deserialize_with = "deserialize_socket_destinations")]
    #[schemars(with = "Vec<String>", length(max = DESTINATIONS_MAX), inner(regex(pattern = r"^(\*\.)?[^\s/@*]+:[0-9]+$")))]
    pub tcp: Vec<Destination>,
    /// The hosts and ports that the component may send UDP datagrams to, such as `192.168.1.20:502`.
    #[serde(deserialize_with = "deserialize_socket_destinations")]
    #[schemars(with = "Vec<String>", length(max = DESTINATIONS_MAX), inner(regex(pattern = r"^(\*\.)?[^\s/@*]+:[0-9]+$")))]
    pub udp: Vec<Destination>,
    /// The ports on which a service may listen, such as `5005/udp` or `9000/tcp`. It runs only on nodes that
    /// allow them with `--allow-listen`.
    #[serde(deserialize_with = "deserialize_listen_ports")]
    #[schemars(with = "Vec<String>", length(max = LISTEN_PORTS_MAX), inner(regex(pattern = "^[0-9]+(/(tcp|udp))?$")))]
    pub listen: Vec<ListenPort>,
    /// The key-value stores, by name. The store called `default` is opened without a name.
    #[serde(deserialize_with = "deserialize_keyvalue_stores")]
    #[schemars(with = "BTreeMap<String, StoreSource>", extend("maxProperties" = STORES_MAX))]
    pub keyvalue: BTreeMap<String, StoreSource>,
    /// The SQLite databases, by name. The mesh keeps them.
    #[serde(deserialize_with = "deserialize_databases")]
    #[schemars(extend("maxProperties" = STORES_MAX))]
    pub sqlite: BTreeMap<String, SqliteSource>,
    /// The databases on PostgreSQL servers, by name.
    #[serde(deserialize_with = "deserialize_databases")]
    #[schemars(extend("maxProperties" = STORES_MAX))]
    pub postgres: BTreeMap<String, PostgresSource>,
    /// The `wasi:blobstore` containers, by name.
    #[serde(deserialize_with = "deserialize_blobstore")]
    #[schemars(with = "BTreeMap<String, ContainerSource>", extend("maxProperties" = CONTAINERS_MAX))]
    pub blobstore: BTreeMap<String, ContainerSource>,
    /// The component's files, by guest path. A size creates a scratch directory (`/tmp: 64Mi`). A path
    /// relative to the manifest deploys a read-only file or directory (`/assets: ./assets`).
    #[serde(deserialize_with = "deserialize_files")]
    #[schemars(with = "BTreeMap<String, FileSource>", extend("maxProperties" = FILES_MAX))]
    pub files: BTreeMap<String, FileSource>,
    /// The secrets that `wasi:config` returns by name. They are sent only to nodes that may run the
    /// component.
    #[serde(deserialize_with = "deserialize_secrets")]
    #[schemars(with = "Vec<SecretSource>", length(max = SECRETS_MAX))]
    pub secrets: BTreeMap<String, SecretUse>,
    /// The imported interfaces that a plugin serves. The service runs only on nodes that have these plugins.
    pub plugins: PluginInterfaces,
}

/// The backend of a key-value store.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(untagged)]
#[non_exhaustive]
pub enum StoreSource {
    /// `memory`: stored in each node's memory, shared by the replicas on that node, and lost when the node
    /// stops.
    #[schemars(schema_with = "memory_store_schema")]
    Memory,
    /// `mesh`: stored on the mesh's nodes and shared by all replicas.
    #[schemars(schema_with = "mesh_store_schema")]
    Mesh(MeshStore, Sharing),
    /// A store on an external Redis, Valkey or NATS server.
    Server(StoreServer),
    /// A `mesh` store with `shared`, once the manifest has been read and its full name is known.
    #[schemars(skip)]
    Shared(SharedStoreUse),
}

/// Minimum `ttl` that a manifest may set for the values of a `mesh` store.
const TTL_MIN: Duration = Duration::from_secs(1);

/// The settings of a `mesh` store, as in `{ mesh: 256Mi, ttl: 1h }`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MeshStore {
    /// The limit on the total size of keys and values. Defaults to 64 MiB.
    pub size: Option<Memory>,
    /// The time after which a value expires. By default values never expire.
    pub ttl: Option<Span>,
}

/// All fields allowed in the map form of a [`StoreSource`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct StoreFields {
    #[serde(default, deserialize_with = "deserialize_store_size")]
    mesh: Option<Memory>,
    #[serde(default, deserialize_with = "parsed_option")]
    ttl: Option<Span>,
    #[serde(default, deserialize_with = "deserialize_redis_url")]
    redis: Option<String>,
    #[serde(default, deserialize_with = "deserialize_nats_url")]
    nats: Option<String>,
    #[serde(default, deserialize_with = "deserialize_secret_name")]
    secret: Option<String>,
    shared: Option<SharedName>,
    across_zones: Option<bool>,
    mirror: Option<SharedName>,
    mirror_to: Option<MirrorTo>,
    per_site: Option<bool>,
}

pub(super) fn deserialize_store_size<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Memory>, D::Error> {
    let Some(text) = Option::<String>::deserialize(d)? else { return Ok(None) };
    let size = Memory::of_many(&text).map_err(D::Error::custom)?;
    if size.0 == 0 {
        Err(D::Error::custom("the size of a `mesh` store must be at least 1Mi"))
    } else {
        Ok(Some(size))
    }
}

impl StoreFields {
    fn into_source(self) -> Result<StoreSource, String> {
        let Self { mesh, ttl, redis, nats, secret, shared, across_zones, mirror, mirror_to, per_site } = self;
        let sharing = Sharing { shared, across_zones, mirror, mirror_to, per_site };
        sharing.validate(mesh.is_some() || ttl.is_some())?;
        match (mesh.or(sharing.is_stated().then_some(Memory(STORE_BYTES))), &redis, &nats) {
            (Some(size), None, None) if size.0 > STORE_BYTES_MAX => {
                Err(format!("the size of a `mesh` store must be at most {}", Memory(STORE_BYTES_MAX)))
            }
            (Some(_), None, None) if secret.is_some() => {
                Err("a `mesh` store does not use `secret`: remove it".to_owned())
            }
            (Some(_), None, None) if ttl.is_some_and(|ttl| ttl.0 < TTL_MIN) => {
                Err("`ttl` must be at least 1s: remove `ttl` if values should never expire".to_owned())
            }
            (Some(_), None, None) => Ok(StoreSource::Mesh(MeshStore { size: mesh, ttl }, sharing)),
            (None, Some(_), None) | (None, None, Some(_)) if ttl.is_some() => {
                Err("`ttl` is for `mesh` stores only, as in `{ mesh: 64Mi, ttl: 1h }`".to_owned())
            }
            (None, Some(_), None) | (None, None, Some(_)) => {
                Ok(StoreSource::Server(StoreServer { redis, nats, secret }))
            }
            _ => {
                Err("a store must have exactly one backend: write either `mesh`, `redis` or `nats`"
                    .to_owned())
            }
        }
    }
}

/// A Redis or Valkey server, or a NATS bucket.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("oneOf" = [{ "required": ["redis"] }, { "required": ["nats"] }]))]
pub struct StoreServer {
    /// The server's URL, such as `redis://cache.example.com:6379`. Use `rediss://` for TLS, and append `/2`
    /// to select a database.
    #[schemars(regex(pattern = r"^(redis|valkey)s?://[^\s@]+$"))]
    pub redis: Option<String>,
    /// The URL of a JetStream bucket, such as `nats://nats.example.com:4222/BUCKET`. Use `tls://` for TLS.
    #[schemars(regex(pattern = r"^(nats|tls)://[^\s/@]+/[A-Za-z0-9_-]+$"))]
    pub nats: Option<String>,
    /// The name of the secret that holds the credentials, created with `orbweave secret set NAME`.
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN))]
    pub secret: Option<String>,
}

fn memory_store_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "const": "memory" })
}

fn mesh_store_schema(_: &mut SchemaGenerator) -> Schema {
    field::mesh_backend_schema(true)
}

impl Uses {
    /// Returns whether no resources are requested, apart from plugins.
    pub fn is_empty(&self) -> bool {
        *self == Self { plugins: self.plugins.clone(), ..Self::default() }
    }

    /// Adds the node labels that the declared resources require to the node selector `conditions`. The labels
    /// indicate support for providers, files, shared stores, each port and each named directory. Fails if the selector
    /// would have too many conditions.
    pub fn requires(&self, conditions: &Selector) -> Result<Selector, LabelError> {
        let mut all = conditions.clone();
        if !self.is_empty() {
            all.and(PROVIDES)?;
        }
        if !self.files.is_empty() {
            all.and(HAS_FILES)?;
        }
        if self.as_agreed().is_some_and(|uses| !uses.shared_store_names().is_empty()) {
            all.and(SHARED_STORES_LABEL)?;
        }
        if self.http.iter().any(Destination::is_any_host) {
            all.and(EXTENSIONS_LABEL)?;
        }
        // The nodes that support sites also support these sockets, and databases.
        if !self.udp.is_empty() || !self.listen.is_empty() || self.databases_as_agreed().next().is_some() {
            all.and(SITE_LABEL)?;
        }
        self.listen.iter().try_for_each(|port| all.and(&port.label()))?;
        for dir_name in self.blobstore.values().filter_map(ContainerSource::folder) {
            all.and(&format!("{HAS_FOLDER}{dir_name}"))?;
        }
        Ok(all)
    }

    /// Converts the section into the form that is stored in the workload's record. Returns `None` if it is
    /// empty.
    pub fn as_agreed(&self) -> Option<Agreed> {
        let mut uses = Agreed::default();
        (uses.config, uses.secrets) = (self.config.clone(), self.secrets.clone());
        (uses.http, uses.tcp) = (self.http.clone(), self.tcp.clone());
        (uses.udp, uses.listen) = (self.udp.clone(), self.listen.clone());
        let stores = self.keyvalue.iter();
        uses.stores = stores.map(|(name, source)| (name.clone(), source.as_agreed())).collect();
        uses.stores.extend(self.databases_as_agreed());
        let containers = self.blobstore.iter();
        uses.containers = containers.map(|(name, source)| (name.clone(), source.as_agreed())).collect();
        let files = self.files.iter();
        uses.files = files.map(|(path, source)| (path.clone(), source.as_agreed())).collect();
        (!self.is_empty()).then_some(uses)
    }
}

impl StoreSource {
    /// Converts the store into the form that is stored in the workload's record.
    pub fn as_agreed(&self) -> StoreUse {
        let mut used = StoreUse::default();
        match self {
            Self::Memory => {}
            Self::Shared(store) => used.url = Some(store.name.to_url(store.is_mirror)),
            Self::Mesh(MeshStore { size, ttl }, sharing) => {
                let size = size.or(sharing.is_stated().then_some(Memory(STORE_BYTES)));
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
        struct StoreVisitor;

        impl<'de> Visitor<'de> for StoreVisitor {
            type Value = StoreSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`mesh`, `memory`, or a map with `mesh`, `redis` or `nats`")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<StoreSource, E> {
                match text {
                    "memory" => Ok(StoreSource::Memory),
                    "mesh" => Ok(StoreSource::Mesh(MeshStore::default(), Sharing::default())),
                    // Do not echo the text, which may be a URL with a password.
                    _ => Err(E::custom(
                        "write `mesh`, `memory`, or `{ redis: \"redis://cache.example.com:6379\" }`",
                    )),
                }
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<StoreSource, A::Error> {
                let map = StoreFields::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
                map.into_source().map_err(A::Error::custom)
            }
        }

        d.deserialize_any(StoreVisitor)
    }
}

/// Deserializes the `uses` section of a job. A job can open the shared stores of services, but has none of its own:
/// persistent data belongs to a workload name, and a job's name is used only once.
pub(super) fn deserialize_job_uses<'de, D: Deserializer<'de>>(d: D) -> Result<Uses, D::Error> {
    let uses = Uses::deserialize(d)?;
    if !uses.plugins.names().is_empty() {
        return Err(D::Error::custom("jobs cannot use `plugins`: call a service that uses the plugin"));
    }
    if !uses.listen.is_empty() {
        return Err(D::Error::custom("jobs cannot use `listen`: deploy the program as a service"));
    }
    if uses.secrets.values().any(|secret| secret.is_per_site.is_some()) {
        return Err(D::Error::custom("a job's secrets cannot have `perSite`: name the secret of one site"));
    }
    let is_own_container = |(_, source): &(&String, &ContainerSource)| matches!(source, ContainerSource::Mesh(size, sharing) if size.is_some() || !sharing.is_plain_reference());
    if let Some((name, _)) = uses.blobstore.iter().find(is_own_container) {
        return Err(D::Error::custom(format!(
            "jobs cannot have a `mesh` container: specify a directory or a bucket for {name}, or open a \
             service's container with only `{{ shared: NAME }}`"
        )));
    }
    let is_own_store = |source: &StoreSource| matches!(source, StoreSource::Mesh(store, sharing) if *store != MeshStore::default() || !sharing.is_plain_reference());
    if uses.sqlite.values().any(|source| is_own_store(&source.store)) || uses.migrations().next().is_some() {
        return Err(D::Error::custom(
            "jobs cannot have a SQLite database of their own: open a service's database with only \
             `{ shared: NAME }`",
        ));
    }
    match uses.keyvalue.iter().find(|(_, source)| is_own_store(source)) {
        None => Ok(uses),
        Some((name, _)) => Err(D::Error::custom(format!(
            "jobs cannot have a `mesh` store: write `{name}: memory`, specify a server, or open a service's \
             store with only `{{ shared: NAME }}`"
        ))),
    }
}

pub(super) fn deserialize_config<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let values = BTreeMap::<String, EnvValue>::deserialize(d)?;
    let bytes: usize = values.iter().map(|(name, value)| name.len() + value.0.len()).sum();
    if let Some(name) = values.keys().find(|name| !(1..=CONFIG_NAME_BYTES_MAX).contains(&name.len())) {
        let len = name.len();
        return Err(D::Error::custom(format!(
            "a name must have 1 to {CONFIG_NAME_BYTES_MAX} bytes, but has {len}"
        )));
    }
    if values.len() > CONFIG_MAX || bytes > CONFIG_BYTES_MAX {
        return Err(D::Error::custom(format!(
            "the configuration has {} values and {bytes} bytes, but the limits are {CONFIG_MAX} values and \
             {CONFIG_BYTES_MAX} bytes",
            values.len()
        )));
    }
    Ok(values.into_iter().map(|(name, value)| (name, value.0)).collect())
}

fn deserialize_destinations<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<Destination>, D::Error> {
    let destinations = parsed_list::<Destination, D>(d)?.unwrap_or_default();
    if destinations.len() > DESTINATIONS_MAX {
        let given = destinations.len();
        return Err(D::Error::custom(format!(
            "too many destinations: {given}, but the limit is {DESTINATIONS_MAX}; write `*.example.com` to \
             match all subdomains"
        )));
    }
    Ok(destinations)
}

/// Like [`deserialize_destinations`], but rejects `*`.
pub(super) fn deserialize_named_destinations<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Vec<Destination>, D::Error> {
    let destinations = deserialize_destinations(d)?;
    if destinations.iter().any(Destination::is_any_host) {
        return Err(D::Error::custom(
            "`*` is allowed only in `uses.http`: name the hosts, or write `*.example.com`",
        ));
    }
    Ok(destinations)
}

fn deserialize_socket_destinations<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<Destination>, D::Error> {
    let destinations = deserialize_named_destinations(d)?;
    match destinations.iter().find(|destination| destination.port().is_none()) {
        None => Ok(destinations),
        Some(portless) => Err(D::Error::custom(format!("{portless} has no port: write `{portless}:5432`"))),
    }
}

fn deserialize_listen_ports<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<ListenPort>, D::Error> {
    let mut ports = parsed_list::<ListenPort, D>(d)?.unwrap_or_default();
    ports.sort();
    ports.dedup();
    match ports.len() {
        0..=LISTEN_PORTS_MAX => Ok(ports),
        given => {
            Err(D::Error::custom(format!("too many ports: {given}, but the limit is {LISTEN_PORTS_MAX}")))
        }
    }
}

fn deserialize_keyvalue_stores<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, StoreSource>, D::Error> {
    let stores = BTreeMap::<String, StoreSource>::deserialize(d)?;
    if stores.len() > STORES_MAX {
        let given = stores.len();
        return Err(D::Error::custom(format!("too many stores: {given}, but the limit is {STORES_MAX}")));
    }
    match stores.keys().find(|name| !is_plain_name(name)) {
        None => Ok(stores),
        Some(name) => Err(D::Error::custom(invalid_name_message(name, "store"))),
    }
}

fn deserialize_redis_url<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    deserialize_address::<RedisAddress, D>(d)
}

fn deserialize_nats_url<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    deserialize_address::<NatsAddress, D>(d)
}

/// Deserializes an optional address string, and checks that it parses as `T`.
pub(super) fn deserialize_address<'de, T, D>(d: D) -> Result<Option<String>, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    let text = Option::<String>::deserialize(d)?;
    match text.as_ref().map(|text| text.parse::<T>()) {
        Some(Err(error)) => Err(D::Error::custom(format!("this is {error}"))),
        _ => Ok(text),
    }
}

pub(super) fn deserialize_secret_name<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_plain_name(&name) => Err(D::Error::custom(NO_SECRET_NAME)),
        name => Ok(name),
    }
}

pub(super) fn invalid_name_message(text: &str, kind: &str) -> String {
    let shown: String = text.chars().take(80).collect();
    format!("{shown:?} is not a valid {kind} name: use 1 to 63 letters, digits, '-', '_' and '.'")
}

#[cfg(test)]
mod tests;
