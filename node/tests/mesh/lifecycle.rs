//! Tests a node as a process: signals, its log, and its reports to a service manager.

mod balancer;
mod start;

use crate::support::{
    CHANGE_TIMEOUT, Mesh, Node, READY_PATH, acquire_permit, http_request, manifest, wait_for,
};
use orbweave_node::api::types::Status;
use orbweave_requires::requires;
use rustix::process::Signal;
use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

const LOOPBACK: [&str; 2] = ["--listen=127.0.0.1", "--no-mdns"];
/// Size at which `node.log` is rotated.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// Returns the status code of the node's readiness endpoint, or `None` if it does not respond.
async fn readiness(node: &Node) -> Option<u16> {
    http_request(node.ingress(), "localhost", READY_PATH, "")
        .await
        .ok()
        .map(|response| response.status.as_u16())
}

async fn wait_for_output(node: &Node, text: &str) {
    wait_for(text, CHANGE_TIMEOUT, async || node.output().contains(text).then_some(())).await;
}

async fn up_in_background(node: &Node, flags: &[&str]) {
    node.run(&[&["up", "-d", "--port", &node.port.to_string()], &LOOPBACK[..], flags].concat()).await.ok();
}

/// Sends SIGHUP, and waits until `node.log` exists and mentions it.
async fn hang_up(node: &Node) {
    node.signal(Signal::HUP);
    wait_for("node.log mentions SIGHUP", CHANGE_TIMEOUT, async || {
        fs::read_to_string(node.dir.log()).ok()?.contains("SIGHUP").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_background_node_reopens_and_rotates_its_log() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("a", &[])]);
    let node = &mesh.nodes[0];
    let (log, older) = (node.dir.log(), node.dir.path().join("node.log.1"));
    node.run(&["init", "test"]).await.ok();
    up_in_background(node, &[]).await;

    fs::rename(&log, &older).unwrap();
    hang_up(node).await;

    // Each rotation replaces the older file.
    for size in [LOG_BYTES_MAX, LOG_BYTES_MAX + 4_096] {
        fs::File::create(&log).unwrap().set_len(size).unwrap();
        hang_up(node).await;
        assert_eq!(older.metadata().unwrap().len(), size);
        assert!(log.metadata().unwrap().len() < LOG_BYTES_MAX);
    }
    let stderr = || fs::read_link(format!("/proc/{}/fd/2", node.dir.running_pid().unwrap())).unwrap();
    assert_eq!(stderr(), log.canonicalize().unwrap(), "panic messages go to the current file");

    // Every write to this device fails as on a full disk.
    fs::remove_file(&log).unwrap();
    std::os::unix::fs::symlink("/dev/full", &log).unwrap();
    node.signal(Signal::HUP);
    wait_for("the log is reopened", CHANGE_TIMEOUT, async || {
        (stderr().as_os_str() == "/dev/full").then_some(())
    })
    .await;
    fs::remove_file(&log).unwrap();
    hang_up(node).await;
    node.get::<Status>("/v1/status").await;
    node.run(&["down"]).await.ok();
}

#[requires("script")]
#[tokio::test]
async fn a_foreground_node_survives_sighup_but_stops_when_its_terminal_closes() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &LOOPBACK)]);
    let (node, screen) = (&mut mesh.nodes[0], mesh.root.path().join("screen"));
    node.run(&["init", "test"]).await.ok();
    let up = node.command(&[], &["up"]);
    let words: Vec<_> =
        [up.get_program()].into_iter().chain(up.get_args()).map(|word| format!("{word:?}")).collect();
    let mut terminal = Command::new("script");
    terminal.env("SHELL", "/bin/sh").args(["-qfc", &format!("exec {}", words.join(" "))]).arg(&screen);
    node.spawn_command(terminal);
    let pid = node.wait_until_ready().await.pid;

    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, Signal::HUP).unwrap();
    wait_for("the node reports the signal", CHANGE_TIMEOUT, async || {
        fs::read_to_string(&screen).ok()?.contains("SIGHUP").then_some(())
    })
    .await;
    node.get::<Status>("/v1/status").await;

    // This kills `script`, which owns the terminal. Only a clean shutdown removes the socket.
    node.kill();
    wait_for("the node stops", CHANGE_TIMEOUT, async || (!node.dir.socket().exists()).then_some(())).await;
}

#[tokio::test]
async fn the_service_manager_is_notified_of_readiness_and_shutdown() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &LOOPBACK)]);
    let (node, path) = (&mut mesh.nodes[0], mesh.root.path().join("notify").display().to_string());
    let sockets = [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ];
    for (variable, address) in sockets {
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        manager.set_nonblocking(true).unwrap();
        let next_message = async || {
            let mut buffer = [0; 256];
            let length =
                wait_for("a notification", CHANGE_TIMEOUT, async || manager.recv(&mut buffer).ok()).await;
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let mut command = node.command(&[], &["start", "--found", "test"]);
        command.env("NOTIFY_SOCKET", variable);
        node.spawn_command(command);
        assert!(next_message().await.starts_with("READY=1\n"));
        assert_eq!(readiness(node).await, Some(200));
        node.signal(Signal::TERM);
        assert_eq!(next_message().await, "STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC=90000000\n");
        assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
    }
}

#[tokio::test]
async fn a_node_keeps_serving_during_its_shutdown_delay() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[])]);
    let node = &mut mesh.nodes[0];
    node.run(&["init", "test"]).await.ok();
    up_in_background(node, &["--shutdown-delay", "1h"]).await;
    node.deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    assert_eq!(readiness(node).await, Some(200));

    let mut down = Command::new(&node.program);
    down.arg("--dir").arg(node.dir.path()).arg("down");
    let pid = rustix::process::Pid::from_raw(node.dir.running_pid().unwrap().try_into().unwrap()).unwrap();
    node.spawn_command(down);
    wait_for_output(node, "keeps serving for 1h").await;
    wait_for("not ready", CHANGE_TIMEOUT, async || (readiness(node).await? == 503).then_some(())).await;
    assert_eq!(http_request(node.ingress(), "hello.mesh", "/", "").await.unwrap().status, 200);

    // The second signal ends the process immediately. Two different signals cannot be merged into one.
    for signal in [Signal::TERM, Signal::INT] {
        rustix::process::kill_process(pid, signal).unwrap();
    }
    assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
}

#[tokio::test]
async fn man_writes_a_page_for_every_command() {
    let mesh = Mesh::prepare(&[("a", &[])]);
    let pages = mesh.root.path().join("man/man1");
    mesh.nodes[0].run(&["man", pages.to_str().unwrap()]).await.ok();
    for (page, text) in
        [("orbweave", "deploy"), ("orbweave-start", "ORBWEAVE_FOUND"), ("orbweave-store-ls", ".TH")]
    {
        assert!(fs::read_to_string(pages.join(format!("{page}.1"))).unwrap().contains(text), "{page}");
    }
    let error = mesh.nodes[0].run(&["man", pages.join("orbweave.1").to_str().unwrap()]).await.failed();
    assert!(error.contains("cannot write man pages"), "{error}");
}
