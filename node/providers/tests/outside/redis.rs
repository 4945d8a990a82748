//! Redis, as Debian has it. Without `redis-server` these tests say so and are skipped.

use crate::names::{LOOPBACK, node_with};
use orbweave_golden::require_program;
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_wasm::{Providers, Store};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(10);
const PASSWORD: &str = "battery-staple";

/// A server that wants a password, and ends with the test.
pub struct Redis {
    process: Child,
    pub port: u16,
    /// Where the node finds its secrets.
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
    pub fn start() -> Option<Self> {
        let secrets = tempfile::tempdir().unwrap();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        write_login(secrets.path(), &format!("redis://:{PASSWORD}@cache.test:{port}\nfor: shop\n"));
        let port_text = port.to_string();
        let arguments =
            ["--bind", "127.0.0.1", "--port", &port_text, "--save", "", "--requirepass", PASSWORD];
        let mut server = Command::new("redis-server");
        server.args(arguments).current_dir(secrets.path()).stdout(Stdio::null());
        require_program("redis-server").then(|| Self { process: server.spawn().unwrap(), port, secrets })
    }

    /// What a manifest says of it.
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

/// The store once its server is up.
async fn answering(providers: &Providers) -> Arc<dyn Store> {
    let (store, begun) = (sessions(providers), Instant::now());
    while let Err(why) = store.get(vec!["a".into()], SOON).await {
        assert!(begun.elapsed() < SOON, "{why}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    store
}

#[tokio::test]
async fn values_are_kept_counted_swapped_and_listed() {
    let Some(redis) = Redis::start() else { return };
    let store = answering(&redis.grant(&[LOOPBACK])).await;
    let bytes = |text: &str| Some(text.as_bytes().to_vec());
    store.set(vec![("a".into(), bytes("1")), ("b".into(), Some(vec![0, 255]))], SOON).await.unwrap();
    let got = store.get(vec!["b".into(), "none".into(), "a".into()], SOON).await.unwrap();
    assert_eq!(got, [Some(vec![0, 255]), None, bytes("1")]);
    assert_eq!(store.add("a".into(), -3, SOON).await, Ok(-2));
    assert!(store.add("b".into(), 1, SOON).await.unwrap_err().starts_with("the store sessions: "));
    assert_eq!(store.swap("a".into(), bytes("1"), vec![9], SOON).await, Ok(false));
    assert_eq!(store.swap("a".into(), bytes("-2"), vec![9], SOON).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], SOON).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], SOON).await, Ok(false), "empty is not none");
    let many = (0..3_000).map(|n| (format!("k{n}"), Some(vec![1]))).collect();
    store.set(many, SOON).await.unwrap();
    let (mut keys, mut from) = (std::collections::BTreeSet::new(), None);
    loop {
        let (page, next) = store.keys(from, SOON).await.unwrap();
        keys.extend(page);
        from = next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(keys.len(), 3_003);
}

#[tokio::test]
async fn a_server_that_is_down_or_refuses_costs_an_error_in_time_and_is_found_again() {
    let Some(mut redis) = Redis::start() else { return };
    let providers = redis.grant(&[LOOPBACK]);
    let store = answering(&providers).await;
    redis.process.kill().unwrap();
    redis.process.wait().unwrap();
    let begun = Instant::now();
    for _ in 0..50 {
        store.get(vec!["a".into()], SOON).await.unwrap_err();
    }
    assert!(begun.elapsed() < Duration::from_secs(2), "it is not tried each time");
    // One that accepts and says nothing.
    let silent = tokio::net::TcpListener::bind(("127.0.0.1", redis.port)).await.unwrap();
    tokio::time::sleep(orbweave_providers::limit::STORE_REST).await;
    let begun = Instant::now();
    let late = store.get(vec!["a".into()], Duration::from_millis(300)).await.unwrap_err();
    assert!(late.contains("did not answer in time") && begun.elapsed() < Duration::from_secs(1), "{late}");
    drop(silent);
    let again = Redis::start().unwrap();
    answering(&again.grant(&[LOOPBACK])).await;
    let private = sessions(&again.grant(&[])).get(vec!["a".into()], SOON).await.unwrap_err();
    assert!(private.contains("--allow-network"), "{private}");
    let another = format!("redis://:another@cache.test:{}\nfor: shop\n", again.port);
    write_login(again.secrets.path(), &another);
    let wrong = sessions(&again.grant(&[LOOPBACK])).get(vec!["a".into()], SOON).await.unwrap_err();
    assert!(!wrong.contains("another") && !wrong.contains(PASSWORD), "{wrong}");
}

