//! Redis Cluster support, based on the `redis` crate's cluster client.
//!
//! This module opens the client's connections itself, so that every announced address is checked against the
//! address policy. The client's retries are disabled, because it would repeat writes whose response was lost.

use super::cursor::{Position, ProcessTag};
use super::node::{ServerConnection, classify_redis_error};
use crate::stores::link::StoreRequestError;
use crate::stores::servers::StoreServers;
use orbweave_model::Server;
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::{ClusterConnection, Connect};
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo};
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ErrorKind, FromRedisValue, IntoConnectionInfo, RedisError,
    RedisFuture, ServerErrorKind, Value, cmd,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for connecting to a cluster node. The client blocks all requests while it connects, and the node
/// may be down.
const CLUSTER_NODE_CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Number of consecutive failed connection attempts after which the Redis cluster client is dropped. Without
/// this limit, the client would reconnect in a tight loop while all cluster nodes are down.
const CONSECUTIVE_CONNECT_FAILURES_MAX: u64 = 32;
/// Number of low bits of a scan cursor that hold the shard's own cursor. The top 14 bits hold a hash slot
/// that identifies the shard.
pub(super) const SHARD_CURSOR_BITS: u32 = 50;

/// The settings of each open Redis cluster, by a generated key. The `redis` crate's connection hook cannot
/// carry state. The key is therefore passed to the hook as the password, and the hook looks the settings up
/// here.
static CLUSTER_SETTINGS_BY_KEY: Mutex<BTreeMap<String, Arc<ClusterSettings>>> = Mutex::new(BTreeMap::new());
static NEXT_CLUSTER_SETTINGS_KEY: AtomicU64 = AtomicU64::new(0);

struct ClusterSettings {
    servers: Arc<StoreServers>,
    /// Number of failed connection attempts since the last successful request.
    failed_connect_count: AtomicU64,
    /// Cause of the most recent failed connection attempt.
    last_connect_fault: Mutex<Option<StoreRequestError>>,
}

impl ClusterSettings {
    async fn connect(&self, server: &Server) -> Result<ServerConnection, StoreRequestError> {
        ServerConnection::connect(&self.servers, server, self.servers.read_login().await?.as_ref(), 0).await
    }
}

/// Guard for an entry in [`CLUSTER_SETTINGS_BY_KEY`]. Removes the entry when dropped.
struct SettingsRegistration(String, Arc<ClusterSettings>);

impl Drop for SettingsRegistration {
    fn drop(&mut self) {
        lock(&CLUSTER_SETTINGS_BY_KEY).remove(&self.0);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connect for ServerConnection {
    fn connect_with_config<'a, T>(info: T, _: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let info = info.into_connection_info()?;
            let settings = lock(&CLUSTER_SETTINGS_BY_KEY)
                .get(info.redis_settings().password().unwrap_or_default())
                .cloned();
            let (Some(settings), ConnectionAddr::Tcp(host, port)) = (settings, info.addr()) else {
                return Err((ErrorKind::Client, "the store is closed").into());
            };
            let server = settings.servers.server_from_announcement(host, *port);
            let connect = settings.connect(&server);
            let timed_out = |_| {
                Err(StoreRequestError::Unavailable(format!("{} did not respond in time", server.authority())))
            };
            timeout(CLUSTER_NODE_CONNECT_TIMEOUT, connect).await.unwrap_or_else(timed_out).map_err(|fault| {
                let error = io::Error::new(io::ErrorKind::ConnectionRefused, fault.reason().to_owned());
                *lock(&settings.last_connect_fault) = Some(fault);
                settings.failed_connect_count.fetch_add(1, Relaxed);
                error.into()
            })
        })
    }
}

/// The primary and replicas that serve a set of hash slots.
pub(super) struct Shard {
    first_hash_slot: u16,
    primary: Server,
    replicas: Vec<Server>,
}

pub(super) fn cluster_slots_command() -> Cmd {
    let mut command = cmd("CLUSTER");
    command.arg("SLOTS");
    command
}

