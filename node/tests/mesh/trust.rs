//! Tests granting and revoking keys in a running mesh.

use crate::support::{Mesh, acquire_permit, manifest, secs, wait_for};
use orbweave_node::api::types::{NodeState, NodeView};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_key_works_from_its_grant_until_its_revocation() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "replicas: 1\n")).await;
    let file = node.dir.path().join("second.key");
    let file = file.to_str().unwrap();

    let granted = node.run(&["grant", "--key-file", file, "--role", "operate", "--for", "30d"]).await;
    assert!(granted.stderr.contains("second.key, readable only by you"), "{}", granted.stderr);
    let granted = granted.ok();
    let (key, rest) = granted.split_once(' ').unwrap();
    assert!(rest.starts_with("may operate until "), "{granted}");
    let scale = async |to: &str| node.run(&["scale", "hello", to, "--operator-key", file]).await;
    scale("2").await.ok();

    let output = node.run(&["revoke", key]).await.ok();
    assert!(output.contains("its signatures are no longer valid"), "{output}");
    scale("3").await.failed();
    assert!(node.run(&["grant", key, "--role", "operate"]).await.failed().contains("is revoked"));
    let mistyped = node.run(&["revoke", &"ab".repeat(32)]).await;
    assert!(mistyped.stderr.contains("knows no role, member or record"), "{}", mistyped.stderr);
    assert!(node.run(&["revoke", "nobody"]).await.failed().contains("no node is called"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_node_is_removed_reports_the_reason_and_can_rejoin_with_a_new_key() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let alive = async |mesh: &Mesh, name: &str| {
        let nodes: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
        nodes.iter().any(|node| node.name == name && node.state == NodeState::Alive)
    };
    let output = mesh.nodes[0].run(&["revoke", "n2"]).await.ok();
    assert!(output.starts_with("Revoked n2: "), "{output}");
    wait_for("the others drop it", secs(60), async || (!alive(&mesh, "n2").await).then_some(())).await;
    let report = wait_for("the revoked node says why", secs(60), async || {
        let output = mesh.nodes[1].run(&["doctor"]).await;
        output.stdout.contains("is revoked and barred from this mesh").then_some(output.stdout)
    })
    .await;
    assert!(report.contains("join TICKET --new-key --name NAME -d"), "{report}");

    let ticket = mesh.ticket(1, secs(600)).await;
    mesh.nodes[1].kill();
    mesh.nodes[1].spawn(&["join", &ticket, "--new-key", "--name", "n2b"]);
    wait_for("it is a member again", secs(60), async || alive(&mesh, "n2b").await.then_some(())).await;
}
