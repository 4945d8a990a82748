//! Tests of production NATS setups: clusters, restarts, key-based logins, permissions and TLS.

use crate::process::{
    OPERATION_TIMEOUT, Process, TestNode, all_keys, free_port, hosts, wait_until, writes_during,
};
use crate::server::certificate;
use async_nats::ConnectOptions;
use data_encoding::BASE64URL_NOPAD;
use futures::StreamExt;
use nkeys::KeyPair;
use orbweave_requires::requires;
use orbweave_wasm::Store;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

const STREAM_INFO_SUBJECT: &str = "$JS.API.STREAM.INFO.KV_b";

async fn start_nats(config: &str) -> Process {
    let port = free_port();
    let config = format!(
        "listen: \"127.0.0.1:{port}\"\nserver_name: s{port}\njetstream {{ store_dir: data }}\n{config}"
    );
    Process::start("nats-server -c config", &config, port).await
}

/// Sends one request with a plain NATS client. Returns `None` if the request fails.
async fn request(server: &Process, login: ConnectOptions, subject: &str, body: &Value) -> Option<Value> {
    let login = login.ignore_discovered_servers().request_timeout(Some(Duration::from_secs(1)));
    let client = login.connect(format!("127.0.0.1:{}", server.port)).await.ok()?;
    let response = client.request(subject.to_owned(), body.to_string().into()).await.ok()?;
    serde_json::from_slice(&response.payload).ok().filter(|response: &Value| response["error"].is_null())
}

async fn request_until_success(
    server: &Process,
    login: impl Fn() -> ConnectOptions,
    subject: &str,
    body: Value,
) -> Value {
    let mut response = None;
    wait_until(subject, async || {
        response = request(server, login(), subject, &body).await;
        response.is_some()
    })
    .await;
    response.unwrap()
}

/// Creates the bucket `b`, which allows at most one consumer and keeps five values per key.
async fn create_bucket(server: &Process, replicas: u32, login: impl Fn() -> ConnectOptions) {
    let config = json!({
        "name": "KV_b", "subjects": ["$KV.b.>"], "max_msgs_per_subject": 5, "max_consumers": 1,
        "discard": "new", "num_replicas": replicas,
    });
    request_until_success(server, &login, "$JS.API.STREAM.CREATE.KV_b", config).await;
    request_until_success(server, &login, STREAM_INFO_SUBJECT, json!({})).await;
}

/// Starts three servers with the bucket replicated on all of them. `advertised` is the host that they
/// announce to clients.
async fn start_cluster(advertised: &str) -> Vec<Process> {
    let ports = [(); 3].map(|()| free_port());
    let routes = ports.map(|port| format!("\"nats://127.0.0.1:{port}\"")).join(",");
    let mut servers = Vec::new();
    for port in ports {
        let cluster = format!("cluster {{ name: c, listen: \"127.0.0.1:{port}\", routes: [{routes}] }}");
        servers.push(
            start_nats(
                &format!("client_advertise: \"{advertised}\"\n{cluster}")
                    .replace("client_advertise: \"\"", ""),
            )
            .await,
        );
    }
    create_bucket(&servers[0], 3, ConnectOptions::new).await;
    servers
}

fn url(servers: &[Process]) -> String {
    format!("nats://{}/b", hosts(servers))
}

fn put(store: &Arc<dyn Store>, key: String) -> orbweave_wasm::Later<()> {
    store.set(vec![(key, Some(vec![1]))], OPERATION_TIMEOUT)
}

/// Asserts that the number of values stored for each key is consistent with the result of its single write.
async fn assert_write_counts(server: &Process, writes: &[crate::process::Write]) {
    let info = request_until_success(
        server,
        ConnectOptions::new,
        STREAM_INFO_SUBJECT,
        json!({ "subjects_filter": ">" }),
    )
    .await;
    for write in writes {
        let times = info["state"]["subjects"][format!("$KV.b.{}", write.key)].as_u64().unwrap_or(0);
        assert!(
            write.is_consistent_with(times),
            "{} was applied {times} times: {:?}",
            write.key,
            write.result
        );
    }
}

#[requires("nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_loses_and_repeats_no_write() {
    let (mut server, node) = (start_nats("").await, TestNode::new());
    create_bucket(&server, 1, ConnectOptions::new).await;
    let store = node.store(&url(std::slice::from_ref(&server)), None);
    let restart = async {
        server.kill();
        wait_until("an outage", async || !node.providers.outages().is_empty()).await;
        server.restart().await;
        request_until_success(&server, ConnectOptions::new, STREAM_INFO_SUBJECT, json!({})).await;
    };
    let writes = writes_during("restart", |key| put(&store, key), restart).await;
    assert_write_counts(&server, &writes).await;
}

