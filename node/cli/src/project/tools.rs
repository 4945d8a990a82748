//! Runs the programs of a toolchain, and records which steps of a build are up to date.

use orbweave_failure::Failure;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};
use tokio::process::Command;

/// The directory of a project that contains the component, installed tools and intermediate files.
pub(super) const TARGET_DIR: &str = "target";
/// The advice when a compiler rejects the source.
pub(super) const FIX_ERRORS_ABOVE: &str = "correct the errors above; the previous component is unchanged";

/// Runs a command, with its output on standard error. `if_missing` is the advice for a program that cannot be
/// started, and `if_failed` for one that fails.
pub(super) async fn run(command: &mut Command, if_missing: &str, if_failed: &str) -> Result<(), Failure> {
    wait_for(command.stdout(io::stderr()), if_missing, if_failed).await.map(drop)
}

/// Like [`run`], but returns the command's standard output.
pub(super) async fn read(
    command: &mut Command,
    if_missing: &str,
    if_failed: &str,
) -> Result<String, Failure> {
    wait_for(command.stdout(Stdio::piped()), if_missing, if_failed).await
}

async fn wait_for(command: &mut Command, if_missing: &str, if_failed: &str) -> Result<String, Failure> {
    let program = PathBuf::from(command.as_std().get_program());
    let name = program.file_name().unwrap_or_default().display();
    let cannot_run = |e| Failure::new(format!("cannot run {}: {e}", program.display())).fix(if_missing);
    orbweave_platform::use_own_process_group(command);
    let child = command.stdin(Stdio::null()).kill_on_drop(true).spawn().map_err(cannot_run)?;
    let mut group = ProcessGroup { leader: child.id() };
    let output = child.wait_with_output().await;
    group.disarm();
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
