//! Redis and Valkey. A server that does not answer costs its callers an error within their time.

use super::link::{self, Link};
use super::reply::Bounded;
use super::{TooMuch, check_keys, secret};
use crate::connect::{Driver, Exit};
use crate::entered::entered;
use crate::limit;
use crate::share::Place;
use crate::tls::Tls;
use futures::FutureExt;
use orbweave_model::StoreUrl;
use orbweave_wasm::{KeyPage, Later, Store};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError, cmd};
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Sets a key if it has the value that it had: `""` stands for none, `"=…"` for one.
const SWAP: &str = "local now = redis.call('GET', KEYS[1])
if (now and '=' .. now or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1";

/// One store on a server.
#[derive(Clone)]
pub(crate) struct Redis(Arc<Shared>);

struct Shared {
    /// As the manifest calls it.
    name: String,
    url: StoreUrl,
    secret: Option<(PathBuf, String)>,
    exit: Arc<Exit>,
    tls: Arc<Tls>,
    link: Arc<Link<Live>>,
    runtime: Handle,
}

/// A connection, which is closed with the last who uses it.
struct Live {
    connection: MultiplexedConnection,
    too_long: Arc<AtomicBool>,
    _driver: Driver,
}

impl Redis {
    /// Connects when it is used first. Within a tokio runtime.
    pub fn new(
        name: &str,
        url: StoreUrl,
        secret: Option<(PathBuf, String)>,
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
    ) -> Self {
        Self(Arc::new(Shared {
            name: name.to_owned(),
            url,
            secret,
            exit: Arc::clone(exit),
            tls: Arc::clone(tls),
            link: Link::new(exit),
            runtime: Handle::current(),
        }))
    }

    /// Does something over the connection.
    fn run<T, F>(
        &self,
        within: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F + Send + 'static,
    ) -> Later<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RedisError>> + Send,
    {
        let shared = Arc::clone(&self.0);
        entered(&self.0.runtime, async move { shared.run(within, work).await })
    }
}

impl Shared {
    async fn run<T, F: Future<Output = Result<T, RedisError>>>(
        &self,
        within: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F,
    ) -> Result<T, String> {
        let of = |why: String| format!("the store {}: {why}", self.name);
        let mut live = None;
        let asked = async {
            let connection = live.insert(self.link.live(|| self.connect()).await?).connection.clone();
            Ok(work(connection).await)
        };
        let asked = timeout(within, asked).await;
        let Some(live) = live else {
            return Err(of(match asked {
                Ok(Err(why)) => why,
                _ => "it did not answer in time".to_owned(),
            }));
        };
        match asked {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Err(why)) => Err(of(why)),
            Ok(Ok(Err(error))) => {
                if error.is_io_error() || error.is_unrecoverable_error() {
                    self.link.give_up(&live);
                }
                let is_too_long = live.too_long.load(Relaxed);
                Err(of(if is_too_long { TooMuch::Answer.into() } else { error.to_string() }))
            }
            Err(_) => {
                self.link.give_up(&live);
                Err(of("it did not answer in time".to_owned()))
            }
        }
    }

    async fn connect(&self) -> Result<Live, String> {
        let StoreUrl { server, database } = &self.url;
        let mut info = RedisConnectionInfo::default().set_db((*database).into()).set_skip_set_lib_name();
        if let Some(secret) = &self.secret {
            let login = secret::login(secret, server, &self.exit).await?;
            info = info.set_password(login.password);
            if let Some(user) = login.user {
                info = info.set_username(user);
            }
        }
        let (stream, place) = link::reach(server, &self.exit).await?;
        if server.scheme.is_tls() {
            let stream = self.tls.greet(&server.host, stream).await.map_err(|e| format!("TLS: {e}"))?;
            self.log_in(&info, stream, place).await
        } else {
            self.log_in(&info, stream, place).await
        }
    }

    async fn log_in(
        &self,
        info: &RedisConnectionInfo,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        place: Place,
    ) -> Result<Live, String> {
        let too_long = Arc::default();
        let stream = Bounded::new(stream, &too_long);
        // Each caller has a time of its own.
        let config = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let (connection, driver) = MultiplexedConnection::new_with_config(info, stream, config)
            .await
            .map_err(|error| error.to_string())?;
        let driver = self.runtime.spawn(async move {
            let _place = place;
            driver.await;
        });
        Ok(Live { connection, too_long, _driver: Driver(driver.abort_handle()) })
    }
}

fn refused<T: Send + 'static>(why: TooMuch) -> Later<T> {
    std::future::ready(Err(why.into())).boxed()
}

impl Store for Redis {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        if keys.is_empty() {
            return std::future::ready(Ok(Vec::new())).boxed();
        }
        if let Err(too_long) = check_keys(keys.iter()) {
            return refused(too_long);
        }
        self.run(within, move |mut connection| async move {
            cmd("MGET").arg(keys).query_async(&mut connection).await
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        if changes.is_empty() {
            return std::future::ready(Ok(())).boxed();
        }
        if let Err(too_long) = check_keys(changes.iter().map(|(key, _)| key)) {
            return refused(too_long);
        }
        self.run(within, move |mut connection| async move {
            let mut all = redis::pipe();
            if changes.len() > 1 {
                all.atomic();
            }
            for (key, value) in changes {
                match value {
                    Some(value) => all.cmd("SET").arg(key).arg(value).ignore(),
                    None => all.cmd("DEL").arg(key).ignore(),
                };
            }
            all.query_async(&mut connection).await
        })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        if let Err(too_long) = check_keys([&key].into_iter()) {
            return refused(too_long);
        }
        self.run(within, move |mut connection| async move {
            cmd("INCRBY").arg(key).arg(delta).query_async(&mut connection).await
        })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        if let Err(too_long) = check_keys([&key].into_iter()) {
            return refused(too_long);
        }
        let was = was.map_or_else(Vec::new, |was| [&b"="[..], &was].concat());
        self.run(within, move |mut connection| async move {
            let mut swap = cmd("EVAL");
            swap.arg(SWAP).arg(1).arg(key).arg(was).arg(value).query_async(&mut connection).await
        })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        self.run(within, move |mut connection| async move {
            let mut scan = cmd("SCAN");
            scan.arg(from.unwrap_or(0)).arg("COUNT").arg(limit::KEYS_LISTED_MAX);
            let (next, keys): (u64, Vec<Vec<u8>>) = scan.query_async(&mut connection).await?;
            // Other programs may have keys that are no text, which no component can name.
            let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect();
            Ok((keys, (next != 0).then_some(next)))
        })
    }
}
