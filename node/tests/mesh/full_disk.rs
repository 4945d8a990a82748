//! A node whose disk is full goes on with what it runs, takes nothing new, says so, and goes on by
//! itself once there is room.

use crate::support::{Mesh, Node, ORBWEAVE, component_bytes, manifest, secs, turn, until};
use orbweave_node::api::Client;
use orbweave_node::api::event::{Event, EventKind};
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::StateDir;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;

/// A shell that first mounts a small disk on a folder, which no other process sees. No rights are
/// needed for that, and nothing is left behind.
const UNSHARE: [&str; 4] = ["unshare", "-Urm", "sh", "-c"];
const MOUNT: &str = "mount -t tmpfs -o size=48m none \"$0\" && exec \"$@\"";

fn may_mount() -> bool {
    let mounted = Command::new("unshare").args(["-Urm", "mount", "-t", "tmpfs", "none", "/tmp"]).output();
    let may = mounted.is_ok_and(|output| output.status.success());
    if !may {
        orbweave_golden::skip("`unshare`, and permission to mount a tmpfs in a user namespace");
    }
    may
}

/// Starts a node whose directory is a disk of its own, and looks into it from outside.
async fn join_on_small_disk(node: &mut Node, ticket: &str) -> Status {
    let folder = node.dir.path().to_owned();
    std::fs::create_dir_all(&folder).unwrap();
    let [unshare, own, shell, run] = UNSHARE;
    let program = [unshare, own, shell, run, MOUNT, folder.to_str().unwrap()];
    let name = node.name.clone();
    let mut command = node.command(&program, &["join", ticket, "--name", &name]);
    command.args(["--listen", "127.0.0.1", "--no-mdns"]);
    node.spawn_command(command);
    let inside = format!("/proc/{}/root{}", node.pid(), folder.display());
    node.dir = StateDir::locate(Some(inside.into())).unwrap();
    node.client = Client::new(&node.dir);
    node.ready().await
}

/// Takes all that is left, to the last page.
fn fill(path: &Path) {
    let mut file = File::create(path).unwrap();
    while file.write_all(&[0; 4_096]).is_ok() {}
}

async fn told(node: &Node, kind: EventKind) -> Event {
    until(&format!("{kind} on {}", node.name), secs(30), async || {
        node.events().await.into_iter().rfind(|event| event.kind == kind)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_full_for_a_while_stops_nothing_that_runs() {
    if !may_mount() {
        return;
    }
    let _turn = turn().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("small", &[])]);
    mesh.found().await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let before = join_on_small_disk(&mut mesh.nodes[1], &ticket).await;
    mesh.all_see_all(secs(60)).await;
    let ids = mesh.ids().await;
    let route = |host: &str| format!("replicas: 2\nroute: {{ host: {host}.mesh }}\n");
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", &route("hello"))).await;
    mesh.settled("hello", 2, &ids, secs(30)).await;

    let rest = mesh.nodes[1].dir.path().join("fill");
    fill(&rest);
    let failed = told(&mesh.nodes[1], EventKind::DiskFailed).await;
    println!("{}: {}", failed.text, failed.cause.unwrap_or_default());
    until("the other node hears of it", secs(30), async || {
        let nodes = mesh.nodes[0].run(&["nodes"]).await.ok();
        nodes.contains("Alive, takes nothing new").then_some(())
    })
    .await;
    mesh.nodes[0].deploy(&manifest("news", "hello-http", &route("news"))).await;
    assert_eq!(mesh.nodes[0].holders("news").await, [ids[0], ids[0]], "the full one takes nothing");
    let refused = mesh.nodes[1].upload(&component_bytes("greeter")).await.unwrap_err();
    assert!(refused.contains("make room there"), "{refused}");
    mesh.settled("hello", 2, &ids, secs(10)).await;
    mesh.nodes[1].answers("hello.mesh", secs(10)).await;

    std::fs::remove_file(&rest).unwrap();
    told(&mesh.nodes[1], EventKind::DiskBack).await;
    until("the other node hears that it takes work again", secs(30), async || {
        let nodes = mesh.nodes[0].run(&["nodes"]).await.ok();
        (!nodes.contains("takes nothing new")).then_some(())
    })
    .await;
    mesh.nodes[0].deploy(&manifest("later", "greeter", "replicas: 2\n")).await;
    until("the small node takes work again", secs(60), async || {
        mesh.nodes[1].holders("later").await.contains(&ids[1]).then_some(())
    })
    .await;
    assert_eq!(mesh.nodes[1].get::<Status>("/v1/status").await.pid, before.pid, "the same process");
}

#[test]
fn a_node_does_not_start_on_a_full_disk_and_says_what_is_missing() {
    if !may_mount() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let script =
        "mount -t tmpfs -o size=512k none \"$0\" && \"$1\" --dir \"$0\" init small && \"$1\" --dir \"$0\" up";
    let [unshare, own, shell, run] = UNSHARE;
    let mut command = Command::new(unshare);
    command.args([own, shell, run, script]).arg(folder.path()).arg(ORBWEAVE);
    let said = command.env_remove("ORBWEAVE_DIR").output().unwrap();
    let complaint = String::from_utf8_lossy(&said.stderr);
    let named = format!("the disk at {} is full: a node needs", folder.path().display());
    assert!(!said.status.success() && complaint.contains(&named), "{complaint}");
}
