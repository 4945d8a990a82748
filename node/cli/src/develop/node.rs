//! The temporary node of `dev`, which is this executable started again.
//!
//! The node holds a pipe from its parent. When the pipe closes, the node deletes its state and exits, so it
//! also cleans up after a parent that was killed. State that is kept lies behind a symbolic link, so it survives,
//! and the path of the node's socket stays short.

use super::kept::KeptState;
use crate::args::parse;
use crate::node::start;
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};

const DIR_PREFIX: &str = "orbweave-dev-";
const STATE_DIR_NAME: &str = "state";
const LOG_FILE_NAME: &str = "node.log";
/// The variables of the user's own nodes that also apply to the temporary one. Others could expose it, or make
/// it join a mesh.
const INHERITED_VARIABLES: [&str; 2] = ["ORBWEAVE_CACHE", "ORBWEAVE_LOG"];
/// The delay starts again with each run, so with its default, short runs would never remove old builds.
const KEPT_RECLAIM_DELAY: (&str, &str) = ("ORBWEAVE_RECLAIM_AFTER", "1m");
/// Number of attempts to start, because another process can take a port between its choice and its use.
const START_ATTEMPTS: u32 = 5;
/// Number of attempts to delete the state, because the node's threads may still create files.
const REMOVE_ATTEMPTS: u32 = 10;
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of lines of the node's log that are shown if the node exits.
const LOG_LINES_SHOWN: usize = 10;

/// A temporary node that is running.
pub(super) struct TemporaryNode {
    /// The node's state directory.
    pub dir: StateDir,
    /// The address of the node's HTTP ingress.
    pub ingress: SocketAddr,
    process: Child,
    lifeline: Option<ChildStdin>,
    root: TempDir,
}

impl TemporaryNode {
    /// Starts a node for the project in `project` with the additional `flags`, and waits until its admin API responds.
    pub async fn start(
        project: &Path,
        kept: Option<&KeptState>,
        flags: &[OsString],
    ) -> Result<Self, Failure> {
        let mut attempt = 1;
        loop {
            let mut node = Self::spawn(project, kept, flags)?;
            let client = Client::new(&node.dir);
            let ready = async {
                while client.get::<Status>("/v1/status").await.is_err() {
                    tokio::time::sleep(START_POLL_INTERVAL).await;
                }
            };
            let failure = tokio::select! {
                () = ready => None,
                failure = node.exited() => Some(failure),
            };
            match failure {
                None => return Ok(node),
                Some(failure)
                    if attempt < START_ATTEMPTS && failure.message().contains("cannot listen on") =>
                {
                    attempt += 1
                }
                Some(failure) => return Err(failure),
            }
        }
    }

    fn spawn(project: &Path, kept: Option<&KeptState>, flags: &[OsString]) -> Result<Self, Failure> {
        let root = tempfile::Builder::new().prefix(DIR_PREFIX).tempdir().map_err(|e| {
            Failure::new(format!("cannot create a directory for the temporary node: {e}"))
                .fix("set TMPDIR to a writable directory")
        })?;
        let dir = StateDir::locate(Some(root.path().join(STATE_DIR_NAME)))?;
        let failed = |e: io::Error| Failure::new(format!("cannot start the temporary node: {e}"));
        if let Some(kept) = kept {
            orbweave_platform::symlink_dir(kept.state_path(), dir.path()).map_err(failed)?;
        }
        let (ingress, mesh) = free_addresses().map_err(failed)?;
        let mut command = own_command();
        command
            .args(["dev", "--temporary-node"])
            .arg(root.path())
            .args(["--", "--found=dev", "--name=dev", "--listen=127.0.0.1", "--no-mdns"])
            .args([format!("--http-address={ingress}"), format!("--mesh-address={mesh}")])
            .arg("--trusted-proxy=127.0.0.1")
            .args(flags)
            .env(orbweave_wasm::SOURCE_LINES_VARIABLE, "1")
            .env(orbweave_wasm::PROJECT_VARIABLE, project)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(root.path().join(LOG_FILE_NAME)).map_err(failed)?);
        command.envs(kept.map(|_| KEPT_RECLAIM_DELAY));
        orbweave_platform::use_own_process_group(&mut command);
        let mut process = command.spawn().map_err(failed)?;
        Ok(Self { dir, ingress, lifeline: process.stdin.take(), process, root })
    }

    /// Completes when the node exits by itself, with an error that quotes its log.
    pub async fn exited(&mut self) -> Failure {
        let status = self.process.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string());
        let log = fs::read(self.root.path().join(LOG_FILE_NAME)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let mut lines: Vec<&str> = log.lines().rev().take(LOG_LINES_SHOWN).collect();
        lines.reverse();
        Failure::new(format!(
            "the temporary node stopped ({status}); its log ends with:\n  {}",
            lines.join("\n  ")
        ))
    }

    /// Stops the node and deletes its state, unless that is kept.
    pub async fn stop(mut self) {
        drop(self.lifeline.take());
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait()).await.is_err() {
            let _ = self.process.kill().await;
        }
    }
}

/// Returns a command that runs this executable, without the variables that select or configure a node.
pub(super) fn own_command() -> Command {
    let mut command = Command::new(orbweave_platform::own_program());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("ORBWEAVE_") && !INHERITED_VARIABLES.contains(&&*text) {
            command.env_remove(&name);
        }
    }
    command.env_remove("NOTIFY_SOCKET").kill_on_drop(true);
    command
}

/// Returns free loopback addresses for the ingress (TCP) and the mesh (UDP, and TCP if that is free too).
fn free_addresses() -> io::Result<(SocketAddr, SocketAddr)> {
    let (ingress, mesh) =
        (TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
    Ok((ingress.local_addr()?, mesh.local_addr()?))
}

/// Runs the node in this process until standard input closes, and then deletes `root`.
pub(super) async fn run_as_child(root: &Path, flags: Vec<OsString>) -> Result<(), Failure> {
    if !root.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIR_PREFIX)) {
        return Err(Failure::new("--temporary-node is internal to `orbweave dev`").fix("omit the flag"));
    }
    let argv: Vec<OsString> = ["orbweave".into(), "start".into()].into_iter().chain(flags).collect();
    let line = parse::parse_args(&argv).unwrap_or_else(|error| error.exit());
    let crate::args::line::Command::Start(args) = line.command else {
        return Err(Failure::new("the flags after `--` are not flags of a node"));
    };
    let dir = StateDir::locate(Some(root.join(STATE_DIR_NAME)))?;
    let parent_exit = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
    tokio::select! {
        result = start::run(dir.clone(), *args) => return result,
        _ = parent_exit => {}
    }
    // The node's threads keep its database open until the process exits, so the next run must wait until then.
    std::mem::forget(dir.lock());
    for _ in 0..REMOVE_ATTEMPTS {
        if fs::remove_dir_all(root).is_ok() {
            break;
        }
    }
    Ok(())
}
