//! Tests of production Redis setups: restarts, replicas, Sentinel, cluster mode and restricted users.

use crate::process::{
    OPERATION_TIMEOUT, Process, TestNode, all_keys, free_port, hosts, wait_until, writes_during,
};
use crate::server::certificate;
use futures::FutureExt;
use orbweave_requires::requires;
use orbweave_wasm::Store;
use redis::FromRedisValue;
use std::sync::Arc;

async fn start_redis(config: &str) -> Process {
    let port = free_port();
    let config = format!("bind 127.0.0.1\nport {port}\nsave \"\"\nrepl-diskless-sync-delay 0\n{config}");
    Process::start("redis-server config", &config, port).await
}

/// Runs a command with a plain Redis client.
async fn run<T: FromRedisValue>(server: &Process, line: &str) -> redis::RedisResult<T> {
    let client = redis::Client::open(format!("redis://127.0.0.1:{}", server.port))?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).query_async(&mut connection).await
}

async fn wait_for_reply_containing(server: &Process, line: &str, text: &str) {
    wait_until(text, async || run::<String>(server, line).await.is_ok_and(|reply| reply.contains(text)))
        .await;
}

async fn primary_and_replica() -> [Process; 2] {
    let primary = start_redis("").await;
    let replica = start_redis(&format!("replicaof 127.0.0.1 {}", primary.port)).await;
    wait_for_reply_containing(&replica, "INFO replication", "master_link_status:up").await;
    // The primary does not stream writes until the replica's first acknowledgement.
    run::<()>(&primary, "SET replicated 1").await.unwrap();
    wait_until("replication", async || run(&replica, "EXISTS replicated").await.unwrap_or(false)).await;
    [primary, replica]
}

