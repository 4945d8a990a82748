//! Tests nodes with a wrong clock, a duplicate identity or an outdated database. No replica may run twice,
//! and the node must recover automatically once the cause is fixed.

use crate::support::{
    Mesh, Node, acquire_permit, component_path, faketime, manifest, secs, up_with_fake_clock, wait_for,
};
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::types::{InstanceView, Phase, Status};
use orbweave_requires::requires;
use std::path::Path;

/// Returns the total number of running replicas, as each node reports its own.
async fn count_replicas(nodes: &[Node]) -> usize {
    let mut sum = 0;
    for node in nodes {
        let Ok(status) = node.client.get::<Status>("/v1/status").await else { continue };
        let instances: Vec<InstanceView> = node.client.get("/v1/instances").await.unwrap_or_default();
        let own = |i: &&InstanceView| i.node == Some(status.node) && i.phase == Phase::Running;
        sum += instances.iter().filter(own).count();
    }
    sum
}

/// Deploys a service with one replica on each of three nodes.
async fn deploy_three_replicas(mesh: &Mesh) {
    mesh.nodes[0]
        .deploy(&manifest("hello", "hello-http", "replicas: 3\nroute: { host: hello.mesh }\n"))
        .await;
    mesh.wait_for_replicas("hello", 3, &mesh.ids().await, secs(30)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 3);
}

async fn wait_for_event(node: &Node, kind: NodeEventKind, expected: &str) {
    wait_for(&format!("{} says {expected:?}", node.name), secs(30), async || {
        node.events().await.iter().any(|e| e.kind == kind && e.text.contains(expected)).then_some(())
    })
    .await;
}

