//! Tests against Redis, as packaged by Debian. Without `redis-server`, they are ignored.

use crate::names::{LOOPBACK, node_with};
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_requires::requires;
use orbweave_wasm::{Providers, Store};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TIMEOUT: Duration = Duration::from_secs(10);
const PASSWORD: &str = "battery-staple";

/// A Redis server that requires a password. Killed when dropped.
pub struct Redis {
    process: Child,
    pub port: u16,
    /// The node's secrets directory.
    pub secrets: tempfile::TempDir,
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn write_login(secrets: &Path, text: &str) {
    crate::process::write_private(&secrets.join("cache-login"), text);
}

impl Redis {
    pub fn start() -> Self {
        let secrets = tempfile::tempdir().unwrap();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        write_login(secrets.path(), &format!("redis://:{PASSWORD}@cache.test:{port}\nfor: shop\n"));
        let port_text = port.to_string();
        let arguments =
            ["--bind", "127.0.0.1", "--port", &port_text, "--save", "", "--requirepass", PASSWORD];
        let mut server = Command::new("redis-server");
        server.args(arguments).current_dir(secrets.path()).stdout(Stdio::null());
        Self { process: server.spawn().unwrap(), port, secrets }
    }

    /// Returns the manifest's `uses` section for a store on this server.
    pub fn uses(&self) -> Uses {
        let mut store = StoreUse::default();
        store.url = Some(format!("redis://cache.test:{}", self.port));
        store.secret = Some("cache-login".to_owned());
        let mut uses = Uses::default();
        uses.stores.insert("sessions".to_owned(), store);
        uses
    }

    pub fn grant(&self, allowed: &[&str]) -> Providers {
        let secrets = self.secrets.path().to_owned();
        let (node, _) =
            node_with(&[("cache.test", "127.0.0.1")], allowed, |options| options.secrets = secrets);
        node.grant("shop", &self.uses())
    }
}

pub fn sessions(providers: &Providers) -> Arc<dyn Store> {
    providers.stores.as_ref().unwrap().open("sessions").unwrap()
}

/// Waits until the store's server responds, and returns the store.
async fn wait_for_store(providers: &Providers) -> Arc<dyn Store> {
    let (store, started) = (sessions(providers), Instant::now());
    while let Err(reason) = store.get(vec!["a".into()], TIMEOUT).await {
        assert!(started.elapsed() < TIMEOUT, "{reason}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    store
}

#[requires("redis-server")]
#[tokio::test]
async fn redis_store_supports_get_set_increment_swap_and_list() {
    let redis = Redis::start();
    let store = wait_for_store(&redis.grant(&[LOOPBACK])).await;
    let bytes = |text: &str| Some(text.as_bytes().to_vec());
    store.set(vec![("a".into(), bytes("1")), ("b".into(), Some(vec![0, 255]))], TIMEOUT).await.unwrap();
    let got = store.get(vec!["b".into(), "none".into(), "a".into()], TIMEOUT).await.unwrap();
    assert_eq!(got, [Some(vec![0, 255]), None, bytes("1")]);
    assert_eq!(store.add("a".into(), -3, TIMEOUT).await, Ok(-2));
    assert!(store.add("b".into(), 1, TIMEOUT).await.unwrap_err().starts_with("the store sessions: "));
    assert_eq!(store.swap("a".into(), bytes("1"), vec![9], TIMEOUT).await, Ok(false));
    assert_eq!(store.swap("a".into(), bytes("-2"), vec![9], TIMEOUT).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], TIMEOUT).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], TIMEOUT).await, Ok(false), "empty is not none");
    let many = (0..3_000).map(|n| (format!("k{n}"), Some(vec![1]))).collect();
    store.set(many, TIMEOUT).await.unwrap();
    let (mut keys, mut from) = (std::collections::BTreeSet::new(), None);
    loop {
        let (page, next) = store.keys(from, TIMEOUT).await.unwrap();
        keys.extend(page);
        from = next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(keys.len(), 3_003);
}

#[requires("redis-server")]
#[tokio::test]
async fn unavailable_or_rejecting_redis_server_causes_a_timely_error() {
    let mut redis = Redis::start();
    let providers = redis.grant(&[LOOPBACK]);
    let store = wait_for_store(&providers).await;
    redis.process.kill().unwrap();
    redis.process.wait().unwrap();
    let started = Instant::now();
    for _ in 0..50 {
        store.get(vec!["a".into()], TIMEOUT).await.unwrap_err();
    }
    assert!(started.elapsed() < Duration::from_secs(2), "requests must fail fast during an outage");
    // A server that accepts connections but never responds.
    let silent = tokio::net::TcpListener::bind(("127.0.0.1", redis.port)).await.unwrap();
    tokio::time::sleep(orbweave_providers::limit::STORE_REST).await;
    let started = Instant::now();
    let error = store.get(vec!["a".into()], Duration::from_millis(300)).await.unwrap_err();
    assert!(
        error.contains("did not respond in time") && started.elapsed() < Duration::from_secs(1),
        "{error}"
    );
    drop(silent);
    let again = Redis::start();
    wait_for_store(&again.grant(&[LOOPBACK])).await;
    let private = sessions(&again.grant(&[])).get(vec!["a".into()], TIMEOUT).await.unwrap_err();
    assert!(private.contains("--allow-network"), "{private}");
    let another = format!("redis://:another@cache.test:{}\nfor: shop\n", again.port);
    write_login(again.secrets.path(), &another);
    let wrong = sessions(&again.grant(&[LOOPBACK])).get(vec!["a".into()], TIMEOUT).await.unwrap_err();
    assert!(!wrong.contains("another") && !wrong.contains(PASSWORD), "{wrong}");
}

