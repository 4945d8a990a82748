//! Starts, queries and kills node processes, and ensures that none outlives its test.

use super::{http_request, ports, secs, wait_for};
use orbweave_model::NodeId;
use orbweave_node::api::types::{InstanceView, Phase, Status, TicketRequest, TicketResponse};
use orbweave_node::api::{Client, ClientError, event::NodeEvent};
use orbweave_node::state_dir::StateDir;
use serde::de::DeserializeOwned;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The binary under test.
pub const ORBWEAVE: &str = env!("CARGO_BIN_EXE_orbweave");
/// Maximum time for a starting node to respond.
const START_TIME_MAX: Duration = secs(30);
/// Maximum run time of a command, after which it is considered hung.
const COMMAND_TIME_MAX: Duration = secs(900);
/// Number of lines of a node's log that a failed test prints.
const LOG_LINES_SHOWN: usize = 40;

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Asserts that the command succeeded, and returns its standard output.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{}\n{}", self.stderr, self.stdout);
        self.stdout
    }

    /// Asserts that the command failed without panicking, and returns its standard error.
    #[track_caller]
    pub fn failed(self) -> String {
        assert!(matches!(self.code, Some(1 | 2)), "{:?}\n{}\n{}", self.code, self.stderr, self.stdout);
        assert!(!self.stderr.contains("panicked"), "{}", self.stderr);
        self.stderr
    }

    pub fn json<T: DeserializeOwned>(self) -> T {
        let out = self.ok();
        serde_json::from_str(&out).unwrap_or_else(|e| panic!("{e}: {out}"))
    }
}

/// A node under test, with its state directory and process.
pub struct Node {
    pub name: String,
    /// The binary used for the node and for commands on its state directory.
    pub program: PathBuf,
    pub dir: StateDir,
    pub port: u16,
    pub client: Client,
    pub flags: Vec<String>,
    /// Path of libfaketime, and the offset in seconds that it applies to the clock of the node and its
    /// commands.
    pub clock: Option<(PathBuf, i64)>,
    log: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Prepares a node with a state directory under `root`, without starting it.
    pub fn new(root: &Path, name: &str, flags: &[&str]) -> Self {
        let dir = StateDir::locate(Some(root.join(name))).unwrap();
        Self {
            name: name.to_owned(),
            program: ORBWEAVE.into(),
            client: Client::new(&dir),
            dir,
            port: ports::allocate_four(),
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            clock: None,
            log: root.join(format!("{name}.log")),
            child: None,
        }
    }

    /// Returns the `XDG_CACHE_HOME` directory, which only the nodes of this mesh share.
    fn cache_home(&self) -> PathBuf {
        self.log.with_file_name("cache")
    }

