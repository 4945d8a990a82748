//! Builds a Python project with componentize-py, which is installed with the project's packages.

use super::tools::{self, FIX_ERRORS_ABOVE, TARGET_DIR};
use crate::output;
use orbweave_failure::Failure;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;

const INSTALL_PYTHON: &str = "install Python 3.10 or later with venv (on Debian: apt-get install python3-venv), \
    or set PYTHON to its path";
const PIN_COMPILER: &str = "add componentize-py to requirements.txt";
/// The interpreter's usual name, and the directory of a virtual environment that contains its programs.
const PLATFORM_NAMES: (&str, &str) = if cfg!(windows) { ("python", "Scripts") } else { ("python3", "bin") };

/// Builds `src/component.py` into `component`. Returns the time without installation.
pub(super) async fn build(dir: &Path, component: &Path) -> Result<Duration, Failure> {
    let (python, programs) = PLATFORM_NAMES;
    let venv = dir.join(TARGET_DIR).join("venv");
    let programs = venv.join(programs);
    let install = async {
        output::note("Installing the packages of requirements.txt into target/venv");
        let mut create = Command::new(std::env::var_os("PYTHON").unwrap_or_else(|| python.into()));
        tools::run(create.args(["-m", "venv", "--clear"]).arg(&venv), INSTALL_PYTHON, INSTALL_PYTHON).await?;
        let mut pip = Command::new(programs.join("pip"));
        pip.current_dir(dir).args(["install", "--disable-pip-version-check", "-r", "requirements.txt"]);
        let advice = "check requirements.txt, and that pip can reach its package index";
        tools::run(&mut pip, INSTALL_PYTHON, advice).await
    };
    tools::run_if_changed(dir, "venv", &[dir.join("requirements.txt")], &programs, install).await?;

    let started = Instant::now();
    // Python validates cached bytecode by size and time in seconds, so it can miss a quick edit.
    remove_bytecode(&dir.join("src"));
    let mut compiler = Command::new(programs.join("componentize-py"));
    compiler.current_dir(dir).env("VIRTUAL_ENV", &venv);
    compiler.args(["--quiet", "--wit-path", "wit", "componentize", "--python-path", "src", "component"]);
    tools::run(compiler.arg("--output").arg(component), PIN_COMPILER, FIX_ERRORS_ABOVE).await?;
    Ok(started.elapsed())
}

/// Removes the `__pycache__` directories below `dir`, without following symbolic links.
fn remove_bytecode(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name() == "__pycache__" {
            // A cache that cannot be removed is still valid in all but rare cases.
            let _ = std::fs::remove_dir_all(entry.path());
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_bytecode(&entry.path());
        }
    }
}
