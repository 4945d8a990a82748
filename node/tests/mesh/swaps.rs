//! Stores that change their provider while requests run.

use crate::support::{
    Mesh, Node, PASSWORD, Said, Server, by_night, manifest, secs, turn, turn_alone, until, web, web_put,
};
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::time::Instant;
use tokio::task::JoinSet;

const LOOPBACK: &str = "--allow-network=127.0.0.0/8";
const HOST: &str = "shop.mesh";

fn shop(component: &str, provider: &str) -> String {
    let uses = format!("uses: {{ keyvalue: {{ default: {provider} }} }}");
    manifest("shop", component, &format!("replicas: each-node\n{uses}\nroute: {{ host: {HOST} }}\n"))
}

async fn set(node: &Node, provider: &str, flags: &[&str]) -> Said {
    let login: &[&str] = if provider.starts_with("redis") { &["--secret=login"] } else { &[] };
    node.run(&[&["provider", "set", "shop", &format!("keyvalue={provider}")], login, flags].concat()).await
}

async fn count(at: SocketAddr) -> u64 {
    let answer = web(at, HOST, "/", "").await.unwrap().text();
    answer.trim().parse().unwrap_or_else(|_| panic!("{answer}"))
}

/// Sends requests to all nodes at a fixed rate, whether or not they are answered, for as long as something takes.
async fn under_load<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    mesh: &Mesh,
    request: impl Fn(SocketAddr, usize) -> F,
    during: impl Future<Output = ()>,
) -> Vec<T> {
    let mut ticks = tokio::time::interval(secs(1) / if by_night() { 1_000 } else { 100 });
    let (mut requests, begun) = (JoinSet::new(), Instant::now());
    let load = async {
        for (number, node) in mesh.nodes.iter().cycle().enumerate() {
            ticks.tick().await;
            requests.spawn(request(node.ingress(), number));
        }
    };
    tokio::select! { () = load => {}, () = during => {} }
    let answers = requests.join_all().await;
    println!("{} requests in {:.1?}, none failed", answers.len(), begun.elapsed());
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_moves_through_all_providers_and_no_write_fails_or_is_lost() {
    let (Some(redis), Some(nats)) = (Server::redis(), Server::nats().await) else { return };
    let _turn = turn_alone().await;
    let mesh = Mesh::start(&[("n1", &[LOOPBACK]), ("n2", &[LOOPBACK]), ("n3", &[LOOPBACK])]).await;
    let node = &mesh.nodes[0];
    node.set_secret("login", PASSWORD).await;
    node.deploy(&shop("keep-value", "mesh")).await;
    mesh.settled("shop", 3, &mesh.ids().await, secs(60)).await;
    let value = |number: usize| format!("{number:0256}");
    let put = move |at, number| async move {
        let answer = web_put(at, HOST, &format!("/{number}"), value(number).into()).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    };
    let before = if by_night() { 10_000 } else { 1_200 };
    stream::iter(0..before).for_each_concurrent(32, |number| put(node.ingress(), number)).await;
    let (redis, nats) =
        (format!("redis://127.0.0.1:{}", redis.port), format!("nats://127.0.0.1:{}/data", nats.port));
    let moves = async {
        print!("{}", set(node, &redis, &["--copy"]).await.ok());
        print!("{}", set(node, &nats, &["--copy"]).await.ok());
        assert!(set(node, "mesh", &["--copy"]).await.failed().contains("--overwrite"));
        print!("{}", set(node, "mesh", &["--copy", "--overwrite"]).await.ok());
    };
    let written = before + under_load(&mesh, |at, number| put(at, before + number), moves).await.len();
    let get = |number| async move {
        assert_eq!(web(node.ingress(), HOST, &format!("/{number}"), "").await.unwrap().text(), value(number));
    };
    stream::iter(0..written).for_each_concurrent(32, get).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_in_two_zones_count_on_while_their_store_moves() {
    let Some(redis) = Server::redis() else { return };
    let _turn = turn_alone().await;
    let mut mesh = Mesh::prepare(&[("n1", &[LOOPBACK, "--zone=north"]), ("s1", &[LOOPBACK, "--zone=south"])]);
    mesh.found().await;
    mesh.join(1).await;
    let (node, database) =
        (&mesh.nodes[0], |number: u8| format!("redis://127.0.0.1:{}/{number}", redis.port));
    node.set_secret("login", PASSWORD).await;
    let text = shop("counter", &format!("{{ redis: \"{}\", secret: login }}", database(0)));
    node.deploy(&text).await;
    for (node, id) in mesh.nodes.iter().zip(mesh.ids().await) {
        until("a replica here", secs(60), async || node.holders("shop").await.contains(&id).then_some(()))
            .await;
        node.answers(HOST, secs(60)).await;
    }
    let first = count(node.ingress()).await + 1;
    let moves = async {
        print!("{}", set(node, &database(1), &["--copy"]).await.ok());
        // The manifest still names the first.
        node.deploy(&text).await;
        print!("{}", set(node, &database(2), &["--copy"]).await.ok());
    };
    let counts = under_load(&mesh, |at, _| count(at), moves).await;
    assert!((first..).take(counts.len()).eq(BTreeSet::from_iter(counts)), "a number came twice");
    under_load(&mesh, |at, _| count(at), async { print!("{}", set(node, &database(3), &[]).await.ok()) })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_stays_while_a_node_cannot_follow_it() {
    let Some(redis) = Server::redis() else { return };
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[LOOPBACK]), ("n2", &[LOOPBACK]), ("n3", &[])]).await;
    let url = format!("redis://127.0.0.1:{}", redis.port);
    mesh.nodes[0].set_secret("login", PASSWORD).await;
    mesh.nodes[0].deploy(&shop("counter", "mesh")).await;
    mesh.settled("shop", 3, &mesh.ids().await, secs(60)).await;
    let [node, _, third] = &mut mesh.nodes[..] else { unreachable!() };
    let refused = set(node, &url, &[]).await.failed();
    assert!(refused.contains("n3: cannot write") && refused.contains("--allow-network"), "{refused}");
    assert_eq!(count(third.ingress()).await, 1);

    third.kill();
    until("n3 is missed", secs(60), async || (node.holders("shop").await.len() == 2).then_some(())).await;
    let refused = set(node, &url, &["--copy"]).await.failed();
    assert!(refused.contains("drain n3"), "{refused}");
    node.run(&["drain", "n3"]).await.ok();
    set(node, &url, &["--copy"]).await.ok();
    assert_eq!(count(node.ingress()).await, 2);
    let listed = node.run(&["provider", "ls", "shop"]).await.ok();
    assert!(listed.contains(&url) && listed.contains("the manifest says mesh"), "{listed}");
    node.run(&["delete", "shop"]).await.ok();
    node.deploy(&shop("counter", "mesh")).await;
    assert!(node.answers(HOST, secs(60)).await.trim().parse::<u64>().unwrap() > 2, "the mesh has 1");
    node.deploy(&manifest("other", "counter", "uses: { keyvalue: { default: mesh } }")).await;
    let overwrite = ["provider", "set", "other", &format!("keyvalue={url}/0"), "--copy", "--overwrite"];
    assert!(node.run(&overwrite).await.failed().contains("keyvalue.default of shop"));

    drop(redis);
    set(node, "memory", &[]).await.ok();
    node.answers(HOST, secs(60)).await;
}