#[requires("nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_at_an_announced_server_when_the_leader_dies() {
    let (mut servers, node) = (start_cluster("").await, TestNode::new());
    let info = request_until_success(&servers[0], ConnectOptions::new, STREAM_INFO_SUBJECT, json!({})).await;
    let leader = servers.iter().position(|server| info["cluster"]["leader"] == format!("s{}", server.port));
    let mut leader = servers.remove(leader.unwrap());
    let store = node.store(&url(std::slice::from_ref(&leader)), None);
    let election = async {
        leader.kill();
        request_until_success(&servers[0], ConnectOptions::new, "$KV.b.other", json!(1)).await;
    };
    let writes = writes_during("leader", |key| put(&store, key), election).await;
    assert_write_counts(&servers[0], &writes).await;

    let version = ConnectOptions::new().connect(hosts(&servers[..1])).await.unwrap().server_info().version;
    let sum = store.add("visits".into(), 1, OPERATION_TIMEOUT).await;
    match version.strip_prefix("2.9.").and_then(|patch| patch.parse::<u32>().ok()) {
        Some(..21) => assert!(sum.as_ref().is_err_and(|error| error.contains(&version)), "{sum:?}"),
        _ => assert_eq!(sum, Ok(1)),
    }
}

#[requires("nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn an_announced_server_must_pass_the_policy() {
    let forbidden = tokio::net::TcpListener::bind("127.0.0.2:0").await.unwrap();
    let (mut servers, node) =
        (start_cluster(&forbidden.local_addr().unwrap().to_string()).await, TestNode::new());
    let store = node.store(&url(&servers[..1]), None);
    put(&store, "a".into()).await.unwrap();
    servers[0].kill();
    assert!(store.get(vec!["a".into()], OPERATION_TIMEOUT).await.is_err());
    assert!(futures::FutureExt::now_or_never(forbidden.accept()).is_none(), "it was connected to");
    // If the URL lists all three servers, the dead first one is skipped.
    let listed = node.store(&url(&servers), None);
    wait_until("a read", async || {
        listed.get(vec!["a".into()], OPERATION_TIMEOUT).await == Ok(vec![Some(vec![1])])
    })
    .await;
}

#[requires("nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_list_has_each_key_once_while_they_are_overwritten() {
    let (server, node) = (start_nats("").await, TestNode::new());
    create_bucket(&server, 1, ConnectOptions::new).await;
    let store = node.store(&url(std::slice::from_ref(&server)), None);
    let keys: Vec<String> = (0..50).map(|n| format!("k{n:02}")).collect();
    store
        .set(keys.iter().map(|key| (key.clone(), Some(vec![0]))).collect(), OPERATION_TIMEOUT)
        .await
        .unwrap();
    store
        .set(vec![("deleted".into(), Some(vec![0])), ("deleted".into(), None)], OPERATION_TIMEOUT)
        .await
        .unwrap();
    let overwrite = futures::stream::iter(keys.iter().cycle()).for_each_concurrent(8, async |key| {
        put(&store, key.clone()).await.unwrap();
    });
    let list = async {
        for _ in 0..30 {
            assert_eq!(all_keys(&*store).await, keys);
        }
    };
    tokio::select! { () = overwrite => {}, () = list => {} }
}

#[requires("nats-server")]
#[tokio::test]
async fn a_denied_write_fails_alone_and_a_user_logs_in_by_nkey() {
    let user = KeyPair::new_user();
    let permissions = "{ publish: { deny: \"$KV.b.private\" } }";
    let config =
        format!("authorization {{ users: [{{ nkey: {}, permissions: {permissions} }}] }}", user.public_key());
    let (server, node, seed) = (start_nats(&config).await, TestNode::new(), user.seed().unwrap());
    create_bucket(&server, 1, || ConnectOptions::with_nkey(seed.clone())).await;
    let servers = std::slice::from_ref(&server);
    let store = node.store(&url(servers), node.login(&format!("nats://{}", hosts(servers)), &seed));
    let (denied, allowed) = tokio::join!(put(&store, "private".into()), put(&store, "public".into()));
    let denied = denied.unwrap_err();
    assert!(denied.contains("Permissions Violation") && !denied.contains("may have been"), "{denied}");
    assert_eq!(allowed, Ok(()));
}

