//! Tests that two nodes on a local network discover each other without any configured address. The network
//! consists of two network namespaces connected by a veth pair.

use crate::support::{Mesh, Node, ORBWEAVE, acquire_permit, secs, wait_for};
use orbweave_node::api::types::Status;
use orbweave_requires::requires;
use std::process::Command;

/// Two network namespaces connected by a veth pair. They are deleted on drop.
struct Lan {
    names: [String; 2],
}

fn ip(args: &str) -> Result<(), String> {
    let output = Command::new("ip").args(args.split_whitespace()).output().map_err(|e| format!("ip: {e}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(format!("ip {args}: {stderr}")) }
}

impl Lan {
    fn new(test: &str) -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("it takes root to make network namespaces".to_owned());
        }
        let id = std::process::id();
        let lan = Self { names: [format!("ow-{test}-a-{id}"), format!("ow-{test}-b-{id}")] };
        let [a, b] = &lan.names;
        ip(&format!("netns add {a}"))?;
        ip(&format!("netns add {b}"))?;
        ip(&format!("link add ow0 netns {a} type veth peer name ow0 netns {b}"))?;
        for (name, address) in lan.names.iter().zip(["10.77.0.1/24", "10.77.0.2/24"]) {
            ip(&format!("-n {name} address add {address} dev ow0"))?;
            ip(&format!("-n {name} link set ow0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(lan)
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = ip(&format!("netns delete {name}"));
        }
    }
}

fn start(node: &mut Node, namespace: &str, args: &[&str]) {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace, ORBWEAVE]).arg("--dir").arg(node.dir.path()).args(args);
    command.arg(format!("--port={}", node.port));
    node.spawn_command(command);
}

async fn wait_for_two_members(node: &Node) {
    wait_for(&format!("{} sees two nodes", node.name), secs(30), async || {
        let status: Status = node.client.get("/v1/status").await.ok()?;
        (status.members.alive == 2).then_some(())
    })
    .await;
}

#[requires("root", "ip")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_on_a_local_network_need_no_address() {
    let _permit = acquire_permit().await;
    let lan = Lan::new("mdns").unwrap();
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.nodes[0].run(&["init", "lan", "--name", "n1"]).await.ok();
    start(&mut mesh.nodes[0], &lan.names[0], &["up"]);
    mesh.nodes[0].wait_until_ready().await;
    // Joining needs a ticket to obtain a certificate, and the ticket contains an address.
    let ticket = mesh.ticket(1, secs(600)).await;
    start(&mut mesh.nodes[1], &lan.names[1], &["join", &ticket, "--name", "n2"]);
    mesh.nodes[1].wait_until_ready().await;
    wait_for_two_members(&mesh.nodes[1]).await;

    // Restart both nodes without the other's address, either on the command line or on disk.
    for node in &mut mesh.nodes {
        node.kill();
        for file in [node.dir.peers(), node.dir.database()] {
            if file.exists() {
                std::fs::remove_file(file).unwrap();
            }
        }
    }
    for (node, namespace) in mesh.nodes.iter_mut().zip(&lan.names) {
        start(node, namespace, &["up"]);
    }
    for node in &mut mesh.nodes {
        node.wait_until_ready().await;
        wait_for_two_members(node).await;
    }
}

#[requires("root", "ip")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ingress_accepts_both_ip_versions_by_default_even_with_bindv6only() {
    let _permit = acquire_permit().await;
    let lan = Lan::new("dual").unwrap();
    let namespace = &lan.names[0];
    ip(&format!("netns exec {namespace} sysctl -qw net.ipv6.bindv6only=1")).unwrap();
    let mut mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mut mesh.nodes[0];
    node.run(&["init", "lan"]).await.ok();
    start(node, namespace, &["up"]);
    node.wait_until_ready().await;
    for host in ["10.77.0.1", "::1"] {
        for port in [node.port, node.port + 1] {
            let connect = format!(": <>/dev/tcp/{host}/{port}");
            let status =
                Command::new("ip").args(["netns", "exec", namespace, "bash", "-c", &connect]).status();
            assert!(status.unwrap().success(), "{host} port {port}");
        }
    }
}
