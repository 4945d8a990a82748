//! Manages the demo's node processes. They listen on loopback, and each has its own state directory under one
//! temporary directory. The processes are stopped on every exit path.

use super::error::DemoError;
use super::timeline::Timeline;
use orbweave_api::Client;
use orbweave_api::types::{Status, TicketRequest, TicketResponse};
use orbweave_dir::StateDir;
use orbweave_model::NodeId;
use orbweave_platform::ProcessSignal;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// Number of consecutive ports that a node uses.
const PORTS_PER_NODE: u16 = 4;
/// The range that is searched for free ports. It lies below the system's ephemeral ports.
const PORT_SEARCH_RANGE: std::ops::Range<u16> = 12_000..31_000;
/// Timeout for starting a node or forming the mesh. The timeout for an `orbweave` command is twice as long.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between polls while waiting for a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time that nodes have to exit after SIGTERM before they are killed.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A node process of the demo.
pub struct NodeProcess {
    /// The node's name.
    pub name: &'static str,
    /// The value of the node's `tier` label.
    pub tier_label: &'static str,
    /// The first of the node's four ports.
    pub first_port: u16,
    /// The node's state directory.
    pub state_dir: StateDir,
    /// A client for the node's admin API.
    pub client: Client,
    /// The node's ID. All zeros until the node has first responded.
    pub node_id: NodeId,
    /// Additional flags passed when the node starts.
    pub extra_flags: Vec<String>,
    /// When the node's current process was started, in milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    log_path: PathBuf,
    child: Option<Child>,
    is_frozen: bool,
}

/// All node processes of a demo.
pub struct Fleet {
    /// The nodes, in the order given to `prepare`.
    pub nodes: Vec<NodeProcess>,
    executable: PathBuf,
    // Dropped after the processes were killed.
    root_dir: Option<TempDir>,
}

impl Fleet {
    /// Finds the executable, creates a temporary directory and selects free ports, without starting any node.
    ///
    /// `members` lists the name and tier of each node.
    pub fn prepare(members: &[(&'static str, &'static str)]) -> Result<Self, DemoError> {
        let executable = std::env::current_exe().map_err(DemoError::io("find the demo's own executable"))?;
        let root = tempfile::Builder::new()
            .prefix("orbweave-demo-")
            .tempdir()
            .map_err(DemoError::io("create a temporary directory"))?;
        let first = find_free_ports(members.len())?;
        let mut nodes = Vec::new();
        for (i, (name, tier)) in (0_u16..).zip(members.iter().copied()) {
            let dir = StateDir::locate(Some(root.path().join(name)))?;
            dir.socket_checked()?;
            nodes.push(NodeProcess {
                name,
                tier_label: tier,
                first_port: first + i * PORTS_PER_NODE,
                client: Client::new(&dir),
                state_dir: dir,
                node_id: NodeId([0; 32]),
                extra_flags: Vec::new(),
                log_path: root.path().join(format!("{name}.log")),
                child: None,
                started_at_ms: 0,
                is_frozen: false,
            });
        }
        Ok(Self { nodes, executable, root_dir: Some(root) })
    }

    /// Returns the temporary directory that contains all files of the demo.
    pub fn root_dir(&self) -> &Path {
        self.root_dir.as_ref().map_or(Path::new(""), |root| root.path())
    }

    /// Creates the mesh on the first node, starts that node, and joins the others with a ticket. Returns once
    /// every node sees all others as alive.
    pub async fn start(&mut self, timeline: &Timeline) -> Result<(), DemoError> {
        let ticket = self.create_mesh(timeline).await?;
        timeline.print_line("n1 created a ticket with four uses; n2, n3, n4 and n5 join with it");
        for i in 1..self.nodes.len() {
            self.join_with_ticket(i, &ticket)?;
        }
        for i in 0..self.nodes.len() {
            let status = self.wait_until_ready(i, timeline).await?;
            let Some(node) = self.nodes.get(i) else { continue };
            timeline.print_line(&format!(
                "{} is running: tier={}, process {}, HTTP on {}, id {}",
                node.name,
                node.tier_label,
                status.pid,
                status.ports.http,
                node.node_id.short()
            ));
        }
        self.wait_until_connected().await
    }

    /// Creates the mesh on the first node, starts that node, and returns a ticket for all other nodes.
    pub async fn create_mesh(&mut self, timeline: &Timeline) -> Result<String, DemoError> {
        let founder = self.nodes.first().map(|n| n.name).unwrap_or_default();
        self.run_command(0, &["init", "demo", "--name", founder]).await?;
        self.start_member(0)?;
        self.wait_until_ready(0, timeline).await?;
        self.create_ticket().await
    }