/// Checks that a node whose clock is off by `offset` adopts the time of its two peers, and works normally
/// after its clock is corrected.
async fn check_clock_offset(offset: &str, expected: &str) {
    let faketime = faketime();
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[])]).await;
    deploy_three_replicas(&mesh).await;
    mesh.nodes[2].kill();
    up_with_fake_clock(&mut mesh.nodes[2], &faketime, offset).await;
    wait_for_event(&mesh.nodes[2], NodeEventKind::Clock, expected).await;
    mesh.wait_until_connected(secs(30)).await;
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("hello", 3, &ids, secs(30)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 3, "while the clock is wrong");
    mesh.nodes[2].kill();
    mesh.nodes[2].up().await;
    mesh.wait_until_connected(secs(30)).await;
    mesh.wait_for_replicas("hello", 3, &ids, secs(30)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 3, "once it is right");
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_clock_is_an_hour_ahead_uses_the_time_of_its_peers() {
    let _permit = acquire_permit().await;
    check_clock_offset("+3600", "an hour ahead of").await;
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_clock_is_18_months_ahead_uses_the_time_of_its_peers_despite_apparent_expiry() {
    let _permit = acquire_permit().await;
    check_clock_offset("+47336400", "18 months ahead of").await;
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_disagree_about_the_time_do_not_duplicate_replicas() {
    let faketime = faketime();
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    mesh.nodes[0]
        .deploy(&manifest("hello", "hello-http", "replicas: 2\nroute: { host: hello.mesh }\n"))
        .await;
    mesh.nodes[1].kill();
    up_with_fake_clock(&mut mesh.nodes[1], &faketime, "+3600").await;
    wait_for_event(&mesh.nodes[1], NodeEventKind::Clock, "no third node can confirm which is correct").await;
    wait_for_event(&mesh.nodes[0], NodeEventKind::Clock, "no third node can confirm which is correct").await;
    // Wait longer than a starting node does before it places slots that appear vacant.
    tokio::time::sleep(secs(15)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 2);
    mesh.nodes[1].kill();
    mesh.nodes[1].up().await;
    mesh.wait_until_connected(secs(30)).await;
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("hello", 2, &ids, secs(30)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 2);
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_keeps_the_time_of_a_corrected_clock_reports_it_and_can_be_reset() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mut mesh.nodes[0];
    let change = async |node: &Node, text: &str, version: &str| {
        let spec = format!("route: {{ host: hello.mesh }}\nenv: {{ GREETING: {text} }}\n");
        node.deploy(&manifest("hello", "hello-http", &spec).replace("1.0.0", version)).await;
        node.set_secret("token", text).await;
        let program = component_path("hash-input");
        node.run(&["schedule", "set", "tidy", program.to_str().unwrap(), "--cron", "@daily"]).await.ok();
        assert!(node.wait_for_response("hello.mesh", secs(30)).await.contains(text));
    };
    let restart = async |node: &mut Node, shift_s, command: &[&str]| {
        node.kill();
        node.clock = Some((faketime(), shift_s));
        node.spawn(command);
        node.wait_until_ready().await;
        node.run(&["doctor"]).await.stdout
    };
    change(node, "before", "1.0.0").await;
    restart(node, 60 * 24 * 3_600, &["up"]).await;
    change(node, "ahead", "2.0.0").await;
    let findings = restart(node, 0, &["up"]).await;
    assert!(findings.contains("2 months behind") && findings.contains("--trust-clock"), "{findings}");
    let findings = restart(node, 0, &["up", "--trust-clock"]).await;
    assert!(
        !findings.contains("behind") && findings.contains("changes to hello, tidy and token"),
        "{findings}"
    );
    assert!(findings.contains("the schedule tidy starts no jobs"), "{findings}");
    change(node, "after", "2.0.0").await;
    let findings = restart(node, 0, &["up"]).await;
    assert!(!findings.contains("behind") && !findings.contains("changes to"), "{findings}");
    assert!(!findings.contains("tidy"), "{findings}");
    assert!(node.wait_for_response("hello.mesh", secs(30)).await.contains("after"));
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if entry.file_type().unwrap().is_file() {
            // `copy` preserves the mode, and key files must be readable only by their owner.
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_with_the_same_key_exits_and_reports_the_duplicate_identity() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[])]).await;
    deploy_three_replicas(&mesh).await;
    mesh.nodes[2].kill();
    let mut duplicate = Node::new(mesh.root.path(), "twin", &[]);
    copy_dir(mesh.nodes[2].dir.path(), duplicate.dir.path());
    mesh.nodes[2].up().await;
    mesh.wait_until_connected(secs(30)).await;
    let mut command = duplicate.command(&[], &["up"]);
    command.args(["--listen", "127.0.0.1", "--no-mdns"]);
    duplicate.spawn_command(command);
    let output = duplicate.wait_for_error_exit(secs(30)).await;
    assert!(output.contains("join TICKET --new-key"), "{output}");
    mesh.wait_until_connected(secs(30)).await;
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("hello", 3, &ids, secs(30)).await;
    assert_eq!(count_replicas(&mesh.nodes).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_rejoins_after_its_database_is_deleted_or_rolled_back() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[])]).await;
    deploy_three_replicas(&mesh).await;
    let ids = mesh.ids().await;
    let (store, backup) = (mesh.nodes[2].dir.database(), mesh.root.path().join("backup"));
    mesh.nodes[2].kill();
    std::fs::copy(&store, &backup).unwrap();
    // Create incarnations that are missing from the backup.
    for _ in 0..3 {
        mesh.nodes[2].up().await;
        mesh.wait_until_connected(secs(30)).await;
        mesh.nodes[2].kill();
    }
    for restored in [true, false] {
        if restored {
            std::fs::copy(&backup, &store).unwrap();
        } else {
            std::fs::remove_file(&store).unwrap();
        }
        mesh.nodes[2].up().await;
        mesh.wait_until_connected(secs(30)).await;
        mesh.wait_for_replicas("hello", 3, &ids, secs(30)).await;
        assert_eq!(count_replicas(&mesh.nodes).await, 3);
        mesh.nodes[2].kill();
    }
}