/// Builds a JWT in the format that `nsc` issues.
fn jwt(issuer: &KeyPair, subject: &KeyPair, mut claims: Value) -> String {
    claims["version"] = 2.into();
    let claims = json!({ "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "name": "test", "nats": claims });
    let encode = |part: Value| BASE64URL_NOPAD.encode(part.to_string().as_bytes());
    let signed = format!("{}.{}", encode(json!({ "typ": "JWT", "alg": "ed25519-nkey" })), encode(claims));
    format!("{signed}.{}", BASE64URL_NOPAD.encode(&issuer.sign(signed.as_bytes()).unwrap()))
}

#[requires("nats-server")]
#[tokio::test]
async fn a_user_logs_in_by_a_creds_file_over_tls() {
    let (operator, system, account, user) =
        (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account(), KeyPair::new_user());
    let limits =
        json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "disk_storage": -1, "streams": -1 });
    let config = format!(
        "operator: {}\nsystem_account: {system_key}\nresolver: MEMORY\nresolver_preload: {{ {system_key}: {}, {}: {} }}\n\
         allow_non_tls: true\ntls {{ cert_file: {:?}, key_file: {:?} }}",
        jwt(&operator, &operator, json!({ "type": "operator" })),
        jwt(&operator, &system, json!({ "type": "account" })),
        account.public_key(),
        jwt(&operator, &account, json!({ "type": "account", "limits": limits })),
        certificate("service.pem"),
        certificate("service.key"),
        system_key = system.public_key(),
    );
    let creds = format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------",
        jwt(&account, &user, json!({ "type": "user", "subs": -1, "data": -1, "payload": -1 })),
        user.seed().unwrap()
    );
    let (server, node) = (start_nats(&config).await, TestNode::new());
    create_bucket(&server, 1, || ConnectOptions::with_credentials(&format!("{creds}\n")).unwrap()).await;
    let add = async |host: &str| {
        let origin = format!("tls://{host}:{}", server.port);
        node.store(&format!("{origin}/b"), node.login(&origin, &creds))
            .add("a".into(), 1, OPERATION_TIMEOUT)
            .await
    };
    assert_eq!(add("localhost").await, Ok(1));
    let other = add("s3.test").await.unwrap_err();
    assert!(other.contains("certificate"), "{other}");
}

/// Debian's server is too old to send error 10164, so a subscriber simulates the stream.
#[requires("nats-server")]
#[tokio::test]
async fn a_swap_that_lost_a_race_is_retried() {
    let port = free_port();
    let server = Process::start(&format!("nats-server -a 127.0.0.1 -p {port}"), "", port).await;
    let client = async_nats::connect(format!("127.0.0.1:{port}")).await.unwrap();
    let mut requests = client.subscribe("*.*.>").await.unwrap();
    client.flush().await.unwrap();
    let mut codes = vec![10_164, 10_071];
    let stream = async {
        while let Some(request) = requests.next().await {
            let response = match request.subject.as_str() {
                STREAM_INFO_SUBJECT => json!({ "config": { "num_replicas": 1 } }),
                "$KV.b.a" => {
                    codes.pop().map_or(json!({ "seq": 1 }), |code| json!({ "error": { "err_code": code } }))
                }
                _ => json!({ "error": { "err_code": 10_037 } }),
            };
            if let Some(reply) = request.reply {
                client.publish(reply, response.to_string().into()).await.unwrap();
            }
        }
    };
    let store = TestNode::new().store(&url(std::slice::from_ref(&server)), None);
    let swapped = tokio::select! { swapped = store.swap("a".into(), None, vec![1], OPERATION_TIMEOUT) => swapped, () = stream => panic!() };
    assert_eq!((swapped, codes), (Ok(true), vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_is_closed_if_the_server_sends_an_endless_message() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = TestNode::new().store(&format!("nats://{}/b", listener.local_addr().unwrap()), None);
    let endless = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"INFO {\"max_payload\":1024}\r\nPONG\r\nMSG a 1 100000000000\r\n").await.unwrap();
        let mut mebibytes = 0;
        while mebibytes < 400 && stream.write_all(&vec![0; 1 << 20]).await.is_ok() {
            mebibytes += 1;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        mebibytes
    };
    let (written, mebibytes) = tokio::join!(put(&store, "a".into()), endless);
    assert!(mebibytes < 400 && written.unwrap_err().contains("more than 64 MiB"), "{mebibytes} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn little_of_an_endless_handshake_is_read() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = TestNode::new().store(&format!("nats://{}/b", listener.local_addr().unwrap()), None);
    let endless = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"INFO {\"max_payload\":1024}\r\nMSG a 1 100000000000\r\n").await.unwrap();
        let mut mebibytes = 0;
        // The buffers of the two sockets take a few.
        while mebibytes < 64 && stream.write_all(&vec![0; 1 << 20]).await.is_ok() {
            mebibytes += 1;
        }
        mebibytes
    };
    let (written, mebibytes) = tokio::join!(put(&store, "a".into()), endless);
    assert!(mebibytes < 64 && written.is_err(), "{mebibytes} MiB");
}
