//! Key-value buckets of NATS JetStream. Every change of a key has a revision, on which increments and
//! compare-and-swap rely so that no other client's change is lost.

mod bucket;
mod connection;
mod keys;

use super::link::Link;
use super::servers::Servers;
use crate::connect::Exit;
use crate::entered::entered;
use crate::login::Secret;
use crate::tls::Tls;
use bucket::Bucket;
use connection::Dialer;
use keys::Lists;
use orbweave_model::provider_url::NatsAddress;
use orbweave_wasm::{KeyPage, Later, Store};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// One store.
pub(crate) struct Nats {
    link: Arc<Link<Dialer>>,
    lists: Arc<Mutex<Lists>>,
    runtime: Handle,
}

impl Nats {
    /// Connects on first use. Call it within a tokio runtime.
    pub fn new(
        names: (&str, &str),
        NatsAddress { servers, bucket }: NatsAddress,
        secret: Option<Secret>,
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
    ) -> Self {
        let dialer = Dialer { servers: Arc::new(Servers::new(servers, secret, (exit, tls))), bucket };
        Self { link: Link::new(dialer, names, exit), lists: Arc::default(), runtime: Handle::current() }
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        within: Duration,
        operation: impl FnOnce(Bucket) -> F,
    ) -> Later<T> {
        entered(
            &self.runtime,
            operation(Bucket { link: Arc::clone(&self.link), deadline: Instant::now() + within }),
        )
    }
}

impl Store for Nats {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.run(within, move |bucket| async move { bucket.get(&keys).await })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        self.run(within, move |bucket| async move { bucket.set(changes).await })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.run(within, move |bucket| async move { bucket.add(&key, delta).await })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.run(within, move |bucket| async move { bucket.swap(&key, was.as_deref(), value.into()).await })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        let lists = Arc::clone(&self.lists);
        self.run(within, move |bucket| async move { keys::page(&bucket, &lists, from).await })
    }
}
