//! Tests against NATS with JetStream, as packaged by Debian. Without `nats-server`, they are ignored.

use crate::names::{LOOPBACK, node_with};
use crate::redis::sessions;
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_requires::requires;
use orbweave_wasm::{Providers, Store};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);
const PASSWORD: &str = "battery-staple";

/// A NATS server with one bucket that requires a login. Killed when dropped.
pub struct Nats {
    process: Child,
    pub port: u16,
    dir: tempfile::TempDir,
}

impl Drop for Nats {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Nats {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let login = dir.path().join("nats-login");
        std::fs::write(&login, format!("nats://me:{PASSWORD}@nats.test:{port}\nfor: shop\n")).unwrap();
        std::fs::set_permissions(&login, std::fs::Permissions::from_mode(0o600)).unwrap();
        let mut server = Command::new("nats-server");
        server.args(["-js", "-a", "127.0.0.1", "-p", &port.to_string(), "--user", "me", "--pass", PASSWORD]);
        server.arg("-sd").arg(dir.path().join("data")).stderr(Stdio::null());
        let process = server.spawn().unwrap();
        let nats = Self { process, port, dir };
        nats.create_bucket();
        nats
    }

    /// Creates the bucket, as `nats kv add sessions` would.
    fn create_bucket(&self) {
        let started = Instant::now();
        let mut stream = loop {
            match TcpStream::connect(("127.0.0.1", self.port)) {
                Ok(stream) => break stream,
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        };
        let config = r#"{"name":"KV_sessions","subjects":["$KV.sessions.>"],"max_msgs_per_subject":5,"deny_delete":true,"allow_rollup_hdrs":true,"discard":"new"}"#;
        let login = format!("CONNECT {{\"verbose\":false,\"user\":\"me\",\"pass\":\"{PASSWORD}\"}}\r\n");
        let create = format!(
            "SUB _made 1\r\nPUB $JS.API.STREAM.CREATE.KV_sessions _made {}\r\n{config}\r\n",
            config.len()
        );
        stream.write_all((login + &create).as_bytes()).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        lines.find(|line| line.starts_with("MSG")).unwrap();
        let response = lines.next().unwrap();
        assert!(!response.contains("\"error\""), "{response}");
    }

    pub fn grant(&self, allowed: &[&str], bucket: &str) -> Providers {
        let (node, _) = node_with(&[("nats.test", "127.0.0.1")], allowed, |options| {
            options.secrets = self.dir.path().to_owned();
        });
        let (mut store, mut uses) = (StoreUse::default(), Uses::default());
        store.url = Some(format!("nats://nats.test:{}/{bucket}", self.port));
        store.secret = Some("nats-login".to_owned());
        uses.stores.insert("sessions".to_owned(), store);
        node.grant("shop", &uses)
    }
}

#[requires("nats-server")]
#[tokio::test]
async fn nats_store_supports_get_set_increment_swap_and_list() {
    let nats = Nats::start();
    let store = sessions(&nats.grant(&[LOOPBACK], "sessions"));
    let bytes = |text: &str| Some(text.as_bytes().to_vec());
    store.set(vec![("a".into(), bytes("1")), ("b/c.d".into(), Some(vec![0, 255]))], TIMEOUT).await.unwrap();
    let got = store.get(vec!["b/c.d".into(), "none".into(), "a".into()], TIMEOUT).await.unwrap();
    assert_eq!(got, [Some(vec![0, 255]), None, bytes("1")]);
    assert_eq!(store.add("a".into(), -3, TIMEOUT).await, Ok(-2));
    assert_eq!(store.add("fresh".into(), 5, TIMEOUT).await, Ok(5));
    assert!(store.add("b/c.d".into(), 1, TIMEOUT).await.unwrap_err().contains("is not a number"));
    assert_eq!(store.swap("a".into(), bytes("1"), vec![9], TIMEOUT).await, Ok(false));
    assert_eq!(store.swap("a".into(), bytes("-2"), vec![9], TIMEOUT).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], TIMEOUT).await, Ok(true));
    assert_eq!(store.swap("new".into(), None, vec![], TIMEOUT).await, Ok(false), "empty is not none");
    store.set(vec![("new".into(), None), ("fresh".into(), None)], TIMEOUT).await.unwrap();
    assert_eq!(store.get(vec!["new".into()], TIMEOUT).await, Ok(vec![None]));
    assert_eq!(store.swap("new".into(), None, vec![1], TIMEOUT).await, Ok(true), "it was deleted");
    let many = (0..1_200).map(|n| (format!("k{n}"), Some(vec![1]))).collect();
    store.set(many, TIMEOUT).await.unwrap();
    let (mut keys, mut from, mut pages) = (std::collections::BTreeSet::new(), None, 0);
    loop {
        let (page, next) = store.keys(from, TIMEOUT).await.unwrap();
        keys.extend(page);
        (from, pages) = (next, pages + 1);
        if from.is_none() {
            break;
        }
    }
    assert_eq!((keys.len(), pages), (1_203, 2));
    assert!(store.keys(Some(99), TIMEOUT).await.unwrap_err().contains("from the start"));
    for key in ["a b", "", "a..b", "*", ">", "a\r\nPUB x 0"] {
        assert!(
            store.get(vec![key.into()], TIMEOUT).await.unwrap_err().contains("not a valid NATS key"),
            "{key}"
        );
    }
}