/// Returns providers with a store on the test server at `port`, using `secret` from the directory `secrets`.
fn grant_at(port: u16, workload: &str, secrets: &Path, secret: Option<&str>) -> Providers {
    let dir = secrets.to_owned();
    let (node, _) = node_with(&[("cache.test", "127.0.0.1")], &[LOOPBACK], |options| options.secrets = dir);
    let (mut store, mut uses) = (StoreUse::default(), Uses::default());
    (store.url, store.secret) = (Some(format!("redis://cache.test:{port}")), secret.map(str::to_owned));
    uses.stores.insert("sessions".to_owned(), store);
    node.grant(workload, &uses)
}

#[tokio::test]
async fn secret_is_restricted_to_its_server_its_workloads_and_the_secrets_directory() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    std::fs::create_dir(&secrets).unwrap();
    std::fs::write(dir.path().join("root.key"), "0123").unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let others = format!("redis://:{PASSWORD}@cache.test:{}\nfor: *\n", port ^ 1);
    let mine = format!("redis://:{PASSWORD}@cache.test:{port}\nfor: shop\n");
    for (text, workload, secret) in
        [(&others, "shop", "cache-login"), (&mine, "stranger", "cache-login"), (&mine, "shop", "../root.key")]
    {
        write_login(&secrets, text);
        let store = sessions(&grant_at(port, workload, &secrets, Some(secret)));
        let refused = store.get(vec!["a".into()], TIMEOUT).await.unwrap_err();
        let short = format!("the store sessions: the secret {secret} cannot be used on this node");
        assert_eq!(refused, short, "the error must reveal no details to the guest");
    }
    let accepted = tokio::time::timeout(Duration::from_millis(100), listener.accept()).await;
    assert!(accepted.is_err(), "no connection must be made");
}

#[tokio::test]
async fn connection_is_closed_if_the_server_never_responds_or_sends_an_endless_reply() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let dir = tempfile::tempdir().unwrap();
    let store = sessions(&grant_at(port, "shop", dir.path(), None));
    let mut streams = Vec::new();
    for _ in 0..5 {
        let (error, accepted) =
            tokio::join!(store.get(vec!["a".into()], Duration::from_millis(50)), listener.accept());
        assert!(error.unwrap_err().contains("in time"));
        streams.push(accepted.unwrap().0);
    }
    for mut stream in streams {
        // Writes only fail if the client closed the socket fully. After a half-close it would keep reading.
        let closed = async {
            while stream.write_all(b"+").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT / 5, closed).await.is_ok(), "it is still open");
    }
    let endless = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        // The first two commands query the server's role and cluster slots.
        for reply in ["-ERR unknown\r\n", "-ERR unknown\r\n", "*1\r\n$100000000000\r\n"] {
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
        while stream.write_all(&[0; 1 << 16]).await.is_ok() {}
    };
    let (result, ()) = tokio::join!(store.get(vec!["a".into()], TIMEOUT), endless);
    let result = result.unwrap_err();
    assert!(result.contains("request fewer keys"), "{result}");
}

#[tokio::test]
async fn idle_connection_is_closed_to_free_a_permit_for_another_workload() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = [0; 1_024];
                while let Ok(len @ 1..) = stream.read(&mut request).await {
                    let is_get = String::from_utf8_lossy(&request[..len]).contains("GET");
                    let reply = if is_get { "$-1\r\n" } else { "-ERR unknown\r\n" };
                    stream.write_all(reply.as_bytes()).await.unwrap();
                }
            });
        }
    });
    let (node, _) =
        node_with(&[("cache.test", "127.0.0.1")], &[LOOPBACK], |options| options.connections_max = 1);
    let (mut store, mut uses) = (StoreUse::default(), Uses::default());
    store.url = Some(format!("redis://cache.test:{port}"));
    uses.stores.insert("sessions".to_owned(), store);
    let stores = ["shop", "other"].map(|workload| sessions(&node.grant(workload, &uses)));
    for store in stores.iter().chain(&stores) {
        assert_eq!(store.get(vec!["a".into()], TIMEOUT).await, Ok(vec![None]));
    }
}
