//! Redis and Valkey: a single server, a primary with replicas or sentinels, or a cluster.

mod cluster;
mod dialer;
mod node;
mod reply;
mod sentinel;

use super::link::{Access, Fault, Link};
use super::servers::Servers;
use super::{TooMuch, check_keys};
use crate::connect::Exit;
use crate::entered::entered;
use crate::limit;
use crate::login::Secret;
use crate::tls::Tls;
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

/// Sets a key if it has the expected value, which is the first argument without its leading `=`.
const SWAP: &str = "local now = redis.call('GET', KEYS[1])
if (now and '=' .. now or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1";
/// Commands of one operation that are in flight in a cluster, which takes one key at a time.
const CONCURRENT_MAX: usize = 16;

type Change = (String, Option<Vec<u8>>);

/// One store.
pub(crate) struct Redis {
    shared: Arc<Shared>,
    runtime: Handle,
}

struct Shared {
    link: Arc<Link<Dialer>>,
    /// A second connection for transactions with `WATCH`, which concerns a whole connection. One runs at a time.
    watching: tokio::sync::Mutex<Arc<Link<Dialer>>>,
    /// The server has refused a script.
    lacks_scripts: AtomicBool,
}

impl Redis {
    /// Connects on first use. Call it within a tokio runtime.
    pub fn new(
        names: (&str, &str),
        address: RedisAddress,
        secret: Option<Secret>,
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
    ) -> Self {
        let RedisAddress { servers, primary, database } = address;
        let dialer = Dialer::new(Servers::new(servers, secret, (exit, tls)), primary, database);
        let shared = Shared {
            link: Link::new(dialer.clone(), names, exit),
            watching: Link::new(dialer, names, exit).into(),
            lacks_scripts: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared), runtime: Handle::current() }
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        (keys, within): (Result<(), TooMuch>, Duration),
        operation: impl FnOnce(Arc<Shared>, Instant) -> F,
    ) -> Later<T> {
        match keys {
            Ok(()) => entered(&self.runtime, operation(Arc::clone(&self.shared), Instant::now() + within)),
            Err(too_long) => std::future::ready(Err(too_long.into())).boxed(),
        }
    }
}

impl Shared {
    async fn query<T: FromRedisValue>(&self, terms: (Access, Instant), command: &Cmd) -> Result<T, String> {
        self.link.request(terms, |connection| async move { connection.query(command).await }).await
    }

    async fn get(&self, keys: &[String], deadline: Instant) -> Result<Vec<Option<Vec<u8>>>, String> {
        let terms = (Access::Read, deadline);
        let together = |connection: Arc<Connection>| async move {
            // `GET` is faster, but fails for a key of another type, which `MGET` treats as missing.
            if let [key] = keys {
                match connection.query(cmd("GET").arg(key)).await {
                    Err(Fault::Rejected(_)) => {}
                    value => return value.map(|value| Some(vec![value])),
                }
            } else if matches!(*connection, Connection::Cluster(_)) {
                return Ok(None);
            }
            Box::pin(connection.query(cmd("MGET").arg(keys))).await.map(Some)
        };
        match self.link.request(terms, together).await? {
            Some(values) => Ok(values),
            None => Box::pin(self.get_each(keys, terms)).await,
        }
    }

    async fn get_each(
        &self,
        keys: &[String],
        terms: (Access, Instant),
    ) -> Result<Vec<Option<Vec<u8>>>, String> {
        let get = |at: usize| async move {
            self.query::<(Option<Vec<u8>>,)>(terms, cmd("MGET").arg(&keys[at])).await
        };
        let mut responses = stream::iter(0..keys.len()).map(get).buffered(CONCURRENT_MAX);
        let (mut values, mut bytes) = (Vec::new(), 0);
        while let Some((value,)) = responses.try_next().await? {
            bytes += value.as_ref().map_or(0, Vec::len);
            if bytes > limit::ANSWER_BYTES_MAX {
                return Err(self.link.error(&TooMuch::Answer.to_string()));
            }
            values.push(value);
        }
        Ok(values)
    }

