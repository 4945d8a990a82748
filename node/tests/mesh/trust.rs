//! Keys are let into a mesh and barred from it while it runs.

use crate::support::{Mesh, manifest, secs, turn, until};
use orbweave_node::api::types::{NodeState, NodeView};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_operates_once_it_was_granted_and_until_it_is_revoked() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "replicas: 1\n")).await;
    let file = node.dir.path().join("second.key");
    let file = file.to_str().unwrap();

    let granted = node.run(&["grant", "--key-file", file, "--role", "operate", "--for", "30d"]).await;
    assert!(granted.err.contains("second.key, readable by you alone"), "{}", granted.err);
    let granted = granted.ok();
    let (key, rest) = granted.split_once(' ').unwrap();
    assert!(rest.starts_with("may operate until "), "{granted}");
    let scale = async |to: &str| node.run(&["scale", "hello", to, "--operator-key", file]).await;
    scale("2").await.ok();

    let said = node.run(&["revoke", key]).await.ok();
    assert!(said.contains("its signatures are no longer valid"), "{said}");
    scale("3").await.failed();
    assert!(node.run(&["grant", key, "--role", "operate"]).await.failed().contains("is revoked"));
    let mistyped = node.run(&["revoke", &"ab".repeat(32)]).await;
    assert!(mistyped.err.contains("knows no role, member or record"), "{}", mistyped.err);
    assert!(node.run(&["revoke", "nobody"]).await.failed().contains("no node is called"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_node_is_dropped_and_told_why_and_the_advice_lets_it_in_again() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let alive = async |mesh: &Mesh, name: &str| {
        let nodes: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
        nodes.iter().any(|node| node.name == name && node.state == NodeState::Alive)
    };
    let said = mesh.nodes[0].run(&["revoke", "n2"]).await.ok();
    assert!(said.starts_with("Revoked n2: "), "{said}");
    until("the others drop it", secs(60), async || (!alive(&mesh, "n2").await).then_some(())).await;
    let told = until("the revoked node says why", secs(60), async || {
        let said = mesh.nodes[1].run(&["doctor"]).await;
        said.out.contains("is revoked and barred from this mesh").then_some(said.out)
    })
    .await;
    assert!(told.contains("join TICKET --new-key --name NAME -d"), "{told}");

    let ticket = mesh.ticket(1, secs(600)).await;
    mesh.nodes[1].kill();
    mesh.nodes[1].spawn(&["join", &ticket, "--new-key", "--name", "n2b"]);
    until("it is a member again", secs(60), async || alive(&mesh, "n2b").await.then_some(())).await;
}