    fn clock_variables(&self) -> Vec<(&str, String)> {
        let Some((library, shift)) = &self.clock else { return Vec::new() };
        vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME", format!("{shift:+}")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }

    /// Returns the directory in which the nodes of this mesh share compiled components.
    pub fn cache(&self) -> PathBuf {
        self.cache_home().join("orbweave/compiled")
    }

    /// Runs an `orbweave` command on the node's state directory.
    pub async fn run(&self, args: &[&str]) -> CommandOutput {
        let output = self.run_raw(args).await;
        CommandOutput {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Like `run`, but returns the raw output, which need not be text.
    pub async fn run_raw(&self, args: &[&str]) -> Output {
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("--dir").arg(self.dir.path()).args(args);
        command.env_remove("ORBWEAVE_DIR").env_remove("ORBWEAVE_ADMIN").stdin(Stdio::null());
        command.env_remove("CACHE_DIRECTORY").env("XDG_CACHE_HOME", self.cache_home());
        command.envs(self.clock_variables()).kill_on_drop(true);
        let output = tokio::time::timeout(COMMAND_TIME_MAX, command.output()).await;
        output.unwrap_or_else(|_| panic!("orbweave {args:?} hangs")).unwrap()
    }

    /// Deploys a manifest and waits until the workload is running.
    pub async fn deploy(&self, manifest: &str) {
        let name = manifest.lines().find_map(|line| line.strip_prefix("  name: ")).unwrap();
        let file = self.dir.path().join(format!("{name}.yaml"));
        std::fs::write(&file, manifest).unwrap();
        self.run(&["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "10m"]).await.ok();
    }

    /// Sets a secret.
    pub async fn set_secret(&self, name: &str, value: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{value}\n")).unwrap();
        self.run(&["secret", "set", name, "--file", file.path().to_str().unwrap()]).await.ok();
    }

    /// Builds a command that runs the node with the subcommand `args`, under the program `wrapper` if that is
    /// not empty.
    pub fn command(&self, wrapper: &[&str], args: &[&str]) -> Command {
        let mut argv = wrapper.iter().map(OsStr::new).chain([self.program.as_os_str()]);
        let mut command = Command::new(argv.next().unwrap());
        command.args(argv).arg("--dir").arg(self.dir.path()).args(args);
        command.arg(format!("--port={}", self.port)).args(&self.flags);
        command
    }

    /// Starts the node in the foreground with the subcommand `args`: `up`, or `join` with a ticket.
    pub fn spawn(&mut self, args: &[&str]) {
        let mut command = self.command(&[], args);
        command.args(["--listen", "127.0.0.1", "--no-mdns"]);
        self.spawn_command(command);
    }

    /// Starts the node with a custom command.
    pub fn spawn_command(&mut self, mut command: Command) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        command.env_remove("ORBWEAVE_DIR").env_remove("ORBWEAVE_ADMIN");
        command.env_remove("CACHE_DIRECTORY").env("XDG_CACHE_HOME", self.cache_home());
        command.envs(self.clock_variables()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    /// Returns the node's process ID, or 0 if it is not running.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().map_or(0, Child::id)
    }

    /// Waits until the node's admin API responds, and returns its status.
    pub async fn wait_until_ready(&mut self) -> Status {
        let Self { child, client, name, .. } = self;
        wait_for(&format!("a response from {name}"), START_TIME_MAX, async || {
            if let Some(exit_status) = child.as_mut().and_then(|c| c.try_wait().ok()?) {
                panic!("{name} exited unexpectedly: {exit_status}");
            }
            client.get::<Status>("/v1/status").await.ok()
        })
        .await
    }

    /// Waits until the node responds or exits, and returns whether it responds.
    pub async fn starts(&mut self) -> bool {
        let Self { child, client, name, .. } = self;
        wait_for(&format!("a response from {name}, or its exit"), START_TIME_MAX, async || {
            let has_exited = child.take_if(|child| child.try_wait().unwrap().is_some()).is_some();
            (has_exited || client.get::<Status>("/v1/status").await.is_ok()).then_some(!has_exited)
        })
        .await
    }

    /// Starts or restarts the node, and waits until it responds.
    pub async fn up(&mut self) -> Status {
        self.spawn(&["up"]);
        self.wait_until_ready().await
    }

    /// Waits until the node exits on its own with status 1, and returns its log.
    pub async fn wait_for_error_exit(&mut self, timeout: Duration) -> String {
        assert_eq!(self.wait_for_exit(timeout).await, Some(1));
        self.output()
    }

    /// Waits until the node exits, and returns its exit code, or `None` if a signal killed it.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Option<i32> {
        let child = self.child.as_mut().unwrap();
        let exit_status = wait_for("the node exits", timeout, async || child.try_wait().unwrap()).await;
        self.child = None;
        exit_status.code()
    }

    /// Returns everything that the node's foreground processes have written to standard error.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Sends a signal to the node, which may run in the foreground or in the background.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = self.child.as_ref().map(Child::id).or_else(|| self.dir.running_pid()).unwrap();
        let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends a GET request to the node's admin API, and panics if it fails.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        self.client.get(path).await.unwrap_or_else(|e| panic!("{}: GET {path}: {e}", self.name))
    }

    /// Submits a record. Returns the node's error if the record is rejected.
    pub async fn submit(&self, record: Vec<u8>) -> Result<(), String> {
        format_rejection(self.client.post_bytes("/v1/records", record.into()).await.map(drop))
    }

    /// Uploads a component.
    pub async fn upload(&self, component: &[u8]) -> Result<(), String> {
        format_rejection(self.client.post_bytes("/v1/blobs", component.to_vec().into()).await.map(drop))
    }

    /// Returns the node's events, oldest first.
    pub async fn events(&self) -> Vec<NodeEvent> {
        let Ok(mut lines) = self.client.lines("/v1/events?follow=false").await else { return Vec::new() };
        let mut events = Vec::new();
        while let Ok(Some(orbweave_node::api::client::Item::Value(event))) = lines.next().await {
            events.push(event);
        }
        events
    }

    /// Returns the sorted node IDs of the running replicas of `workload`, as seen by this node.
    pub async fn holders(&self, workload: &str) -> Vec<NodeId> {
        let instances: Vec<InstanceView> = self.client.get("/v1/instances").await.unwrap_or_default();
        let running = |i: &InstanceView| i.workload.as_str() == workload && i.phase == Phase::Running;
        let mut holders: Vec<_> = instances.iter().filter(|i| running(i)).filter_map(|i| i.node).collect();
        holders.sort_unstable();
        holders
    }

    /// Returns the address of the node's ingress.
    pub fn ingress(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Waits until a request for `host` succeeds, and returns the response body.
    pub async fn wait_for_response(&self, host: &str, timeout: Duration) -> String {
        let description = format!("a response from {host} through {}", self.name);
        wait_for(&description, timeout, async || {
            let response = http_request(self.ingress(), host, "/", "").await.ok()?;
            response.status.is_success().then(|| response.text())
        })
        .await
    }
}

fn format_rejection(result: Result<(), ClientError>) -> Result<(), String> {
    match result {
        Err(ClientError::Refused(refused)) => Err(format!("{}: {refused}", refused.status.as_u16())),
        Err(error) => panic!("{error}"),
        Ok(()) => Ok(()),
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        // Also kill a node that was started in the background.
        if let Some(pid) = self.dir.running_pid().filter(|_| self.dir.socket().exists()) {
            let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
            let runs =
                std::fs::read_link(format!("/proc/{}/exe", pid.map_or(0, |p| p.as_raw_nonzero().get())));
            if runs.is_ok_and(|exe| exe == self.program) {
                let _ = rustix::process::kill_process(pid.unwrap(), rustix::process::Signal::KILL);
            }
        }
        if std::thread::panicking() {
            let log = [&self.log, &self.dir.log()].map(|p| std::fs::read_to_string(p).unwrap_or_default());
            for text in log.iter().filter(|text| !text.is_empty()) {
                let lines: Vec<&str> = text.lines().collect();
                let from = lines.len().saturating_sub(LOG_LINES_SHOWN);
                eprintln!("--- the end of {}'s log\n{}", self.name, lines[from..].join("\n"));
            }
        }
    }
}

/// The nodes of one mesh. The first node is the founder.
pub struct Mesh {
    pub nodes: Vec<Node>,
    // Declared last, so that the directory is removed after the processes are killed.
    pub root: TempDir,
}

impl Mesh {
    /// Allocates directories and ports without starting any node.
    pub fn prepare(nodes: &[(&str, &[&str])]) -> Self {
        let root = tempfile::Builder::new().prefix("orbweave-test-").tempdir().unwrap();
        let nodes = nodes.iter().map(|(name, flags)| Node::new(root.path(), name, flags)).collect();
        Self { nodes, root }
    }

    /// Creates a mesh on the first node, joins the other nodes, and waits until all see each other.
    pub async fn start(nodes: &[(&str, &[&str])]) -> Self {
        let mut mesh = Self::prepare(nodes);
        mesh.init_and_join().await;
        mesh
    }

    /// Like `start`, for nodes that have already been prepared.
    pub async fn init_and_join(&mut self) {
        self.init().await;
        if self.nodes.len() > 1 {
            let ticket = self.ticket(self.nodes.len() as u32 - 1, secs(600)).await;
            for node in &mut self.nodes[1..] {
                let name = node.name.clone();
                node.spawn(&["join", &ticket, "--name", &name]);
            }
            for node in &mut self.nodes[1..] {
                node.wait_until_ready().await;
            }
            self.wait_until_connected(secs(60)).await;
        }
    }

    /// Joins the prepared node at `index` to the mesh.
    pub async fn join(&mut self, index: usize) {
        let (ticket, node) = (self.ticket(1, secs(600)).await, &mut self.nodes[index]);
        node.spawn(&["join", &ticket, "--name", &node.name.clone()]);
        node.wait_until_ready().await;
    }

    /// Creates the mesh and starts its first node.
    pub async fn init(&mut self) {
        let args = &mut self.nodes[0];
        let name = args.name.clone();
        args.run(&["init", "test", "--name", &name]).await.ok();
        args.up().await;
    }

    /// Creates a ticket on the founder.
    pub async fn ticket(&self, uses: u32, ttl: Duration) -> String {
        let request = TicketRequest { uses, ttl_ms: ttl.as_millis() as u64 };
        let response: TicketResponse = self.nodes[0].client.post("/v1/tickets", &request).await.unwrap();
        response.ticket
    }

    /// Waits until all running nodes see each other alive.
    pub async fn wait_until_connected(&self, timeout: Duration) {
        let running: Vec<&Node> = self.nodes.iter().filter(|n| n.child.is_some()).collect();
        for node in &running {
            wait_for(&format!("{} sees all", node.name), timeout, async || {
                let status: Status = node.client.get("/v1/status").await.ok()?;
                (status.members.alive as usize >= running.len()).then_some(())
            })
            .await;
        }
    }

    /// Returns the IDs of the nodes, in order.
    pub async fn ids(&self) -> Vec<NodeId> {
        let mut ids = Vec::new();
        for node in &self.nodes {
            ids.push(node.get::<Status>("/v1/status").await.node);
        }
        ids
    }

    /// Waits until every running node sees exactly `replicas` running replicas of `workload`, all on nodes in
    /// `among`.
    pub async fn wait_for_replicas(
        &self,
        workload: &str,
        replicas: usize,
        among: &[NodeId],
        timeout: Duration,
    ) {
        for node in self.nodes.iter().filter(|n| n.child.is_some()) {
            let description = format!("{} sees {replicas} replicas of {workload}", node.name);
            wait_for(&description, timeout, async || {
                let holders = node.holders(workload).await;
                (holders.len() == replicas && holders.iter().all(|h| among.contains(h))).then_some(())
            })
            .await;
        }
    }
}

/// Flips one bit in the middle of a file.
pub fn corrupt_file(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).unwrap();
    File::open(path).unwrap().sync_all().unwrap();
}