/// Increments a new key 200 times per second during a fault, and checks how often each increment was applied.
/// Replication is asynchronous, so a failed primary may lose up to `lost_max` acknowledged writes.
async fn assert_survives_fault(
    name: &str,
    store: &Arc<dyn Store>,
    lost_max: usize,
    fault: impl Future<Output = ()>,
) {
    let writes = writes_during(
        name,
        |key| store.add(key, 1, OPERATION_TIMEOUT).map(|sum| sum.map(drop)).boxed(),
        fault,
    )
    .await;
    let values =
        store.get(writes.iter().map(|write| write.key.clone()).collect(), OPERATION_TIMEOUT).await.unwrap();
    let mut lost = 0;
    for (write, value) in writes.iter().zip(values) {
        let times = value.map_or(0, |digits| String::from_utf8(digits).unwrap().parse().unwrap());
        lost += usize::from(!write.is_consistent_with(times));
        assert!(
            write.is_consistent_with(times) || times == 0,
            "{} was applied {times} times: {:?}",
            write.key,
            write.result
        );
    }
    println!("{name}: the server lost {lost} writes");
    assert!(lost <= lost_max);
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn closed_connection_fails_no_request_and_restart_loses_no_write() {
    let (mut server, node) = (start_redis("appendonly yes\nappendfsync always").await, TestNode::new());
    let store = node.store(&format!("redis://127.0.0.1:{}", server.port), None);
    for sum in 1..=3 {
        assert_eq!(store.add("visits".into(), 1, OPERATION_TIMEOUT).await, Ok(sum));
        run::<()>(&server, "CLIENT KILL TYPE normal").await.unwrap();
        // Use a read, because it may race with the close. A write that did would correctly be reported as
        // indeterminate.
        assert!(store.get(vec!["visits".into()], OPERATION_TIMEOUT).await.is_ok());
        run::<()>(&server, "CONFIG SET timeout 1").await.unwrap();
        wait_for_reply_containing(&server, "INFO clients", "connected_clients:1\r").await;
    }
    assert_survives_fault("restart", &store, 0, async {
        server.kill();
        wait_until("an outage", async || !node.providers.outages().is_empty()).await;
        server.restart().await;
        wait_for_reply_containing(&server, "PING", "PONG").await;
    })
    .await;
    assert_eq!(node.providers.outages(), []);
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn writes_follow_a_failover_that_leaves_the_connection_open() {
    let (servers, node) = (primary_and_replica().await, TestNode::new());
    let store = node.store(&format!("redis://{}", hosts(&servers)), None);
    assert_survives_fault("failover", &store, 0, async {
        run::<()>(&servers[0], "FAILOVER").await.unwrap();
        wait_for_reply_containing(&servers[1], "INFO replication", "role:master").await;
    })
    .await;
    let replica = node.store(&format!("redis://{}", hosts(&servers[..1])), None);
    assert!(replica.get(vec!["a".into()], OPERATION_TIMEOUT).await.is_ok());
    assert!(replica.add("a".into(), 1, OPERATION_TIMEOUT).await.unwrap_err().contains("is a replica"));
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_refuses_only_writes_fails_until_a_write_succeeds() {
    let (server, node) = (start_redis("maxmemory 1").await, TestNode::new());
    let store = node.store(&format!("redis://127.0.0.1:{}", server.port), None);
    assert!(store.add("a".into(), 1, OPERATION_TIMEOUT).await.unwrap_err().contains("OOM"));
    // Keep reading for longer than successful reads would need to clear an ordinary outage.
    let refused = std::time::Instant::now();
    wait_until("reads", async || {
        store.get(vec!["a".into()], OPERATION_TIMEOUT).await.is_ok()
            && refused.elapsed() > OPERATION_TIMEOUT / 2
    })
    .await;
    assert_eq!(node.providers.outages().len(), 1);
    run::<()>(&server, "CONFIG SET maxmemory 0").await.unwrap();
    assert_eq!(store.add("a".into(), 1, OPERATION_TIMEOUT).await, Ok(1));
    assert_eq!(node.providers.outages(), []);
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_reader_returns_from_a_replica_to_the_primary() {
    let (mut primary, node) = (start_redis("").await, TestNode::new());
    let stale = start_redis(&format!("replicaof 127.0.0.1 {}", free_port())).await;
    let store = node.store(&format!("redis://127.0.0.1:{},127.0.0.1:{}", primary.port, stale.port), None);
    let read = async || store.get(vec!["a".into()], OPERATION_TIMEOUT).await;
    primary.kill();
    assert_eq!(read().await, Ok(vec![None]));
    primary.restart().await;
    run::<()>(&primary, "SET a 1").await.unwrap();
    wait_until("the primary's value", async || read().await == Ok(vec![Some(b"1".to_vec())])).await;
}

async fn start_sentinel(primary: &str, port: u16) -> Process {
    let own = free_port();
    let config = format!(
        "bind 127.0.0.1\nport {own}\nsentinel monitor main {primary} {port} 1\n\
         sentinel down-after-milliseconds main 1500\nsentinel failover-timeout main 5000"
    );
    Process::start("redis-server config --sentinel", &config, own).await
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn sentinels_lead_to_the_new_primary_when_the_old_one_hangs() {
    let ([primary, replica], node) = (primary_and_replica().await, TestNode::new());
    let sentinel = start_sentinel("127.0.0.1", primary.port).await;
    wait_for_reply_containing(&sentinel, "INFO sentinel", "slaves=1").await;
    let url =
        |name| format!("redis+sentinel://127.0.0.1:{},127.0.0.1:{}/{name}/2", free_port(), sentinel.port);
    assert_survives_fault("sentinel", &node.store(&url("main"), None), 3, async {
        primary.freeze();
        wait_for_reply_containing(&sentinel, "INFO sentinel", &format!(":{},slaves", replica.port)).await;
    })
    .await;
    wait_for_reply_containing(&replica, "INFO keyspace", "db2:").await;
    let error =
        async |url: &str| node.store(url, None).get(vec!["a".into()], OPERATION_TIMEOUT).await.unwrap_err();
    let unknown = error(&format!("redis+sentinel://127.0.0.1:{}/other", sentinel.port)).await;
    assert!(unknown.contains("does not monitor a primary named other"), "{unknown}");
    let direct = error(&format!("redis://127.0.0.1:{}", sentinel.port)).await;
    assert!(direct.contains("use redis+sentinel://"), "{direct}");
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_is_found_while_connecting_to_a_primary_that_hangs() {
    let (servers, node) = (primary_and_replica().await, TestNode::new());
    let (store, [primary, replica]) = (node.store(&format!("redis://{}", hosts(&servers)), None), &servers);
    primary.freeze();
    let promote = async {
        wait_for_reply_containing(replica, "INFO commandstats", "cmdstat_role").await;
        run::<()>(replica, "REPLICAOF NO ONE").await.unwrap();
    };
    let (read, ()) = tokio::join!(store.get(vec!["a".into()], OPERATION_TIMEOUT), promote);
    assert_eq!(read, Ok(vec![None]));
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn writes_leave_a_primary_as_soon_as_sentinels_replace_it() {
    let ([primary, replica], node) = (primary_and_replica().await, TestNode::new());
    let sentinel = start_sentinel("127.0.0.1", primary.port).await;
    let store = node.store(&format!("redis+sentinel://127.0.0.1:{}/main", sentinel.port), None);
    assert_eq!(store.add("before".into(), 1, OPERATION_TIMEOUT).await, Ok(1));
    wait_until("a failover", async || run::<()>(&sentinel, "SENTINEL FAILOVER main").await.is_ok()).await;
    wait_for_reply_containing(&replica, "INFO replication", "role:master").await;
    wait_until("a write at the new primary", async || {
        assert!(store.add("after".into(), 1, OPERATION_TIMEOUT).await.is_ok());
        run(&replica, "EXISTS after").await.unwrap()
    })
    .await;
    // The old primary would still have accepted writes.
    assert!(run::<String>(&primary, "INFO replication").await.unwrap().contains("role:master"));
}

/// Starts a cluster of three primaries that announce `addresses`.
async fn start_cluster(addresses: [&str; 3]) -> Vec<Process> {
    let mut servers = Vec::new();
    for (address, slots) in addresses.into_iter().zip(["0 5000", "5001 10000", "10001 16383"]) {
        let server = cluster_node(address, servers.first()).await;
        run::<()>(&server, &format!("CLUSTER ADDSLOTSRANGE {slots}")).await.unwrap();
        servers.push(server);
    }
    for server in &servers {
        wait_for_reply_containing(server, "CLUSTER INFO", "cluster_state:ok").await;
    }
    servers
}

async fn cluster_node(address: &str, member: Option<&Process>) -> Process {
    let bus = free_port();
    let config = format!(
        "bind 127.0.0.1 127.0.0.2\ncluster-enabled yes\ncluster-port {bus}\ncluster-node-timeout 2000\n\
         cluster-announce-ip {address}"
    );
    let server = start_redis(&config).await;
    if let Some(member) = member {
        run::<()>(member, &format!("CLUSTER MEET {address} {} {bus}", server.port)).await.unwrap();
    }
    server
}

async fn id(server: &Process) -> String {
    run(server, "CLUSTER MYID").await.unwrap()
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_serves_all_operations_while_a_slot_moves_and_after_its_listed_node_dies() {
    let (mut servers, node) = (start_cluster(["127.0.0.1"; 3]).await, TestNode::new());
    let store = node.store(&format!("redis://{}", hosts(&servers[..1])), None);
    let mut keys: Vec<String> = (0..4_000).map(|n| format!("k{n}")).collect();
    let values: Vec<_> = keys.iter().map(|key| Some(key.clone().into_bytes())).collect();
    store.set(keys.iter().cloned().zip(values.clone()).collect(), 3 * OPERATION_TIMEOUT).await.unwrap();
    assert!(store.get(keys.clone(), 3 * OPERATION_TIMEOUT).await.unwrap() == values);
    let mut listed = all_keys(&*store).await;
    listed.sort();
    keys.sort();
    assert!(listed == keys);

    // The key `b` is in slot 3300, on the first server.
    assert_eq!(store.swap("b".into(), None, b"1".to_vec(), OPERATION_TIMEOUT).await, Ok(true));
    let (from, to) = (&servers[0], &servers[1]);
    run::<()>(to, &format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(from).await)).await.unwrap();
    run::<()>(from, &format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(to).await)).await.unwrap();
    run::<()>(from, &format!("MIGRATE 127.0.0.1 {} b 0 5000", to.port)).await.unwrap();
    assert_eq!(store.swap("b".into(), Some(b"1".to_vec()), b"5".to_vec(), OPERATION_TIMEOUT).await, Ok(true));
    assert_eq!(store.add("b".into(), 1, OPERATION_TIMEOUT).await, Ok(6));
    for server in [from, to] {
        run::<()>(server, "CLUSTER SETSLOT 3300 STABLE").await.unwrap();
    }

    let replica = cluster_node("127.0.0.1", Some(from)).await;
    let replicate = format!("CLUSTER REPLICATE {}", id(from).await);
    wait_until("a replica", async || run::<()>(&replica, &replicate).await.is_ok()).await;
    wait_for_reply_containing(&replica, "INFO replication", "master_link_status:up").await;
    wait_for_reply_containing(&replica, "CLUSTER INFO", "cluster_state:ok").await;
    for server in &servers[1..] {
        wait_for_reply_containing(server, "CLUSTER NODES", "slave").await;
    }
    let (_, cursor) = store.keys(None, OPERATION_TIMEOUT).await.unwrap();
    assert_survives_fault("cluster", &store, 3, async {
        servers[0].kill();
        wait_for_reply_containing(&replica, "INFO replication", "role:master").await;
        for server in [&servers[1], &servers[2], &replica] {
            wait_for_reply_containing(server, "CLUSTER INFO", "cluster_state:ok").await;
        }
    })
    .await;
    wait_for_listing_to_fail(&*store, cursor).await;
}

#[requires("redis-server")]
#[tokio::test]
async fn announced_addresses_must_pass_the_policy() {
    let node = TestNode::new();
    let (cluster, hidden) = (
        start_cluster(["127.0.0.1", "127.0.0.1", "127.0.0.2"]).await,
        start_redis("bind 127.0.0.1 127.0.0.2").await,
    );
    let sentinel = start_sentinel("127.0.0.2", hidden.port).await;
    for url in [
        format!("redis://{}", hosts(&cluster[..1])),
        format!("redis+sentinel://{}/main", hosts(std::slice::from_ref(&sentinel))),
    ] {
        let error = node.store(&url, None).add("b".into(), 1, OPERATION_TIMEOUT).await.unwrap_err();
        assert!(error.contains("127.0.0.2") && error.contains("--allow-network"), "{url}: {error}");
    }
}

/// Fills a store, and returns the cursor after its first page of keys.
async fn start_listing(store: &dyn Store) -> Option<u64> {
    let changes = (0..4_000).map(|n| (format!("k{n}"), Some(vec![1]))).collect();
    store.set(changes, 3 * OPERATION_TIMEOUT).await.unwrap();
    store.keys(None, OPERATION_TIMEOUT).await.unwrap().1
}

async fn wait_for_listing_to_fail(store: &dyn Store, cursor: Option<u64>) {
    wait_until("the listing fails", async || {
        store.keys(cursor, OPERATION_TIMEOUT).await.is_err_and(|error| error.contains("from the start"))
    })
    .await;
}

#[requires("redis-server")]
#[tokio::test]
async fn a_listing_continues_on_another_node_but_not_after_a_restart_of_the_server() {
    let mut server = start_redis("appendonly yes\nappendfsync always").await;
    let (nodes, url) = ([TestNode::new(), TestNode::new()], format!("redis://127.0.0.1:{}", server.port));
    let store = nodes[0].store(&url, None);
    let cursor = start_listing(&*store).await;
    assert!(nodes[1].store(&url, None).keys(cursor, OPERATION_TIMEOUT).await.unwrap().1.is_some());
    server.kill();
    server.restart().await;
    wait_for_listing_to_fail(&*store, cursor).await;
    assert_eq!(all_keys(&*store).await.len(), 4_000);
}

#[requires("redis-server")]
#[tokio::test]
async fn a_listing_fails_after_a_failover_even_if_the_user_may_not_run_info() {
    let (servers, node) = (primary_and_replica().await, TestNode::new());
    run::<()>(&servers[0], "ACL SETUSER default -info").await.unwrap();
    let store = node.store(&format!("redis://{}", hosts(&servers)), None);
    let cursor = start_listing(&*store).await;
    run::<()>(&servers[0], "FAILOVER").await.unwrap();
    wait_for_reply_containing(&servers[1], "INFO replication", "role:master").await;
    run::<()>(&servers[1], "ACL SETUSER default -info").await.unwrap();
    wait_until("a write", async || store.add("n".into(), 1, OPERATION_TIMEOUT).await.is_ok()).await;
    wait_for_listing_to_fail(&*store, cursor).await;
}

#[requires("redis-server")]
#[tokio::test]
async fn a_user_without_scripts_swaps_and_logs_in_with_an_encoded_password_over_tls() {
    let (tls, file) = (free_port(), |name| certificate(name).display().to_string());
    let config = format!(
        "user app on >p@ss/w%41 ~* +@all -@scripting -@admin\ntls-port {tls}\ntls-auth-clients no\n\
         tls-cert-file {}\ntls-key-file {}",
        file("service.pem"),
        file("service.key")
    );
    let _server = start_redis(&config).await;
    for (number, password) in ["p%40ss%2Fw%2541", "p@ss/w%41"].into_iter().enumerate() {
        let node = TestNode::new();
        let login = node.login(&format!("rediss://app:{password}@localhost:{tls}"), "");
        let (store, key) = (node.store(&format!("rediss://localhost:{tls}"), login), number.to_string());
        assert_eq!(store.swap(key.clone(), None, vec![0], OPERATION_TIMEOUT).await, Ok(true));
        let swaps = (1..=8).map(|new| store.swap(key.clone(), Some(vec![0]), vec![new], OPERATION_TIMEOUT));
        let won: Vec<bool> = futures::future::try_join_all(swaps).await.unwrap();
        let winner = won.iter().position(|won| *won).unwrap() as u8 + 1;
        assert_eq!(won.iter().filter(|won| **won).count(), 1);
        assert_eq!(store.get(vec![key], OPERATION_TIMEOUT).await, Ok(vec![Some(vec![winner])]));
    }
}