#[requires("nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_from_two_nodes_are_not_lost() {
    let nats = Nats::start();
    let count = async |store: Arc<dyn Store>| {
        for _ in 0..50 {
            store.add("visits".into(), 1, TIMEOUT).await.unwrap();
        }
    };
    let [one, two] = [(); 2].map(|()| sessions(&nats.grant(&[LOOPBACK], "sessions")));
    futures::join!(count(Arc::clone(&one)), count(Arc::clone(&one)), count(two));
    assert_eq!(one.add("visits".into(), 0, TIMEOUT).await, Ok(150));
}

#[requires("nats-server")]
#[tokio::test]
async fn unavailable_or_rejecting_nats_server_causes_a_timely_error() {
    let mut nats = Nats::start();
    let get = async |store: &Arc<dyn Store>, within| store.get(vec!["a".into()], within).await;
    let store = sessions(&nats.grant(&[LOOPBACK], "sessions"));
    get(&store, TIMEOUT).await.unwrap();
    let none = get(&sessions(&nats.grant(&[LOOPBACK], "other")), TIMEOUT).await.unwrap_err();
    assert!(none.contains("no bucket other"), "{none}");
    let private = get(&sessions(&nats.grant(&[], "sessions")), TIMEOUT).await.unwrap_err();
    assert!(private.contains("--allow-network"), "{private}");
    nats.process.kill().unwrap();
    nats.process.wait().unwrap();
    assert!(get(&store, TIMEOUT).await.is_err());
    // A server that accepts connections but never responds.
    let silent = tokio::net::TcpListener::bind(("127.0.0.1", nats.port)).await.unwrap();
    tokio::time::sleep(orbweave_providers::limit::STORE_REST).await;
    let started = Instant::now();
    let error = get(&store, Duration::from_millis(300)).await.unwrap_err();
    assert!(
        error.contains("did not respond in time") && started.elapsed() < Duration::from_secs(1),
        "{error}"
    );
    drop(silent);
    let again = Nats::start();
    let wrong = format!("nats://me:another@nats.test:{}\nfor: shop\n", again.port);
    std::fs::write(again.dir.path().join("nats-login"), wrong).unwrap();
    let wrong = get(&sessions(&again.grant(&[LOOPBACK], "sessions")), TIMEOUT).await.unwrap_err();
    assert!(wrong.contains("Authorization Violation") && !wrong.contains("another"), "{wrong}");
}