    /// Atomic, except in a cluster.
    async fn set(&self, changes: Vec<Change>, deadline: Instant) -> Result<(), String> {
        let terms = (Access::Write, deadline);
        // Of two changes to one key the later one counts, although a cluster gets them concurrently.
        let changes: std::collections::BTreeMap<_, _> = changes.into_iter().collect();
        let commands: Vec<Cmd> =
            changes.into_iter().map(|(key, value)| change(&key, value.as_deref())).collect();
        let commands = &commands[..];
        let together = |connection: Arc<Connection>| async move {
            match (&*connection, commands) {
                (_, [only]) => connection.query::<()>(only).await.map(|()| true),
                (Connection::Single(node, _), _) => node.transaction(commands).await,
                (Connection::Cluster(_), _) => Ok(false),
            }
        };
        if self.link.request(terms, together).await? {
            return Ok(());
        }
        let set = |at: usize| self.query::<()>(terms, &commands[at]);
        let each = stream::iter(0..commands.len()).map(set).buffer_unordered(CONCURRENT_MAX).try_collect();
        each.await.map_err(|error| format!("{error}; other keys may have been written"))
    }

    async fn swap(
        &self,
        key: &str,
        was: Option<&[u8]>,
        value: &[u8],
        deadline: Instant,
    ) -> Result<bool, String> {
        let terms = (Access::Write, deadline);
        let Some(was) = was else {
            let created: Option<String> = self.query(terms, cmd("SET").arg(key).arg(value).arg("NX")).await?;
            return Ok(created.is_some());
        };
        if !self.lacks_scripts.load(Relaxed) {
            let mut script = cmd("EVAL");
            let script = &*script.arg(SWAP).arg(1).arg(key).arg([b"=", was].concat()).arg(value);
            let run = |connection: Arc<Connection>| async move {
                match connection.query(script).await {
                    Err(Fault::Rejected(reason)) if refuses_scripts(&reason) => Ok(None),
                    result => result.map(Some),
                }
            };
            match self.link.request(terms, run).await? {
                Some(is_swapped) => return Ok(is_swapped),
                None => self.lacks_scripts.store(true, Relaxed),
            }
        }
        let waited = timeout_at(deadline, self.watching.lock()).await;
        let link = waited.map_err(|_| self.link.error(super::link::TIMED_OUT))?;
        let swap = |connection: Arc<Connection>| async move {
            match &*connection {
                Connection::Single(node, _) => node.swap_by_watch(key, was, value).await,
                Connection::Cluster(_) => {
                    self.lacks_scripts.store(false, Relaxed);
                    Err(Fault::Rejected(
                        "compare-and-swap in a cluster needs EVAL: allow it for this user".into(),
                    ))
                }
            }
        };
        link.request(terms, swap).await
    }
}

fn change(key: &str, value: Option<&[u8]>) -> Cmd {
    let mut command = cmd(if value.is_some() { "SET" } else { "DEL" });
    command.arg(key).arg(value);
    command
}

/// Whether an error says that `EVAL` is forbidden or unknown.
fn refuses_scripts(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    ["'eval' command", "unknown command", "not allowed", "disabled"].iter().any(|sign| reason.contains(sign))
}

/// The command that lists the keys from a cursor on.
fn scan(cursor: u64) -> Cmd {
    let mut command = cmd("SCAN");
    command.arg(cursor).arg("COUNT").arg(limit::KEYS_LISTED_MAX);
    command
}

impl Store for Redis {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.run((check_keys(keys.iter()), within), |shared, deadline| async move {
            if keys.is_empty() { Ok(Vec::new()) } else { shared.get(&keys, deadline).await }
        })
    }

    fn set(&self, changes: Vec<Change>, within: Duration) -> Later<()> {
        self.run((check_keys(changes.iter().map(|(key, _)| key)), within), |shared, deadline| async move {
            if changes.is_empty() { Ok(()) } else { shared.set(changes, deadline).await }
        })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.run((check_keys([&key].into_iter()), within), |shared, deadline| async move {
            shared.query((Access::Write, deadline), cmd("INCRBY").arg(key).arg(delta)).await
        })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.run((check_keys([&key].into_iter()), within), |shared, deadline| async move {
            shared.swap(&key, was.as_deref(), &value, deadline).await
        })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        self.run((Ok(()), within), |shared, deadline| async move {
            let cursor = from.unwrap_or(0);
            let page = |connection: Arc<Connection>| async move {
                match &*connection {
                    Connection::Single(node, _) => node.query(&scan(cursor)).await,
                    Connection::Cluster(cluster) => cluster.scan(cursor).await,
                }
            };
            let (next, keys): (u64, Vec<Vec<u8>>) =
                shared.link.request((Access::Read, deadline), page).await?;
            // Other programs may have keys that are not text, which no component can name.
            let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect();
            Ok((keys, (next != 0).then_some(next)))
        })
    }
}