    /// Starts the node with index `node`, which joins the mesh with `ticket`.
    pub fn join_with_ticket(&mut self, node: usize, ticket: &str) -> Result<(), DemoError> {
        let Some(name) = self.nodes.get(node).map(|n| n.name) else { return Ok(()) };
        self.spawn_node(node, &["join".into(), ticket.into(), "--name".into(), name.into()])
    }

    /// Starts the node with index `node`, which must already be a member of the mesh.
    pub fn start_member(&mut self, node: usize) -> Result<(), DemoError> {
        self.spawn_node(node, &["up".into()])
    }

    /// Runs an `orbweave` command on a node's state directory, waits for it to exit, and returns its output.
    pub async fn run_command(&self, node: usize, args: &[&str]) -> Result<String, DemoError> {
        let mut command = Command::new(&self.executable);
        if let Some(node) = self.nodes.get(node) {
            command.arg("--dir").arg(node.state_dir.path());
        }
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        let shown = args.join(" ");
        let failed = |text: String| DemoError::Command { command: shown.clone(), said: text };
        let result = timeout(2 * NODE_START_TIMEOUT, command.output()).await;
        let output = result
            .map_err(|_| failed(format!("timed out after {:?}", 2 * NODE_START_TIMEOUT)))?
            .map_err(|e| failed(e.to_string()))?;
        let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
        let text = text.trim().to_owned();
        if output.status.success() { Ok(text) } else { Err(failed(text)) }
    }

    /// Kills a node with SIGKILL, without waiting for it to exit.
    pub async fn kill(&mut self, node: usize) -> Result<(), DemoError> {
        let Some(node) = self.nodes.get_mut(node) else { return Ok(()) };
        if let Some(mut child) = node.child.take() {
            child.start_kill().map_err(DemoError::io(format!("kill {}", node.name)))?;
            // Reap the process in the background, because failover is timed from the signal.
            tokio::spawn(async move { child.wait().await });
        }
        Ok(())
    }

    /// Kills a node and waits for its process to exit, so that it can be started again.
    pub async fn kill_and_wait(&mut self, node: usize) -> Result<(), DemoError> {
        let Some(node) = self.nodes.get_mut(node) else { return Ok(()) };
        match node.child.take() {
            Some(mut child) => child.kill().await.map_err(DemoError::io(format!("kill {}", node.name))),
            None => Ok(()),
        }
    }