/// A store on a server of the test's own, with the secret that the folder has.
fn grant_at(port: u16, workload: &str, secrets: &Path, secret: Option<&str>) -> Providers {
    let folder = secrets.to_owned();
    let (node, _) =
        node_with(&[("cache.test", "127.0.0.1")], &[LOOPBACK], |options| options.secrets = folder);
    let (mut store, mut uses) = (StoreUse::default(), Uses::default());
    (store.url, store.secret) = (Some(format!("redis://cache.test:{port}")), secret.map(str::to_owned));
    uses.stores.insert("sessions".to_owned(), store);
    node.grant(workload, &uses)
}

#[tokio::test]
async fn a_secret_goes_to_its_own_server_for_its_own_workloads_and_no_other_file_is_one() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    std::fs::create_dir(&secrets).unwrap();
    std::fs::write(dir.path().join("root.key"), "0123").unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let others = format!("redis://:{PASSWORD}@cache.test:{}\nfor: *\n", port ^ 1);
    let mine = format!("redis://:{PASSWORD}@cache.test:{port}\nfor: shop\n");
    for (text, who, secret) in
        [(&others, "shop", "cache-login"), (&mine, "stranger", "cache-login"), (&mine, "shop", "../root.key")]
    {
        write_login(&secrets, text);
        let store = sessions(&grant_at(port, who, &secrets, Some(secret)));
        let refused = store.get(vec!["a".into()], SOON).await.unwrap_err();
        let short = format!("the store sessions: the secret {secret} cannot be used on this node");
        assert_eq!(refused, short, "a guest hears no more");
    }
    let nobody = tokio::time::timeout(Duration::from_millis(100), listener.accept()).await;
    assert!(nobody.is_err(), "somebody connected");
}

#[tokio::test]
async fn a_server_that_never_answers_keeps_no_connection_and_one_that_answers_without_end_is_left() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let store = sessions(&grant_at(port, "shop", folder.path(), None));
    let mut streams = Vec::new();
    for _ in 0..5 {
        let (late, accepted) =
            tokio::join!(store.get(vec!["a".into()], Duration::from_millis(50)), listener.accept());
        assert!(late.unwrap_err().contains("in time"));
        streams.push(accepted.unwrap().0);
    }
    for mut stream in streams {
        // Somebody who has only ended its own side would go on reading.
        let closed = async {
            while stream.write_all(b"+").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        assert!(tokio::time::timeout(SOON / 5, closed).await.is_ok(), "it is still open");
    }
    let endless = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        // The first two commands ask for its role and its cluster.
        for reply in ["-ERR unknown\r\n", "-ERR unknown\r\n", "*1\r\n$100000000000\r\n"] {
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
        while stream.write_all(&[0; 1 << 16]).await.is_ok() {}
    };
    let (answer, ()) = tokio::join!(store.get(vec!["a".into()], SOON), endless);
    let answer = answer.unwrap_err();
    assert!(answer.contains("ask for fewer keys"), "{answer}");
}

#[tokio::test]
async fn a_connection_that_nobody_uses_makes_room_for_another_workload() {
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
        assert_eq!(store.get(vec!["a".into()], SOON).await, Ok(vec![None]));
    }
}
