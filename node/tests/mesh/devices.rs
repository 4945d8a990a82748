//! Tests programs that listen for the readings of devices.

use crate::support::ports::allocate_four;
use crate::support::{Mesh, Node, acquire_permit, manifest, secs, wait_for};
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The number of sockets and connections that a workload may have on a node.
const CONNECTIONS_EACH_MAX: usize = 64;

/// Returns the manifest of a program that listens on `port`, and is granted `granted`.
fn receiver(name: &str, port: &str, granted: &str) -> String {
    let spec = format!(
        "args: [{port}, readings.{name}]\nmessages: {{ publish: [readings.{name}] }}\n\
         uses: {{ listen: [{granted}] }}"
    );
    manifest(name, "receive-readings", &spec)
}

async fn deploy_without_waiting(node: &Node, text: &str) {
    let file = node.dir.path().join("attempt.yaml");
    std::fs::write(&file, text).unwrap();
    node.run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
}

async fn wait_for_output(node: &Node, command: &[&str], expected: &str) {
    wait_for(&format!("{expected:?} in {command:?}"), secs(60), async || {
        node.run(command).await.stdout.contains(expected).then_some(())
    })
    .await;
}

/// Sends a line over a new connection. Returns the connection if the program has acknowledged the line.
async fn send_line(port: u16, line: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
    stream.write_all(format!("{line}\n").as_bytes()).await.ok()?;
    let mut reply = [0; 3];
    timeout(secs(30), stream.read_exact(&mut reply)).await.unwrap().ok()?;
    assert_eq!(&reply, b"ok\n");
    Some(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_publish_the_datagrams_and_lines_that_devices_send() {
    let _permit = acquire_permit().await;
    let port = allocate_four();
    let (udp, tcp) = (format!("{port}/udp"), format!("{port}/tcp"));
    let mesh = Mesh::start(&[("a", &["--allow-listen", &udp, "--allow-listen", &tcp])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("sink", "print-sequence", "messages: { subscribe: [\"readings.>\"] }")).await;
    for (name, port) in [("udp", &udp), ("tcp", &tcp)] {
        node.deploy(&receiver(name, port, port)).await;
        wait_for_output(node, &["logs", name], "listening").await;
    }

    let device = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    device.send_to(b"21.5", (Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let mut reply = [0; 256];
    let length = timeout(secs(30), device.recv(&mut reply)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&reply[..length]), "ok\n");
    wait_for_output(node, &["logs", "sink"], " 1 readings.udp 21.5").await;

    // The listener itself counts as one connection.
    let mut open = Vec::new();
    for index in 1..CONNECTIONS_EACH_MAX {
        open.push(send_line(port, &format!("line-{index}")).await.unwrap());
    }
    assert!(send_line(port, "refused").await.is_none());
    wait_for_output(node, &["logs", "tcp"], "limit of open connections").await;
    wait_for_output(node, &["logs", "sink"], " 63 readings.tcp line-63").await;
    open.clear();
    while open.len() < CONNECTIONS_EACH_MAX - 1 {
        open.push(wait_for("a free connection", secs(30), async || send_line(port, "again").await).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_must_be_granted_by_the_manifest_and_by_the_node() {
    let _permit = acquire_permit().await;
    let port = allocate_four();
    let [first, second, other] = [0, 1, 2].map(|offset| format!("{}/udp", port + offset));
    let mesh = Mesh::start(&[("a", &["--allow-listen", &first, "--allow-listen", &second])]).await;
    let node = &mesh.nodes[0];
    deploy_without_waiting(node, &receiver("meter", &second, &first)).await;
    wait_for_output(node, &["logs", "meter"], &format!("add `uses: {{ listen: [{second}] }}`")).await;
    deploy_without_waiting(node, &receiver("meter", &second, &second)).await;
    wait_for_output(node, &["logs", "meter"], "listening").await;

    deploy_without_waiting(node, &receiver("unplaced", &other, &other)).await;
    wait_for_output(node, &["why", "unplaced"], &other).await;
    assert!(node.holders("unplaced").await.is_empty());
}
