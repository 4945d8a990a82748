//! Runs real nodes as `orbweave` processes on loopback, each with its own state directory. The processes are
//! killed when this program exits, for any reason.

use crate::wall_clock;
use orbweave_simnet::emulate::{Layout, Told};
use orbweave_simnet::schedule::Schedule;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

/// The range of ports that is searched for free ports for the nodes. It lies below the system's ephemeral
/// ports.
const PORT_SEARCH_RANGE: std::ops::Range<u16> = 12_000..31_000;
const PORTS_PER_NODE: u16 = 4;
/// Timeout for each step of starting the mesh, such as waiting for a node to see all members.
const MESH_STARTUP_STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two checks of an awaited condition.
pub const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of log lines shown for a node that exited unexpectedly.
const CRASH_LOG_LINES_SHOWN: usize = 5;
/// Maximum number of event lines queued for reading.
const QUEUED_EVENT_LINES_MAX: usize = 65_536;

/// A host of the scenario, run as a process.
struct HostProcess {
    name: String,
    port: u16,
    cli_flags: Vec<String>,
    child: Option<Child>,
    /// Whether the host's process is running. The thread that follows the host's events stops when this
    /// becomes false.
    is_up: Arc<AtomicBool>,
}

/// The processes of all hosts in a scenario.
pub struct Fleet {
    orbweave_path: PathBuf,
    hosts: Vec<HostProcess>,
    event_line_sender: SyncSender<(usize, String)>,
    event_line_receiver: Receiver<(usize, String)>,
    /// Collected events, each with its wall-clock time in milliseconds and its host index.
    pub timed_host_events: Vec<(u64, usize, Told)>,
    seed: u64,
    // Declared last, so that the directory is removed after the processes were killed.
    root_dir: TempDir,
}

impl Fleet {
    /// Creates a mesh on the first host and joins the other hosts to it. Spare hosts are then stopped.
    pub fn start(program: PathBuf, schedule: &Schedule, links: &Layout, seed: u64) -> Result<Self, String> {
        let root = tempfile::Builder::new().prefix("simnet-").tempdir().map_err(|e| e.to_string())?;
        let (line_sender, line_receiver) = sync_channel(QUEUED_EVENT_LINES_MAX);
        let mut fleet = Self {
            orbweave_path: program,
            hosts: Vec::new(),
            event_line_sender: line_sender,
            event_line_receiver: line_receiver,
            timed_host_events: Vec::new(),
            seed,
            root_dir: root,
        };
        fleet.apply_links(links)?;
        let mut spare = Vec::new();
        let first = find_free_port_range(schedule.host_names().len())?;
        for group in &schedule.hosts {
            for (k, name) in (0..).zip(group.names()) {
                let port = first + PORTS_PER_NODE * fleet.hosts.len() as u16;
                let mut flags: Vec<String> =
                    group.labels.iter().map(|(key, value)| format!("--label={key}={value}")).collect();
                flags.extend(
                    Some(group.zone_of(k))
                        .filter(|zone| !zone.is_empty())
                        .map(|zone| format!("--zone={zone}")),
                );
                flags.push(format!("--cpu={}m", group.cpu_milli.unwrap_or(8_000)));
                flags.push(format!("--instances={}", group.instances.unwrap_or(64)));
                flags.extend(group.power_milliwatt.map(|power| format!("--power={power}mW")));
                fleet.hosts.push(HostProcess {
                    name,
                    port,
                    cli_flags: flags,
                    child: None,
                    is_up: Arc::default(),
                });
                spare.push(group.spare);
            }
        }
        let founder = fleet.hosts[0].name.clone();
        fleet.run_command(0, &["init", "emulated", "--name", &founder])?;
        fleet.spawn_node(0, &["up"])?;
        fleet.wait_for_members(0, 1)?;
        let others: Vec<usize> = (1..fleet.hosts.len()).collect();
        if !others.is_empty() {
            let ticket = fleet.run_command(0, &["ticket", "create", "--uses", &others.len().to_string()])?;
            for &i in &others {
                let name = fleet.hosts[i].name.clone();
                fleet.spawn_node(i, &["join", ticket.trim(), "--name", &name])?;
            }
        }
        for i in 0..fleet.hosts.len() {
            fleet.wait_for_members(i, fleet.hosts.len())?;
        }
        for i in others {
            // Copy the keys so that operator commands work on every host.
            for key in ["publisher.key", "operator.key", "root.key"] {
                fs::copy(fleet.state_dir(0).join(key), fleet.state_dir(i).join(key))
                    .map_err(|e| format!("{key}: {e}"))?;
            }
        }
        (0..spare.len()).filter(|i| spare[*i]).for_each(|i| fleet.kill(i));
        Ok(fleet)
    }

