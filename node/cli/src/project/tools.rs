//! Runs the programs of a toolchain, and records which steps of a build are up to date.

use super::output_tail::OutputTail;
use crate::output;
use orbweave_failure::Failure;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs, io};
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

/// The directory of a project that contains the component, installed tools and intermediate files.
pub(super) const TARGET_DIR: &str = "target";
/// The advice when a compiler rejects the source.
pub(super) const FIX_ERRORS_ABOVE: &str = "correct the errors above; the previous component is unchanged";
/// Maximum time to read a program's output after it has exited. A daemon that it started may keep the pipe open.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a command, with its output on standard error. `if_missing` is the advice for a program that cannot be
/// started, and `if_failed` for one that fails.
pub(super) async fn run(command: &mut Command, if_missing: &str, if_failed: &str) -> Result<(), Failure> {
    wait_for(command, Stdout::Shown, if_missing, if_failed).await.map(drop)
}

/// Like [`run`], but returns the command's standard output.
pub(super) async fn read(
    command: &mut Command,
    if_missing: &str,
    if_failed: &str,
) -> Result<String, Failure> {
    wait_for(command, Stdout::Returned, if_missing, if_failed).await
}

/// The destination of a program's standard output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stdout {
    Shown,
    Returned,
}

async fn wait_for(
    command: &mut Command,
    stdout: Stdout,
    if_missing: &str,
    if_failed: &str,
) -> Result<String, Failure> {
    let program = PathBuf::from(command.as_std().get_program());
    let name = program.file_name().unwrap_or_default().display();
    let cannot_run = |e| Failure::new(format!("cannot run {}: {e}", program.display())).fix(if_missing);
    orbweave_platform::use_own_process_group(command);
    let tail = OutputTail::start_program();
    if tail.is_some() {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // Cargo prints no colours to a pipe by default.
        if output::colour_on_stderr() && env::var_os("CARGO_TERM_COLOR").is_none() {
            command.env("CARGO_TERM_COLOR", "always");
        }
    } else {
        command.stdout(if stdout == Stdout::Shown { Stdio::from(io::stderr()) } else { Stdio::piped() });
    }
    let mut child = command.stdin(Stdio::null()).kill_on_drop(true).spawn().map_err(cannot_run)?;
    let mut group = ProcessGroup { leader: child.id() };
    let forwarding = tail.map(|tail| {
        let (shown, errors) = (child.stdout.take_if(|_| stdout == Stdout::Shown), child.stderr.take());
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::join!(tail.clone().forward(shown), tail.forward(errors));
        }))
    });
    let output = child.wait_with_output().await;
    group.disarm();
    if let Some(forwarding) = forwarding {
        let _ = tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, forwarding).await;
    }
    let output = output.map_err(cannot_run)?;
    if !output.status.success() {
        return Err(Failure::new(format!("{name} failed ({})", output.status)).fix(if_failed));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Kills a program and its descendants when it is dropped.
struct ProcessGroup {
    leader: Option<u32>,
}

impl ProcessGroup {
    /// Forgets the process, whose id may be reused after it has exited.
    fn disarm(&mut self) {
        self.leader = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.leader {
            // The processes may have exited already.
            let _ = orbweave_platform::kill_process_group(leader);
        }
    }
}

/// Runs `step` unless `product` exists and the step has succeeded with the same `inputs` in the same `dir`.
/// Installed tools contain absolute paths, so a project that was moved installs them again.
pub(super) async fn run_if_changed(
    dir: &Path,
    name: &str,
    inputs: &[PathBuf],
    product: &Path,
    step: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(dir.as_os_str().as_encoded_bytes());
    for input in inputs {
        let bytes = fs::read(input).map_err(|e| file_failure("read", input, &e))?;
        hasher.update(blake3::hash(&bytes).as_bytes());
    }
    let (stamp, hash) = (dir.join(TARGET_DIR).join(format!(".{name}.done")), hasher.finalize().to_hex());
    if product.exists() && fs::read(&stamp).is_ok_and(|done| done == hash.as_bytes()) {
        return Ok(());
    }
    // An interrupted step must run again, even if the inputs change back.
    let record = |text: &str| fs::write(&stamp, text).map_err(|e| file_failure("write", &stamp, &e));
    record("")?;
    step.await?;
    record(hash.as_str())
}

/// Describes a failed operation on a file. `action` is a verb, such as "read".
pub(super) fn file_failure(action: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot {action} {}: {error}", path.display()))
}