/// Parses the `CLUSTER SLOTS` response of `server`. Returns the shards, sorted by their first hash slot.
pub(super) fn parse_shards(
    response: Result<Vec<Vec<Value>>, StoreRequestError>,
    servers: &StoreServers,
    server: &Server,
) -> Result<Vec<Shard>, StoreRequestError> {
    let node = |fields: &Value| {
        let [host, port, ..] = fields.as_sequence()? else { return None };
        let host = Option::<String>::from_redis_value_ref(host).ok()?.filter(|host| !host.is_empty());
        Some(servers.server_from_announcement(
            host.as_deref().unwrap_or(&server.host),
            u16::from_redis_value_ref(port).ok()?,
        ))
    };
    let shard = |range: Vec<Value>| {
        let [first_slot, _, primary, replicas @ ..] = &range[..] else { return None };
        let (primary, replicas) = (node(primary)?, replicas.iter().filter_map(node).collect());
        Some(Shard { first_hash_slot: u16::from_redis_value_ref(first_slot).ok()?, primary, replicas })
    };
    let shards: Option<Vec<Shard>> = response?.into_iter().map(shard).collect();
    let mut shards = shards
        .ok_or_else(|| StoreRequestError::Rejected("the cluster's list of slots is malformed".into()))?;
    shards.sort_by_key(|shard| shard.first_hash_slot);
    let mut seen = std::collections::BTreeSet::new();
    shards.retain(|shard| seen.insert(shard.primary.authority()));
    Ok(shards)
}

pub(super) struct Cluster {
    connection: ClusterConnection<ServerConnection>,
    seed_server: Server,
    settings_registration: SettingsRegistration,
}

impl Cluster {
    /// Connects to the cluster whose `shards` were announced by the server `seed`.
    pub async fn connect(
        servers: &Arc<StoreServers>,
        seed: &Server,
        shards: &[Shard],
    ) -> Result<Self, StoreRequestError> {
        // Reject the whole cluster if the policy forbids a shard. Otherwise only some keys would work.
        for Shard { primary, .. } in shards {
            if let Err(StoreRequestError::ServerUnusable(reason)) = servers.routes_to(primary).await {
                return Err(StoreRequestError::ServerUnusable(format!(
                    "the cluster announces {}: {reason}",
                    primary.authority()
                )));
            }
        }
        let primaries = shards.iter().map(|shard| shard.primary.clone());
        servers.set_announced_servers(
            primaries.clone().chain(shards.iter().flat_map(|shard| shard.replicas.clone())),
        );
        let settings = ClusterSettings {
            servers: Arc::clone(servers),
            failed_connect_count: AtomicU64::new(0),
            last_connect_fault: Mutex::default(),
        };
        let registration = SettingsRegistration(
            NEXT_CLUSTER_SETTINGS_KEY.fetch_add(1, Relaxed).to_string(),
            Arc::new(settings),
        );
        lock(&CLUSTER_SETTINGS_BY_KEY).insert(registration.0.clone(), Arc::clone(&registration.1));
        let mut initial: Vec<Server> = primaries.filter(|primary| primary != seed).take(2).collect();
        initial.push(seed.clone());
        let initial = initial.into_iter().map(|server| ConnectionAddr::Tcp(server.host, server.port));
        let failed = |error: RedisError| {
            StoreRequestError::Unavailable(format!("the cluster cannot be used: {error}"))
        };
        let client = ClusterClientBuilder::new(initial).password(&registration.0).retries(0).build();
        let connection = client.map_err(failed)?.get_async_generic_connection().await.map_err(failed)?;
        Ok(Self { connection, seed_server: seed.clone(), settings_registration: registration })
    }

