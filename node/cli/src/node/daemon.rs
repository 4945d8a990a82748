//! `up -d`: runs the node as a child process in a new session, and waits until it is ready.
//!
//! Once the child is ready, it writes its status as one line to its standard output. If the pipe closes without
//! that line, the child has exited, and its log contains the reason.

use super::log;
use super::up::{put_in_order, told, warn_of_files};
use crate::args::ticket::TICKET_VARIABLE;
use crate::args::{NodeArgs, UpArgs};
use crate::output;
use orbweave_api::types::Status;
use orbweave_failure::Failure;
use orbweave_host::doctor::telemetry::SETTINGS_FINDING_CODES;
use orbweave_host::state_dir::{StateDir, io_error, last_words, membership};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Number of bytes shown from the end of the log when the node fails to start.
const LOG_TAIL_BYTES: u64 = 4 * 1024;

/// Starts the node in the background and returns once it is ready.
pub async fn run(dir: &StateDir, args: &UpArgs) -> Result<(), Failure> {
    membership::require_mesh(dir)?;
    membership::note_lost_store(dir);
    dir.create()?;
    orbweave_host::driver::room_to_start(dir.path()).map_err(Failure::new)?;
    // Fails if a node already runs in this directory. The child then acquires the lock and keeps it.
    let lock = dir.lock()?;
    put_in_order(dir, args).inspect_err(|failure| last_words::keep(dir, failure))?;
    drop(lock);
    let args = &args.node;
    // The child would write these warnings only to its log.
    warn_of_files(dir, args);
    let path = dir.log();
    let mut log = log::open(&path).map_err(io_error("write", &path))?;
    let log_offset = log.seek(SeekFrom::End(0)).map_err(io_error("write", &path))?;
    let mut child = spawn_node(dir, args, log)?;
    let status = read_child_status(&mut child).await;
    let findings = status.iter().flat_map(|status| &status.findings);
    findings
        .filter(|finding| SETTINGS_FINDING_CODES.contains(&&*finding.code))
        .for_each(|finding| output::warn(&finding.what));
    match status {
        Some(status) => output::print(&format!(
            "{}  process       {}\n  log           {}\n",
            told(&status),
            status.pid,
            dir.log().display()
        )),
        None => {
            let code = child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string());
            let log_tail = read_log_tail(dir, log_offset);
            let log_tail = if log_tail.is_empty() { String::new() } else { format!(":\n{log_tail}") };
            Err(Failure::new(format!("the node failed to start ({code}){log_tail}"))
                .fix(format!("the full log is in {}", dir.log().display())))
        }
    }
}

fn spawn_node(dir: &StateDir, args: &NodeArgs, log: File) -> Result<Child, Failure> {
    let program = std::env::current_exe()
        .map_err(|e| Failure::new(format!("cannot find the orbweave executable: {e}")))?;
    // The node has another working directory.
    let certificates = ["", "TRACES_", "METRICS_", "LOGS_"].into_iter().filter_map(|signal| {
        let name = format!("OTEL_EXPORTER_OTLP_{signal}CERTIFICATE");
        let path = std::path::absolute(std::env::var_os(&name)?).ok()?;
        Some((name, path))
    });
    Command::new(&program)
        .envs(certificates)
        .env_remove(TICKET_VARIABLE)
        .arg("--dir")
        .arg(dir.path())
        .args(["up", "--detached"])
        .args(args.to_args())
        // The node's working directory must not keep a file system from being unmounted.
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        .kill_on_drop(false)
        .spawn()
        .map_err(|e| Failure::new(format!("cannot start {}: {e}", program.display())))
}

async fn read_child_status(child: &mut Child) -> Option<Status> {
    let mut line = String::new();
    BufReader::new(child.stdout.take()?).read_line(&mut line).await.ok()?;
    serde_json::from_str(&line).ok()
}

/// Returns the log from byte `offset` onwards, limited to its last `LOG_TAIL_BYTES`.
fn read_log_tail(dir: &StateDir, offset: u64) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(dir.log())?;
        let end = file.seek(SeekFrom::End(0))?;
        // The node may have rotated the log.
        let offset = if offset > end { 0 } else { offset };
        file.seek(SeekFrom::Start(offset.max(end.saturating_sub(LOG_TAIL_BYTES))))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).trim_end().to_owned()
}

/// Reports readiness to the parent process and closes the pipe. Called in the child.
pub fn notify_parent_of_readiness(status: &Status) {
    let mut line = serde_json::to_vec(status).unwrap_or_default();
    line.push(b'\n');
    let mut out = std::io::stdout().lock();
    // The node keeps running even if the parent was interrupted.
    let _ = out.write_all(&line).and_then(|()| out.flush());
    drop(out);
    let _ = orbweave_platform::discard_stdout();
}
