//! Tests `orbweave start`.

use super::{LOOPBACK, readiness, wait_for_output};
use crate::support::{CHANGE_TIMEOUT, Mesh, Node, acquire_permit, secs, wait_for};
use orbweave_node::state_dir::KeyFile;
use rustix::process::Signal;
use std::fs;

/// Exit code of `start` for an incomplete configuration.
const EXIT_CONFIGURATION: i32 = 78;

fn spawn_start(node: &mut Node, variables: &[(&str, &str)]) {
    let mut command = node.command(&[], &["start"]);
    command.env("ORBWEAVE_NAME", &node.name).envs(variables.iter().copied());
    node.spawn_command(command);
}

async fn terminate(node: &mut Node) {
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
}

async fn assert_start_fails(node: &mut Node, variables: &[(&str, &str)], code: i32, message: &str) {
    spawn_start(node, variables);
    assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(code));
    assert!(node.output().contains(message), "{message}");
    assert!(!node.dir.genesis().exists());
}

#[tokio::test]
async fn start_founds_one_mesh_and_never_a_second() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &LOOPBACK)]);
    let node = &mut mesh.nodes[0];
    let found = ("ORBWEAVE_FOUND", "test");
    assert_start_fails(node, &[("ORBWEAVE_FOUND", "")], EXIT_CONFIGURATION, "there is no ticket").await;
    assert_start_fails(node, &[found, ("ORBWEAVE_FOUNDER", "b")], EXIT_CONFIGURATION, "not the founder")
        .await;
    let mistyped = ("ORBWEAVE_TICKET", "ow1mistyped");
    assert_start_fails(node, &[found, mistyped], EXIT_CONFIGURATION, "ORBWEAVE_TICKET: ").await;
    assert!(!node.output().contains(mistyped.1));

    // A first start that was interrupted before its last write.
    node.run(&["init", "test"]).await.ok();
    fs::remove_file(node.dir.genesis()).unwrap();
    spawn_start(node, &[found, ("ORBWEAVE_FOUNDER", "a")]);
    let first = node.wait_until_ready().await;
    assert_eq!((first.name.as_str(), first.mesh_name.as_str()), ("a", "test"));
    terminate(node).await;

    spawn_start(node, &[("ORBWEAVE_FOUND", "other"), ("ORBWEAVE_NAME", "z"), mistyped]);
    let resumed = node.wait_until_ready().await;
    assert_eq!((resumed.mesh, resumed.node, resumed.name), (first.mesh, first.node, first.name));
    terminate(node).await;

    fs::remove_file(node.dir.genesis()).unwrap();
    assert_start_fails(node, &[found], 1, "genesis is missing").await;
    fs::remove_file(node.dir.database()).unwrap();
    assert_start_fails(node, &[found], EXIT_CONFIGURATION, "it belonged to a mesh").await;
}

#[tokio::test]
async fn a_founder_with_an_empty_disk_does_not_create_a_mesh_beside_that_of_its_peers() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &LOOPBACK)]);
    mesh.init().await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let [a, b] = &mut mesh.nodes[..] else { unreachable!() };
    let first = a.wait_until_ready().await;
    let peer = format!("{}@127.0.0.1:{}", first.node, a.port + 1);
    let settings = [("ORBWEAVE_FOUND", "test"), ("ORBWEAVE_PEER", &peer)];
    let refusal = format!("belongs to the mesh {}", first.mesh.short());
    assert_start_fails(b, &settings, EXIT_CONFIGURATION, &refusal).await;

    spawn_start(b, &[settings[0], settings[1], ("ORBWEAVE_TICKET", &ticket)]);
    assert_eq!(b.wait_until_ready().await.mesh, first.mesh);
}

#[tokio::test]
async fn start_recovers_from_a_half_created_blob_store() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &LOOPBACK)]);
    let node = &mut mesh.nodes[0];
    node.run(&["init", "test"]).await.ok();
    fs::create_dir(node.dir.blobs()).unwrap();
    fs::write(node.dir.blobs().join("blobs.db"), [0; 4_096]).unwrap();
    spawn_start(node, &[]);
    node.wait_until_ready().await;
}

#[tokio::test]
async fn start_waits_for_a_ticket_and_for_the_mesh() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &LOOPBACK), ("c", &LOOPBACK)]);
    mesh.init().await;
    let ticket = mesh.ticket(2, secs(600)).await;
    let file = mesh.root.path().join("ticket");
    let [a, b, c] = &mut mesh.nodes[..] else { unreachable!() };
    terminate(a).await;

    let from_file = ("ORBWEAVE_TICKET_FILE", file.to_str().unwrap());
    spawn_start(b, &[from_file]);
    wait_for_output(b, "write the ticket to").await;
    terminate(b).await;

    // A ticket file that is half-written or being replaced must not make the founder create a mesh.
    let half = &ticket[..ticket.len() / 2];
    fs::write(&file, half).unwrap();
    let reported = b.output().matches("waiting to join").count();
    spawn_start(b, &[from_file, ("ORBWEAVE_FOUND", "other")]);
    wait_for("b reports the file", CHANGE_TIMEOUT, async || {
        (b.output().matches("waiting to join").count() > reported).then_some(())
    })
    .await;
    fs::write(&file, "").unwrap();
    wait_for_output(b, "now missing or empty").await;
    // Windows PowerShell redirects output in this encoding.
    let utf16: Vec<u8> = format!("\u{feff}{ticket}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, utf16).unwrap();
    wait_for_output(b, "cannot join").await;
    let founder = a.up().await;
    wait_for_output(b, "is up in the mesh").await;
    assert_eq!(b.wait_until_ready().await.mesh, founder.mesh);
    assert_eq!(readiness(b).await, Some(200));
    assert!(!b.dir.key(KeyFile::Root).exists());
    assert!(!b.output().contains(half));

    // The ticket appears neither in help nor in the environment of a background node.
    for subcommand in ["start", "join"] {
        let help = c.command(&[], &[subcommand, "--help"]).env("ORBWEAVE_TICKET", &ticket).output().unwrap();
        let help = String::from_utf8_lossy(&help.stdout);
        assert!(help.contains("ORBWEAVE_TICKET_FILE") && !help.contains(half), "{help}");
    }
    let mut join = c.command(&[], &["join", "-d", "--name", "c"]);
    join.env("ORBWEAVE_TICKET", &ticket);
    c.spawn_command(join);
    assert_eq!(c.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
    assert_eq!(readiness(c).await, Some(200));
    for file in ["environ", "cmdline"] {
        let bytes = fs::read(format!("/proc/{}/{file}", c.dir.running_pid().unwrap())).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains(half), "{file}");
    }
}
