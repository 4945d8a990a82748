//! Tests that a node with a full disk keeps its replicas running, accepts no new work, reports the problem,
//! and recovers automatically once there is free space.

use crate::support::{Mesh, Node, ORBWEAVE, acquire_permit, component_bytes, manifest, secs, wait_for};
use orbweave_node::api::Client;
use orbweave_node::api::event::{NodeEvent, NodeEventKind};
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::StateDir;
use orbweave_requires::requires;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;

/// Starts a shell in a private mount namespace, in which `MOUNT` mounts a small disk. This needs no
/// privileges and leaves nothing behind.
const UNSHARE: [&str; 4] = ["unshare", "-Urm", "sh", "-c"];
const MOUNT: &str = "mount -t tmpfs -o size=48m none \"$0\" && exec \"$@\"";

/// Starts a node with its state directory on a small private disk, which the test accesses through `/proc`.
async fn join_on_small_disk(node: &mut Node, ticket: &str) -> Status {
    let dir = node.dir.path().to_owned();
    std::fs::create_dir_all(&dir).unwrap();
    let [unshare, flags, shell, run] = UNSHARE;
    let program = [unshare, flags, shell, run, MOUNT, dir.to_str().unwrap()];
    let name = node.name.clone();
    let mut command = node.command(&program, &["join", ticket, "--name", &name]);
    command.args(["--listen", "127.0.0.1", "--no-mdns"]);
    node.spawn_command(command);
    let inside = format!("/proc/{}/root{}", node.pid(), dir.display());
    node.dir = StateDir::locate(Some(inside.into())).unwrap();
    node.client = Client::new(&node.dir);
    node.wait_until_ready().await
}

/// Fills the disk completely by writing to `path`.
fn fill_disk(path: &Path) {
    let mut file = File::create(path).unwrap();
    while file.write_all(&[0; 4_096]).is_ok() {}
}

async fn wait_for_event(node: &Node, kind: NodeEventKind) -> NodeEvent {
    wait_for(&format!("{kind} on {}", node.name), secs(30), async || {
        node.events().await.into_iter().rfind(|event| event.kind == kind)
    })
    .await
}

#[requires("user-namespaces")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn temporarily_full_disk_does_not_stop_running_replicas() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("small", &[])]);
    mesh.init().await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let before = join_on_small_disk(&mut mesh.nodes[1], &ticket).await;
    mesh.wait_until_connected(secs(60)).await;
    let ids = mesh.ids().await;
    let route = |host: &str| format!("replicas: 2\nroute: {{ host: {host}.mesh }}\n");
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", &route("hello"))).await;
    mesh.wait_for_replicas("hello", 2, &ids, secs(30)).await;

    let filler = mesh.nodes[1].dir.path().join("fill");
    fill_disk(&filler);
    let failed = wait_for_event(&mesh.nodes[1], NodeEventKind::DiskFailed).await;
    println!("{}: {}", failed.text, failed.cause.unwrap_or_default());
    wait_for("the other node hears of it", secs(30), async || {
        let nodes = mesh.nodes[0].run(&["nodes"]).await.ok();
        nodes.contains("Alive, not accepting new work").then_some(())
    })
    .await;
    mesh.nodes[0].deploy(&manifest("news", "hello-http", &route("news"))).await;
    assert_eq!(mesh.nodes[0].holders("news").await, [ids[0], ids[0]], "the full one takes nothing");
    let refused = mesh.nodes[1].upload(&component_bytes("greeter")).await.unwrap_err();
    assert!(refused.contains("make room there"), "{refused}");
    mesh.wait_for_replicas("hello", 2, &ids, secs(10)).await;
    mesh.nodes[1].wait_for_response("hello.mesh", secs(10)).await;

    std::fs::remove_file(&filler).unwrap();
    wait_for_event(&mesh.nodes[1], NodeEventKind::DiskBack).await;
    wait_for("the other node hears that it takes work again", secs(30), async || {
        let nodes = mesh.nodes[0].run(&["nodes"]).await.ok();
        (!nodes.contains("not accepting new work")).then_some(())
    })
    .await;
    mesh.nodes[0].deploy(&manifest("later", "greeter", "replicas: 2\n")).await;
    wait_for("the small node takes work again", secs(60), async || {
        mesh.nodes[1].holders("later").await.contains(&ids[1]).then_some(())
    })
    .await;
    assert_eq!(mesh.nodes[1].get::<Status>("/v1/status").await.pid, before.pid, "the same process");
}

#[requires("user-namespaces")]
#[test]
fn node_does_not_start_on_a_full_disk_and_reports_the_required_space() {
    let dir = tempfile::tempdir().unwrap();
    let script =
        "mount -t tmpfs -o size=512k none \"$0\" && \"$1\" --dir \"$0\" init small && \"$1\" --dir \"$0\" up";
    let [unshare, flags, shell, run] = UNSHARE;
    let mut command = Command::new(unshare);
    command.args([flags, shell, run, script]).arg(dir.path()).arg(ORBWEAVE);
    let output = command.env_remove("ORBWEAVE_DIR").output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let expected = format!("the disk at {} is full: a node needs", dir.path().display());
    assert!(!output.status.success() && stderr.contains(&expected), "{stderr}");
}