    fn state_dir(&self, host: usize) -> PathBuf {
        self.root_dir.path().join(&self.hosts[host].name)
    }

    /// Returns the working directory in which commands run.
    pub fn root_dir(&self) -> &Path {
        self.root_dir.path()
    }

    /// Applies a new link layout by replacing the links file, which all nodes reload.
    pub fn apply_links(&self, links: &Layout) -> Result<(), String> {
        let (file, draft) = (self.links_file(), self.root_dir.path().join("links.draft"));
        let written = fs::write(&draft, links.to_toml(self.seed)?).and_then(|()| fs::rename(&draft, &file));
        written.map_err(|e| format!("cannot write {}: {e}", file.display()))
    }

    fn links_file(&self) -> PathBuf {
        self.root_dir.path().join("links.toml")
    }

    fn command_for_host(&self, host: usize) -> Command {
        orbweave_command(&self.orbweave_path, &self.state_dir(host), self.root_dir.path())
    }

    /// Runs a command on a host to completion and returns its standard output.
    pub fn run_command(&self, host: usize, args: &[&str]) -> Result<String, String> {
        let output = self.command_for_host(host).args(args).stdin(Stdio::null()).output();
        let output = output.map_err(|e| format!("cannot run {}: {e}", self.orbweave_path.display()))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!(
            "a command failed on host {}: `orbweave {}`: {}",
            self.hosts[host].name,
            args.join(" "),
            stderr.trim()
        ))
    }

    fn spawn_node(&mut self, host: usize, args: &[&str]) -> Result<(), String> {
        let HostProcess { name, port, cli_flags: flags, .. } = &self.hosts[host];
        let log =
            File::options().create(true).append(true).open(self.root_dir.path().join(format!("{name}.log")));
        let log = log.map_err(|e| format!("cannot write the log of {name}: {e}"))?;
        let mut command = self.command_for_host(host);
        command.args(args).args(flags).arg(format!("--port={port}")).arg("--links").arg(self.links_file());
        command.args(["--listen", "127.0.0.1", "--no-mdns"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child =
            command.spawn().map_err(|e| format!("cannot run {}: {e}", self.orbweave_path.display()))?;
        let is_up = Arc::new(AtomicBool::new(true));
        let follower = self.command_for_host(host);
        let (lines, follower_is_up) = (self.event_line_sender.clone(), is_up.clone());
        let follow = move || follow_events(follower, host, &lines, &follower_is_up);
        thread::Builder::new()
            .spawn(follow)
            .map_err(|e| format!("cannot spawn a thread to follow the node's events: {e}"))?;
        self.timed_host_events.push((wall_clock::unix_time_ms(), host, Told::Up));
        let host = &mut self.hosts[host];
        (host.child, host.is_up) = (Some(child), is_up);
        Ok(())
    }

    /// Restarts a host if it is stopped.
    pub fn restart(&mut self, host: usize) -> Result<(), String> {
        if self.hosts[host].child.is_some() { Ok(()) } else { self.spawn_node(host, &["up"]) }
    }

    /// Kills a host without warning.
    pub fn kill(&mut self, host: usize) {
        let Some(mut child) = self.hosts[host].child.take() else { return };
        self.timed_host_events.push((wall_clock::unix_time_ms(), host, Told::Killed));
        // Ignore errors: the process may already have exited.
        let _ = child.kill().and_then(|()| child.wait());
        self.hosts[host].is_up.store(false, Ordering::Relaxed);
    }

    /// Shuts a host down gracefully.
    pub fn stop_gracefully(&mut self, host: usize) -> Result<(), String> {
        if self.hosts[host].child.is_some() {
            self.run_command(host, &["down"])?;
            self.kill(host);
        }
        Ok(())
    }

    /// Suspends (SIGSTOP) or resumes (SIGCONT) a host's process.
    pub fn set_frozen(&self, host: usize, frozen: bool) {
        if let Some(child) = &self.hosts[host].child {
            let signal = if frozen { Signal::STOP } else { Signal::CONT };
            // The process may have just exited.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Returns `host` if it is running, or else the next running host, wrapping around.
    pub fn next_running_host(&self, host: usize) -> Option<usize> {
        let all = self.hosts.len();
        (host..all).chain(0..host).find(|i| self.hosts[*i].child.is_some())
    }

    /// Returns the indices of the stopped hosts.
    pub fn stopped_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|i| self.hosts[*i].child.is_none()).collect()
    }

    /// Collects the events that nodes have reported since the last call.
    pub fn collect_events(&mut self) {
        while let Ok((host, line)) = self.event_line_receiver.try_recv() {
            self.timed_host_events.extend(Told::read(&line).map(|(at_ms, event)| (at_ms, host, event)));
        }
    }

    /// Waits until a host responds and reports at least `nodes` members alive, including itself.
    fn wait_for_members(&mut self, host: usize, nodes: usize) -> Result<(), String> {
        let description = format!("{nodes} nodes to be alive in the view of {}", self.hosts[host].name);
        self.wait_until(&description, |fleet| {
            let status = fleet.run_command(host, &["status", "-o", "json"]).unwrap_or_default();
            let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
            status["members"]["alive"].as_u64().is_some_and(|alive| alive >= nodes as u64)
        })
    }

    fn wait_until(
        &mut self,
        description: &str,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let start = wall_clock::now();
        while !condition(self) {
            if let Some(ended) = self.describe_unexpected_exit() {
                return Err(ended);
            }
            if wall_clock::seconds_since(start) > MESH_STARTUP_STEP_TIMEOUT.as_secs_f64() {
                return Err(format!(
                    "timed out waiting for {description} after {} s",
                    MESH_STARTUP_STEP_TIMEOUT.as_secs()
                ));
            }
            wall_clock::sleep(CONDITION_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns an error message with the last log lines of a node that exited unexpectedly, if any did.
    fn describe_unexpected_exit(&mut self) -> Option<String> {
        let has_ended = |child: &mut Child| matches!(child.try_wait(), Ok(Some(_)));
        let index = self.hosts.iter_mut().position(|host| host.child.as_mut().is_some_and(has_ended))?;
        let name = &self.hosts[index].name;
        let log = fs::read_to_string(self.root_dir.path().join(format!("{name}.log"))).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = &lines[lines.len().saturating_sub(CRASH_LOG_LINES_SHOWN)..];
        Some(format!("{name} exited unexpectedly:\n{}", last.join("\n")))
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        (0..self.hosts.len()).for_each(|i| self.kill(i));
    }
}

/// Builds an `orbweave` command for the state directory `dir`. The process is killed when the thread that
/// spawned it exits.
fn orbweave_command(program: &Path, dir: &Path, root: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("--dir").arg(dir).current_dir(root).env("XDG_CACHE_HOME", root.join("cache"));
    command.env_remove("ORBWEAVE_DIR").env_remove("ORBWEAVE_ADMIN").env_remove("CACHE_DIRECTORY");
    #[allow(unsafe_code, reason = "the standard library has no other way to run code between fork and exec")]
    // SAFETY: the closure makes one system call, allocates nothing and touches no lock.
    unsafe {
        command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?));
    }
    command
}

/// Forwards a node's event lines until the node is killed. Retries while the node is not responding yet.
fn follow_events(
    mut orbweave: Command,
    host: usize,
    lines: &SyncSender<(usize, String)>,
    is_up: &AtomicBool,
) {
    orbweave.args(["events", "--follow", "-o", "json"]).stdin(Stdio::null()).stderr(Stdio::null());
    orbweave.stdout(Stdio::piped());
    while is_up.load(Ordering::Relaxed) {
        let Ok(mut child) = orbweave.spawn() else { return };
        let mut received_any = false;
        for line in
            child.stdout.take().into_iter().flat_map(|out| BufReader::new(out).lines()).map_while(Result::ok)
        {
            received_any = true;
            if lines.send((host, line)).is_err() {
                break;
            }
        }
        let _ = child.kill().and_then(|()| child.wait());
        if received_any {
            return;
        }
        wall_clock::sleep(CONDITION_POLL_INTERVAL);
    }
}

/// Returns the first port of a free range that is large enough for `nodes` nodes.
fn find_free_port_range(nodes: usize) -> Result<u16, String> {
    let wanted = PORTS_PER_NODE * nodes as u16;
    let range_count = (PORT_SEARCH_RANGE.end - PORT_SEARCH_RANGE.start) / wanted;
    let start = std::process::id() as u16 % range_count;
    let is_free = |port: u16| {
        let at = (Ipv4Addr::LOCALHOST, port);
        TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
    };
    (0..range_count)
        .map(|i| PORT_SEARCH_RANGE.start + (start + i) % range_count * wanted)
        .find(|&first| (first..first + wanted).all(is_free))
        .ok_or_else(|| {
            format!(
                "cannot find {wanted} consecutive free ports between {} and {}",
                PORT_SEARCH_RANGE.start, PORT_SEARCH_RANGE.end
            )
        })
}
