//! Runs a program under `wasmtime run`, as the reference.

use crate::RUN_TIME_MAX;
use crate::suite::{ProgramResult, TestCase, files_in};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The `wasmtime` executable.
pub struct Wasmtime {
    program: PathBuf,
    pub version: String,
}

impl Wasmtime {
    /// Finds the executable at `named`, or else on the PATH. Returns `None` if `named` is `None` and the PATH
    /// has none.
    pub fn find(named: Option<&Path>) -> Result<Option<Self>, Box<dyn Error>> {
        let program = named.unwrap_or(Path::new("wasmtime")).to_owned();
        match std::process::Command::new(&program).arg("--version").output() {
            Ok(output) => {
                let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
                Ok(Some(Self { program, version }))
            }
            Err(_) if named.is_none() => Ok(None),
            Err(e) => Err(format!("cannot run {}: {e}", program.display()).into()),
        }
    }

    pub async fn run(&self, case: &TestCase) -> Result<ProgramResult, String> {
        let mut command = Command::new(&self.program);
        command.arg("run");
        if !case.read()?.1 {
            command.args(["-Wcomponent-model-async", "-Sp3"]);
            command.args(case.proposals.iter().map(|proposal| format!("-S{proposal}")));
        }
        command.args(case.env.iter().map(|(name, value)| format!("--env={name}={value}")));
        // Use a copy, because programs modify their root directory.
        let root = tempfile::tempdir().map_err(|e| e.to_string())?;
        if let Some(dir) = &case.root {
            copy_dir(dir, root.path()).map_err(|e| e.to_string())?;
            command.arg(format!("--dir={}::/", root.path().display()));
        }
        command.arg(&case.wasm).args(&case.args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let run = async {
            let mut child = command.spawn()?;
            if let Some(mut stdin) = child.stdin.take() {
                // Ignore errors: a program need not read its input.
                let _ = stdin.write_all(case.stdin.as_bytes()).await;
            }
            child.wait_with_output().await
        };
        match tokio::time::timeout(RUN_TIME_MAX, run).await {
            Ok(Ok(output)) => {
                let status = output.status.code().ok_or("terminated by a signal")?;
                Ok(ProgramResult { status, stdout: output.stdout, stderr: output.stderr })
            }
            Ok(Err(e)) => Err(e.to_string()),
            Err(_) => Err(format!("timed out after {} s", RUN_TIME_MAX.as_secs())),
        }
    }
}

fn copy_dir(dir: &Path, to: &Path) -> std::io::Result<()> {
    for (path, bytes) in files_in(dir)? {
        let to = to.join(path);
        match bytes {
            None => std::fs::create_dir_all(&to)?,
            Some(bytes) => {
                to.parent().map_or(Ok(()), std::fs::create_dir_all)?;
                std::fs::write(&to, bytes)?;
            }
        }
    }
    Ok(())
}
