//! Tests swapping a store's provider under load.

use crate::support::{
    CommandOutput, Mesh, Node, PASSWORD, Server, acquire_all_permits, acquire_permit, http_put, http_request,
    is_nightly, manifest, secs, wait_for,
};
use futures::{StreamExt, stream};
use orbweave_requires::requires;
use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::time::Instant;
use tokio::task::JoinSet;

const LOOPBACK: &str = "--allow-network=127.0.0.0/8";
const HOST: &str = "shop.mesh";

fn shop_manifest(component: &str, provider: &str) -> String {
    let uses = format!("uses: {{ keyvalue: {{ default: {provider} }} }}");
    manifest("shop", component, &format!("replicas: each-node\n{uses}\nroute: {{ host: {HOST} }}\n"))
}

async fn set_provider(node: &Node, provider: &str, flags: &[&str]) -> CommandOutput {
    let login: &[&str] = if provider.starts_with("redis") { &["--secret=login"] } else { &[] };
    node.run(&[&["provider", "set", "shop", &format!("keyvalue={provider}")], login, flags].concat()).await
}

async fn increment_counter(at: SocketAddr) -> u64 {
    let response = http_request(at, HOST, "/", "").await.unwrap().text();
    response.trim().parse().unwrap_or_else(|_| panic!("{response}"))
}

const REQUESTS_PER_S: u32 = 100;
const REQUESTS_PER_S_NIGHTLY: u32 = 1_000;

fn target_rate() -> u32 {
    if is_nightly() { REQUESTS_PER_S_NIGHTLY } else { REQUESTS_PER_S }
}

/// Sends `rate` requests per second to all nodes, without waiting for responses, until `during` completes.
async fn under_load<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    mesh: &Mesh,
    rate: u32,
    request: impl Fn(SocketAddr, usize) -> F,
    during: impl Future<Output = ()>,
) -> Vec<T> {
    let mut ticks = tokio::time::interval(secs(1) / rate);
    let (mut requests, started) = (JoinSet::new(), Instant::now());
    let load = async {
        for (number, node) in mesh.nodes.iter().cycle().enumerate() {
            ticks.tick().await;
            requests.spawn(request(node.ingress(), number));
        }
    };
    tokio::select! { () = load => {}, () = during => {} }
    let responses = requests.join_all().await;
    println!("{} requests in {:.1?}, none failed", responses.len(), started.elapsed());
    responses
}