    pub fn is_open(&self) -> bool {
        self.settings_registration.1.failed_connect_count.load(Relaxed) < CONSECUTIVE_CONNECT_FAILURES_MAX
    }

    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreRequestError> {
        let mut connection = self.connection.clone();
        let error = match command.query_async(&mut connection).await {
            Ok(response) => {
                self.settings_registration.1.failed_connect_count.store(0, Relaxed);
                return Ok(response);
            }
            Err(error) => error,
        };
        let target = error.redirect_node().filter(|_| error.kind() == ServerErrorKind::Ask.into());
        let Some((host, port)) = target.and_then(|(address, _)| address.rsplit_once(':')) else {
            return Err(self.classify_error(error));
        };
        // The key has already migrated, but its hash slot has not. The client may not know the target yet, so
        // use a separate connection.
        let settings = &self.settings_registration.1;
        let port = port.parse().map_err(|_| classify_redis_error(error.clone()))?;
        let target = settings
            .servers
            .server_from_announcement(if host.is_empty() { &self.seed_server.host } else { host }, port);
        let node = settings.connect(&target).await?;
        node.query::<()>(&cmd("ASKING")).await?;
        node.query(command).await
    }

    /// Scans one page of the cluster's keys, and returns the next cursor and the keys. Shards are scanned one
    /// after another.
    pub async fn scan(&self, position: Position) -> Result<(Position, Vec<Vec<u8>>), StoreRequestError> {
        let cursor = position.cursor;
        let (slot, shard_cursor) = (cursor >> SHARD_CURSOR_BITS, cursor & ((1 << SHARD_CURSOR_BITS) - 1));
        let shards = parse_shards(
            self.query(&cluster_slots_command()).await,
            &self.settings_registration.1.servers,
            &self.seed_server,
        )?;
        let mut rest = shards.iter().skip_while(|shard| u64::from(shard.first_hash_slot) < slot);
        let Some(shard) = rest.next().filter(|shard| cursor == 0 || u64::from(shard.first_hash_slot) == slot)
        else {
            return Err(StoreRequestError::Rejected(
                "the cluster's slots have moved: list the keys from the start".into(),
            ));
        };
        let (next, keys): (u64, _) = self.query_primary(shard, super::scan_command(shard_cursor)).await?;
        let info = self.query_primary(shard, ProcessTag::command()).await;
        let process = ProcessTag::new(info, &shard.primary.authority())?;
        position.check(process)?;
        let start_of = |shard: &Shard| u64::from(shard.first_hash_slot) << SHARD_CURSOR_BITS;
        match next {
            0 => Ok((Position { cursor: rest.next().map_or(0, start_of), process: None }, keys)),
            _ if next >> SHARD_CURSOR_BITS == 0 => {
                Ok((Position { cursor: start_of(shard) | next, process: Some(process) }, keys))
            }
            _ => Err(StoreRequestError::Rejected(
                "the server's cursors are too large to list the keys of a cluster".into(),
            )),
        }
    }

    async fn query_primary<T: FromRedisValue>(
        &self,
        shard: &Shard,
        command: Cmd,
    ) -> Result<T, StoreRequestError> {
        let Server { host, port, .. } = shard.primary.clone();
        let route = RoutingInfo::SingleNode(SingleNodeRoutingInfo::ByAddress { host, port });
        let reply = self.connection.clone().route_command(command, route).await;
        let reply =
            reply.and_then(Value::extract_error).and_then(|reply| Ok(redis::from_redis_value(reply)?));
        reply.map_err(|error| self.classify_error(error))
    }

    /// Converts a client error to a `StoreRequestError`. An unreachable node surfaces as a redirect to that node, so the
    /// last connection failure is reported instead.
    fn classify_error(&self, error: RedisError) -> StoreRequestError {
        let is_unrouted =
            [ErrorKind::ClusterConnectionNotFound, ServerErrorKind::Moved.into()].contains(&error.kind());
        match lock(&self.settings_registration.1.last_connect_fault).as_ref().filter(|_| is_unrouted) {
            Some(cause) => StoreRequestError::Unavailable(cause.reason().to_owned()),
            None => classify_redis_error(error),
        }
    }
}
