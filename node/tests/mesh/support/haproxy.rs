//! Runs HAProxy on loopback in front of the nodes of a mesh.

use super::{CHANGE_TIMEOUT, Node, ports, wait_for};
use std::fmt::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Path of a node's readiness endpoint.
pub const READY_PATH: &str = "/.well-known/orbweave/ready";

/// A load balancer that retries nothing, so that clients see every failure. It is killed on drop.
pub struct HaProxy {
    pub address: SocketAddr,
    process: Child,
    dir: tempfile::TempDir,
}

impl HaProxy {
    /// Starts HAProxy. Its health check requests `check_path`, or only connects if that is `None`.
    pub fn start(nodes: &[Node], check_path: Option<&str>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::allocate_four()));
        let mut config = format!(
            "global\n  maxconn 100\n  stats socket {}/admin.sock level admin\n\
             listen nodes\n  bind {address}\n  mode http\n  balance roundrobin\n  retries 0\n  \
             http-reuse always\n  timeout connect 30s\n  timeout client 90s\n  timeout server 90s\n  \
             timeout check 30s\n",
            dir.path().display()
        );
        if let Some(path) = check_path {
            writeln!(config, "  option httpchk GET {path}").unwrap();
        }
        // A failure takes 3 s to notice, which is longer than a node without a shutdown delay takes to exit.
        for node in nodes {
            writeln!(config, "  server {} {} check inter 250ms fall 12 rise 1", node.name, node.ingress())
                .unwrap();
        }
        let file = dir.path().join("haproxy.cfg");
        std::fs::write(&file, config).unwrap();
        let mut command = Command::new("haproxy");
        command.args(["-db", "-q", "-f"]).arg(file).stdin(Stdio::null());
        Self { address, process: command.spawn().unwrap(), dir }
    }

    /// Sets the administrative state of a server: `drain` or `ready`.
    pub async fn set_state(&self, server: &str, state: &str) {
        let response = self.command(&format!("set server nodes/{server} state {state}")).await.unwrap();
        assert_eq!(response.trim(), "");
    }

    /// Waits until a column of a server's statistics, such as `status`, has the expected value.
    pub async fn wait_for_statistic(&self, server: &str, column: &str, expected: &str) {
        let description = format!("{column} of {server} is {expected}");
        wait_for(&description, CHANGE_TIMEOUT, async || {
            (self.statistic(server, column).await? == expected).then_some(())
        })
        .await;
    }

    /// Waits until HAProxy has passed on `count` more successful responses of a server.
    pub async fn wait_for_responses(&self, server: &str, count: u64) {
        let responses = async || self.statistic(server, "hrsp_2xx").await?.parse::<u64>().ok();
        let before = wait_for("HAProxy's statistics", CHANGE_TIMEOUT, &responses).await;
        let description = format!("responses from {server}");
        wait_for(&description, CHANGE_TIMEOUT, async || (responses().await? >= before + count).then_some(()))
            .await;
    }

    async fn statistic(&self, server: &str, column: &str) -> Option<String> {
        let table = self.command("show stat").await.ok()?;
        let index = table.lines().next()?.split(',').position(|name| name == column)?;
        let row = table.lines().find(|row| row.starts_with(&format!("nodes,{server},")))?;
        row.split(',').nth(index).map(str::to_owned)
    }

    async fn command(&self, command: &str) -> std::io::Result<String> {
        let mut socket = UnixStream::connect(self.dir.path().join("admin.sock")).await?;
        socket.write_all(format!("{command}\n").as_bytes()).await?;
        let mut response = String::new();
        socket.read_to_string(&mut response).await?;
        Ok(response)
    }
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