#[requires("redis-server", "nats-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_moves_through_all_providers_and_no_write_fails_or_is_lost() {
    let _permit = acquire_all_permits().await;
    let (redis, nats) = (Server::redis(), Server::nats().await);
    let mesh = Mesh::start(&[("n1", &[LOOPBACK]), ("n2", &[LOOPBACK]), ("n3", &[LOOPBACK])]).await;
    let node = &mesh.nodes[0];
    node.set_secret("login", PASSWORD).await;
    node.deploy(&shop_manifest("keep-value", "mesh")).await;
    mesh.wait_for_replicas("shop", 3, &mesh.ids().await, secs(60)).await;
    let value = |number: usize| format!("{number:0256}");
    let put = move |at, number| async move {
        let response = http_put(at, HOST, &format!("/{number}"), value(number).into()).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    };
    let before = if is_nightly() { 10_000 } else { 1_200 };
    let started = Instant::now();
    stream::iter(0..before).for_each_concurrent(32, |number| put(node.ingress(), number)).await;
    // Beyond the machine's capacity, nodes reject requests even without a swap. The copy needs capacity too.
    let capacity = (before as f64 / started.elapsed().as_secs_f64()) as u32;
    let rate = (capacity / 2).clamp(REQUESTS_PER_S, target_rate());
    println!("{rate} writes per second; this machine's capacity is {capacity}");
    let (redis, nats) =
        (format!("redis://127.0.0.1:{}", redis.port), format!("nats://127.0.0.1:{}/data", nats.port));
    let moves = async {
        print!("{}", set_provider(node, &redis, &["--copy"]).await.ok());
        print!("{}", set_provider(node, &nats, &["--copy"]).await.ok());
        assert!(set_provider(node, "mesh", &["--copy"]).await.failed().contains("--overwrite"));
        print!("{}", set_provider(node, "mesh", &["--copy", "--overwrite"]).await.ok());
    };
    let written = before + under_load(&mesh, rate, |at, number| put(at, before + number), moves).await.len();
    let get = |number| async move {
        assert_eq!(
            http_request(node.ingress(), HOST, &format!("/{number}"), "").await.unwrap().text(),
            value(number)
        );
    };
    stream::iter(0..written).for_each_concurrent(32, get).await;
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_in_two_zones_keep_counting_while_their_store_moves() {
    let _permit = acquire_all_permits().await;
    let redis = Server::redis();
    let mut mesh = Mesh::prepare(&[("n1", &[LOOPBACK, "--zone=north"]), ("s1", &[LOOPBACK, "--zone=south"])]);
    mesh.init().await;
    mesh.join(1).await;
    let (node, database) =
        (&mesh.nodes[0], |number: u8| format!("redis://127.0.0.1:{}/{number}", redis.port));
    node.set_secret("login", PASSWORD).await;
    let text = shop_manifest("counter", &format!("{{ redis: \"{}\", secret: login }}", database(0)));
    node.deploy(&text).await;
    for (node, id) in mesh.nodes.iter().zip(mesh.ids().await) {
        wait_for("a replica here", secs(60), async || node.holders("shop").await.contains(&id).then_some(()))
            .await;
        node.wait_for_response(HOST, secs(60)).await;
    }
    let first = increment_counter(node.ingress()).await + 1;
    let moves = async {
        print!("{}", set_provider(node, &database(1), &["--copy"]).await.ok());
        // The manifest still specifies the first database.
        node.deploy(&text).await;
        print!("{}", set_provider(node, &database(2), &["--copy"]).await.ok());
    };
    let counts = under_load(&mesh, target_rate(), |at, _| increment_counter(at), moves).await;
    assert!((first..).take(counts.len()).eq(BTreeSet::from_iter(counts)), "a number came twice");
    under_load(&mesh, target_rate(), |at, _| increment_counter(at), async {
        print!("{}", set_provider(node, &database(3), &[]).await.ok())
    })
    .await;
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn provider_swap_is_rejected_while_a_node_cannot_switch() {
    let _permit = acquire_permit().await;
    let redis = Server::redis();
    let mut mesh = Mesh::start(&[("n1", &[LOOPBACK]), ("n2", &[LOOPBACK]), ("n3", &[])]).await;
    let url = format!("redis://127.0.0.1:{}", redis.port);
    mesh.nodes[0].set_secret("login", PASSWORD).await;
    mesh.nodes[0].deploy(&shop_manifest("counter", "mesh")).await;
    mesh.wait_for_replicas("shop", 3, &mesh.ids().await, secs(60)).await;
    let [node, _, third] = &mut mesh.nodes[..] else { unreachable!() };
    let refused = set_provider(node, &url, &[]).await.failed();
    assert!(refused.contains("n3: cannot write") && refused.contains("--allow-network"), "{refused}");
    assert_eq!(increment_counter(third.ingress()).await, 1);

    third.kill();
    wait_for("n3 is missed", secs(60), async || (node.holders("shop").await.len() == 2).then_some(())).await;
    let refused = set_provider(node, &url, &["--copy"]).await.failed();
    assert!(refused.contains("drain n3"), "{refused}");
    node.run(&["drain", "n3"]).await.ok();
    set_provider(node, &url, &["--copy"]).await.ok();
    assert_eq!(increment_counter(node.ingress()).await, 2);
    let listed = node.run(&["provider", "ls", "shop"]).await.ok();
    assert!(listed.contains(&url) && listed.contains("the manifest specifies mesh"), "{listed}");
    node.run(&["delete", "shop"]).await.ok();
    node.deploy(&shop_manifest("counter", "mesh")).await;
    assert!(
        node.wait_for_response(HOST, secs(60)).await.trim().parse::<u64>().unwrap() > 2,
        "the mesh has 1"
    );
    node.deploy(&manifest("other", "counter", "uses: { keyvalue: { default: mesh } }")).await;
    let overwrite = ["provider", "set", "other", &format!("keyvalue={url}/0"), "--copy", "--overwrite"];
    assert!(node.run(&overwrite).await.failed().contains("keyvalue.default of shop"));

    drop(redis);
    set_provider(node, "memory", &[]).await.ok();
    node.wait_for_response(HOST, secs(60)).await;
}
