//! Key-value store backed by Redis or Valkey: a single server, a primary with replicas or sentinels, or a
//! cluster.

mod cluster;
mod cursor;
mod dialer;
mod node;
mod reply;
mod sentinel;

use super::link::{AccessKind, ReconnectingStoreClient, StoreRequestError};
use super::servers::StoreServers;
use super::{SizeLimitError, check_key_lengths};
use crate::connect::WorkloadEgress;
use crate::limit;
use crate::login::CredentialsRef;
use crate::runtime_context::with_runtime_context;
use crate::tls::TlsClient;
use cursor::{GuestCursors, Position, ProcessTag};
use dialer::{Connection, Dialer};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use orbweave_model::provider_url::RedisAddress;
use orbweave_wasm::{KeyPage, Later, Store};
use redis::{Cmd, FromRedisValue, cmd};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// Lua script for compare-and-swap. `ARGV[1]` is the expected value prefixed with `=`, and `ARGV[2]` is the
/// new value.
const COMPARE_AND_SWAP_SCRIPT: &str = "local now = redis.call('GET', KEYS[1])
if (now and '=' .. now or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1";
/// Maximum number of in-flight commands per operation on a cluster, where each command addresses a single
/// key.
const CONCURRENT_COMMANDS_MAX: usize = 16;

type KeyChange = (String, Option<Vec<u8>>);

/// A key-value store backed by Redis.
pub(crate) struct RedisStore {
    inner: Arc<RedisStoreInner>,
    runtime: Handle,
}

struct RedisStoreInner {
    client: Arc<ReconnectingStoreClient<Dialer>>,
    /// Separate connection for `WATCH` transactions. `WATCH` applies to a whole connection, so only one
    /// transaction runs at a time.
    transaction_client: tokio::sync::Mutex<Arc<ReconnectingStoreClient<Dialer>>>,
    /// Whether the server has rejected `EVAL`.
    scripts_disabled: AtomicBool,
    cursors: GuestCursors,
}

impl RedisStore {
    /// Creates a store that connects on first use. Must be called within a tokio runtime.
    pub fn new(
        names: (&str, &str),
        address: RedisAddress,
        secret: Option<CredentialsRef>,
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
    ) -> Self {
        let RedisAddress { servers, primary_name: primary, database } = address;
        let dialer = Dialer::new(StoreServers::new(servers, secret, (egress, tls)), primary, database);
        let shared = RedisStoreInner {
            client: ReconnectingStoreClient::new(dialer.clone(), names, egress),
            transaction_client: ReconnectingStoreClient::new(dialer, names, egress).into(),
            scripts_disabled: AtomicBool::new(false),
            cursors: GuestCursors::default(),
        };
        Self { inner: Arc::new(shared), runtime: Handle::current() }
    }

    fn run_operation<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        (key_check, timeout): (Result<(), SizeLimitError>, Duration),
        operation: impl FnOnce(Arc<RedisStoreInner>, Instant) -> F,
    ) -> Later<T> {
        match key_check {
            Ok(()) => with_runtime_context(
                &self.runtime,
                operation(Arc::clone(&self.inner), Instant::now() + timeout),
            ),
            Err(too_long) => std::future::ready(Err(too_long.into())).boxed(),
        }
    }
}

impl RedisStoreInner {
    async fn query<T: FromRedisValue>(
        &self,
        request_options: (AccessKind, Instant),
        command: &Cmd,
    ) -> Result<T, String> {
        self.client
            .request(request_options, |connection| async move { connection.query(command).await })
            .await
    }

    async fn get_values(&self, keys: &[String], deadline: Instant) -> Result<Vec<Option<Vec<u8>>>, String> {
        let request_options = (AccessKind::Read, deadline);
        let single_request = |connection: Arc<Connection>| async move {
            // `GET` is faster, but fails for a key of another type, which `MGET` treats as missing.
            if let [key] = keys {
                match connection.query(cmd("GET").arg(key)).await {
                    Err(StoreRequestError::Rejected(_)) => {}
                    value => return value.map(|value| Some(vec![value])),
                }
            } else if matches!(*connection, Connection::Cluster(_)) {
                return Ok(None);
            }
            Box::pin(connection.query(cmd("MGET").arg(keys))).await.map(Some)
        };
        match self.client.request(request_options, single_request).await? {
            Some(values) => Ok(values),
            None => Box::pin(self.get_keys_individually(keys, request_options)).await,
        }
    }

    async fn get_keys_individually(
        &self,
        keys: &[String],
        request_options: (AccessKind, Instant),
    ) -> Result<Vec<Option<Vec<u8>>>, String> {
        let get = |index: usize| async move {
            self.query::<(Option<Vec<u8>>,)>(request_options, cmd("MGET").arg(&keys[index])).await
        };
        let mut responses = stream::iter(0..keys.len()).map(get).buffered(CONCURRENT_COMMANDS_MAX);
        let (mut values, mut bytes) = (Vec::new(), 0);
        while let Some((value,)) = responses.try_next().await? {
            bytes += value.as_ref().map_or(0, Vec::len);
            if bytes > limit::ANSWER_BYTES_MAX {
                return Err(self.client.format_error(&SizeLimitError::ResponseTooLarge.to_string()));
            }
            values.push(value);
        }
        Ok(values)
    }

