//! Buckets of NATS JetStream. Each change of a key has a revision, by which numbers are counted and values compared
//! and swapped, so that no other client's change is lost.

mod bucket;
mod client;
mod protocol;

use super::link::Link;
use super::secret;
use crate::connect::Exit;
use crate::entered::entered;
use crate::tls::Tls;
use bucket::{Bucket, Lists};
use client::Client;
use futures::FutureExt;
use orbweave_model::NatsUrl;
use orbweave_wasm::{KeyPage, Later, Store};
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// One store on a server.
pub(crate) struct Nats {
    shared: Arc<Shared>,
    runtime: Handle,
}

struct Shared {
    /// As the manifest calls it.
    name: String,
    url: NatsUrl,
    secret: Option<(PathBuf, String)>,
    exit: Arc<Exit>,
    tls: Arc<Tls>,
    link: Arc<Link<Client>>,
    lists: Lists,
}

impl Nats {
    /// Connects when it is used first. Within a tokio runtime.
    pub fn new(
        name: &str,
        url: NatsUrl,
        secret: Option<(PathBuf, String)>,
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
    ) -> Self {
        let shared = Shared {
            name: name.to_owned(),
            url,
            secret,
            exit: Arc::clone(exit),
            tls: Arc::clone(tls),
            link: Link::new(exit),
            lists: Lists::default(),
        };
        Self { shared: Arc::new(shared), runtime: Handle::current() }
    }

    fn run<T, F>(&self, within: Duration, work: impl FnOnce(Bucket) -> F + Send + 'static) -> Later<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send,
    {
        let shared = Arc::clone(&self.shared);
        entered(&self.runtime, async move { shared.run(within, work).await })
    }
}

impl Shared {
    async fn run<T, F: Future<Output = Result<T, String>>>(
        self: Arc<Self>,
        within: Duration,
        work: impl FnOnce(Bucket) -> F,
    ) -> Result<T, String> {
        let mut live = None;
        let asked = async {
            let client = live.insert(self.link.live(|| self.connect()).await?);
            work(Bucket {
                client: Arc::clone(client),
                name: self.url.bucket.clone(),
                lists: self.lists.clone(),
            })
            .await
        };
        let asked = timeout(within, asked).await;
        let is_late = asked.is_err();
        // One that hangs or broke is not used again.
        if let Some(live) = live.filter(|live| is_late || live.is_closed()) {
            self.link.give_up(&live);
        }
        let asked = asked.unwrap_or_else(|_| Err("it did not answer in time".to_owned()));
        asked.map_err(|why| format!("the store {}: {why}", self.name))
    }

    async fn connect(&self) -> Result<Client, String> {
        let login = match &self.secret {
            Some(secret) => Some(secret::login(secret, &self.url.server, &self.exit).await?),
            None => None,
        };
        Client::connect(&self.url.server, login, (&self.exit, &self.tls)).await
    }
}

impl Store for Nats {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        if keys.is_empty() {
            return std::future::ready(Ok(Vec::new())).boxed();
        }
        self.run(within, move |bucket| async move { bucket.get(&keys).await })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        if changes.is_empty() {
            return std::future::ready(Ok(())).boxed();
        }
        self.run(within, move |bucket| async move { bucket.set(&changes).await })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.run(within, move |bucket| async move { bucket.add(&key, delta).await })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.run(within, move |bucket| async move { bucket.swap(&key, was.as_deref(), &value).await })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        self.run(within, move |bucket| async move { bucket.keys(from).await })
    }
}