    /// Suspends a node's process with SIGSTOP.
    pub fn freeze_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.send_signal(node, ProcessSignal::Suspend, true)
    }

    /// Resumes a frozen node's process with SIGCONT.
    pub fn resume_frozen_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.send_signal(node, ProcessSignal::Resume, false)
    }

    fn send_signal(&mut self, node: usize, signal: ProcessSignal, frozen: bool) -> Result<(), DemoError> {
        let Some(node) = self.nodes.get_mut(node) else { return Ok(()) };
        node.is_frozen = frozen;
        let failed = DemoError::io(format!("signal {}", node.name));
        match node.pid() {
            Some(pid) => orbweave_platform::send_signal(pid, signal).map_err(failed),
            None => Ok(()),
        }
    }

    /// Returns the nodes that are neither killed nor frozen, with their indices.
    pub fn healthy_nodes(&self) -> impl Iterator<Item = (usize, &NodeProcess)> {
        self.nodes.iter().enumerate().filter(|(_, n)| n.child.is_some() && !n.is_frozen)
    }

    /// Returns the index of the node with this ID.
    pub fn index_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|n| n.node_id == id)
    }

    /// Stops every node process and removes the demo's temporary directory.
    pub async fn stop(&mut self) {
        for node in &mut self.nodes {
            if let Some(pid) = node.pid() {
                // A frozen process handles SIGTERM only after SIGCONT.
                let _ = orbweave_platform::send_signal(pid, ProcessSignal::Terminate);
                let _ = orbweave_platform::send_signal(pid, ProcessSignal::Resume);
            }
        }
        let deadline = Instant::now() + NODE_STOP_TIMEOUT;
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take()
                && tokio::time::timeout_at(deadline, child.wait()).await.is_err()
            {
                let _ = child.kill().await;
            }
        }
        self.root_dir = None;
    }

    /// Leaves the nodes running and their directory in place after the demo exits.
    pub fn leave_nodes_running(&mut self) {
        for node in &mut self.nodes {
            if let Some(child) = node.child.take() {
                // Dropping the handle does not kill the process.
                drop(child);
            }
        }
        if let Some(root) = self.root_dir.take() {
            let _ = root.keep();
        }
    }

    async fn create_ticket(&self) -> Result<String, DemoError> {
        let Some(founder) = self.nodes.first() else { return Ok(String::new()) };
        let uses = u32::try_from(self.nodes.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let request = TicketRequest { uses, ttl_ms: 10 * 60 * 1000 };
        let response: TicketResponse =
            founder.client.post("/v1/tickets", &request).await.map_err(DemoError::api(founder.name))?;
        Ok(response.ticket)
    }

    fn spawn_node(&mut self, node: usize, args: &[String]) -> Result<(), DemoError> {
        let executable = self.executable.clone();
        let cache = self.root_dir().join("cache");
        let Some(node) = self.nodes.get_mut(node) else { return Ok(()) };
        let what = format!("start {}", node.name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&node.log_path)
            .map_err(DemoError::io(what.clone()))?;
        let stderr_log = log.try_clone().map_err(DemoError::io(what.clone()))?;
        node.started_at_ms = crate::timeline::now_ms();
        let mut command = Command::new(executable);
        // Ctrl-C in the terminal must reach only the demo, which then stops its nodes.
        orbweave_platform::use_own_process_group(&mut command);
        // Variables of node flags are meant for the user's own node.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ORBWEAVE_") && name != "ORBWEAVE_LOG" {
                command.env_remove(name);
            }
        }
        let child = command
            .arg("--dir")
            .arg(node.state_dir.path())
            .args(args)
            .args(["--listen", "127.0.0.1", "--no-mdns"])
            .args(&node.extra_flags)
            .arg(format!("--port={}", node.first_port))
            .arg(format!("--label=tier={}", node.tier_label))
            .arg("--cache")
            .arg(cache)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(stderr_log)
            .spawn()
            .map_err(DemoError::io(what))?;
        node.child = Some(child);
        Ok(())
    }

    /// Waits until a node responds, registers its name with `timeline`, and returns its status.
    pub async fn wait_until_ready(&mut self, node: usize, timeline: &Timeline) -> Result<Status, DemoError> {
        let Some(node) = self.nodes.get_mut(node) else {
            return Err(DemoError::Built("the node index is out of range".to_owned()));
        };
        let deadline = Instant::now() + NODE_START_TIMEOUT;
        loop {
            if let Ok(status) = node.client.get::<Status>("/v1/status").await {
                node.node_id = status.node;
                timeline.set_node_name(node.node_id, node.name);
                return Ok(status);
            }
            node.check_alive()?;
            if Instant::now() > deadline {
                let what = format!("a response from {}", node.name);
                return Err(DemoError::TooLate { what, within: NODE_START_TIMEOUT });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every node sees all others as alive.
    pub async fn wait_until_connected(&mut self) -> Result<(), DemoError> {
        let deadline = Instant::now() + NODE_START_TIMEOUT;
        let wanted = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        for node in &mut self.nodes {
            loop {
                let status = node.client.get::<Status>("/v1/status").await;
                if status.is_ok_and(|s| s.members.alive >= wanted) {
                    break;
                }
                node.check_alive()?;
                if Instant::now() > deadline {
                    let what = format!("{} to see {wanted} live nodes", node.name);
                    return Err(DemoError::TooLate { what, within: NODE_START_TIMEOUT });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().filter_map(|n| n.child.as_mut()) {
            let _ = child.start_kill();
        }
    }
}

impl NodeProcess {
    fn pid(&self) -> Option<u32> {
        self.child.as_ref()?.id()
    }

    /// Returns an error with the last lines of the node's log if its process has exited unexpectedly.
    pub fn check_alive(&mut self) -> Result<(), DemoError> {
        let Some(child) = &mut self.child else { return Ok(()) };
        let Ok(Some(status)) = child.try_wait() else { return Ok(()) };
        let text = std::fs::read(&self.log_path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines.iter().skip(lines.len().saturating_sub(15)).copied().collect::<Vec<_>>().join("\n");
        Err(DemoError::NodeEnded {
            name: self.name.to_owned(),
            status: status.to_string(),
            log: self.log_path.clone(),
            tail,
        })
    }
}

/// Returns the first port of a free range that is large enough for all nodes. The search starts at an offset
/// derived from the process ID, so that concurrent demos try different ranges.
fn find_free_ports(nodes: usize) -> Result<u16, DemoError> {
    let port_count = PORTS_PER_NODE * u16::try_from(nodes).unwrap_or(u16::MAX / PORTS_PER_NODE);
    let range_count = (PORT_SEARCH_RANGE.end - PORT_SEARCH_RANGE.start) / port_count;
    let start = u16::try_from(std::process::id() % u32::from(range_count)).unwrap_or_default();
    (0..range_count)
        .map(|i| PORT_SEARCH_RANGE.start + (start + i) % range_count * port_count)
        .find(|&first| (first..first + port_count).all(is_port_free))
        .ok_or(DemoError::Ports(port_count))
}

fn is_port_free(port: u16) -> bool {
    let at = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
}