    /// Sets or deletes keys. The changes are atomic, except on a cluster.
    async fn apply_changes(&self, changes: Vec<KeyChange>, deadline: Instant) -> Result<(), String> {
        let request_options = (AccessKind::Write, deadline);
        // Keep only the last change to each key, because a cluster receives the changes concurrently.
        let changes: std::collections::BTreeMap<_, _> = changes.into_iter().collect();
        let commands: Vec<Cmd> =
            changes.into_iter().map(|(key, value)| set_or_delete_command(&key, value.as_deref())).collect();
        let commands = &commands[..];
        let single_request = |connection: Arc<Connection>| async move {
            match (&*connection, commands) {
                (_, [only]) => connection.query::<()>(only).await.map(|()| true),
                (Connection::SingleServer(node, _), _) => node.run_transaction(commands).await,
                (Connection::Cluster(_), _) => Ok(false),
            }
        };
        if self.client.request(request_options, single_request).await? {
            return Ok(());
        }
        let set = |index: usize| self.query::<()>(request_options, &commands[index]);
        let each =
            stream::iter(0..commands.len()).map(set).buffer_unordered(CONCURRENT_COMMANDS_MAX).try_collect();
        each.await.map_err(|error| format!("{error}; other keys may have been written"))
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        expected: Option<&[u8]>,
        value: &[u8],
        deadline: Instant,
    ) -> Result<bool, String> {
        let request_options = (AccessKind::Write, deadline);
        let Some(expected) = expected else {
            let created: Option<String> =
                self.query(request_options, cmd("SET").arg(key).arg(value).arg("NX")).await?;
            return Ok(created.is_some());
        };
        if !self.scripts_disabled.load(Relaxed) {
            let mut script = cmd("EVAL");
            let script = &*script
                .arg(COMPARE_AND_SWAP_SCRIPT)
                .arg(1)
                .arg(key)
                .arg([b"=", expected].concat())
                .arg(value);
            let run = |connection: Arc<Connection>| async move {
                match connection.query(script).await {
                    Err(StoreRequestError::Rejected(reason)) if is_eval_unsupported(&reason) => Ok(None),
                    result => result.map(Some),
                }
            };
            match self.client.request(request_options, run).await? {
                Some(is_swapped) => return Ok(is_swapped),
                None => self.scripts_disabled.store(true, Relaxed),
            }
        }
        let waited = timeout_at(deadline, self.transaction_client.lock()).await;
        let link = waited.map_err(|_| self.client.format_error(super::link::TIMED_OUT_MESSAGE))?;
        let swap = |connection: Arc<Connection>| async move {
            match &*connection {
                Connection::SingleServer(node, _) => {
                    node.compare_and_swap_with_watch(key, expected, value).await
                }
                Connection::Cluster(_) => {
                    self.scripts_disabled.store(false, Relaxed);
                    Err(StoreRequestError::Rejected(
                        "compare-and-swap in a cluster needs EVAL: allow EVAL for the store's user".into(),
                    ))
                }
            }
        };
        link.request(request_options, swap).await
    }
}

fn set_or_delete_command(key: &str, value: Option<&[u8]>) -> Cmd {
    let mut command = cmd(if value.is_some() { "SET" } else { "DEL" });
    command.arg(key).arg(value);
    command
}

/// Returns whether an error message indicates that `EVAL` is forbidden or unknown.
fn is_eval_unsupported(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    ["'eval' command", "unknown command", "not allowed", "disabled"].iter().any(|sign| reason.contains(sign))
}

/// Builds the `SCAN` command that lists keys starting at `cursor`.
fn scan_command(cursor: u64) -> Cmd {
    let mut command = cmd("SCAN");
    command.arg(cursor).arg("COUNT").arg(limit::KEYS_LISTED_MAX);
    command
}

impl Store for RedisStore {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.run_operation((check_key_lengths(keys.iter()), timeout), |shared, deadline| async move {
            if keys.is_empty() { Ok(Vec::new()) } else { shared.get_values(&keys, deadline).await }
        })
    }

    fn set(&self, changes: Vec<KeyChange>, timeout: Duration) -> Later<()> {
        self.run_operation(
            (check_key_lengths(changes.iter().map(|(key, _)| key)), timeout),
            |shared, deadline| async move {
                if changes.is_empty() { Ok(()) } else { shared.apply_changes(changes, deadline).await }
            },
        )
    }

    fn add(&self, key: String, delta: i64, timeout: Duration) -> Later<i64> {
        self.run_operation((check_key_lengths([&key].into_iter()), timeout), |shared, deadline| async move {
            shared.query((AccessKind::Write, deadline), cmd("INCRBY").arg(key).arg(delta)).await
        })
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Later<bool> {
        self.run_operation((check_key_lengths([&key].into_iter()), timeout), |shared, deadline| async move {
            shared.compare_and_swap(&key, expected.as_deref(), &value, deadline).await
        })
    }

    fn keys(&self, from: Option<u64>, timeout: Duration) -> Later<KeyPage> {
        self.run_operation((Ok(()), timeout), |shared, deadline| async move {
            let position = shared.cursors.decode(from.unwrap_or(0))?;
            let page = |connection: Arc<Connection>| async move {
                match &*connection {
                    Connection::SingleServer(node, _) => {
                        let (cursor, keys): (u64, _) = node.query(&scan_command(position.cursor)).await?;
                        let process =
                            ProcessTag::new(node.query(&ProcessTag::command()).await, node.address())?;
                        position.check(process)?;
                        Ok((Position { cursor, process: Some(process) }, keys))
                    }
                    Connection::Cluster(cluster) => cluster.scan(position).await,
                }
            };
            let (next, keys) = shared.client.request((AccessKind::Read, deadline), page).await?;
            // Skip keys that are not UTF-8. Other programs may create them, but components cannot address
            // them.
            let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect();
            Ok((keys, (next.cursor != 0).then(|| shared.cursors.encode(next))))
        })
    }
}
