//! The node's state that `dev` keeps between runs, for a project with an SQLite database.

use super::node::STOP_TIMEOUT;
use orbweave_dir::{StateDir, StateDirError};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The directory in the project. It is hidden, so that neither builds nor static files include the node's keys.
pub(super) const DIR_NAME: &str = ".orbweave-dev";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A project's directory for the state of its node.
#[derive(Clone)]
pub(super) struct KeptState {
    dir: PathBuf,
}

impl KeptState {
    /// Prepares the state of the project in `project` for a run. Returns `None` if there is none and it is not
    /// `wanted`. With `reset`, first deletes the state of earlier runs.
    pub async fn open(project: &Path, is_wanted: bool, reset: bool) -> Result<Option<Self>, Failure> {
        let kept = Self { dir: project.join(DIR_NAME) };
        let state = StateDir::locate(Some(kept.state_path()))?;
        if state.path().is_dir() {
            // The node of a run that was killed exits a moment later.
            let started_at = Instant::now();
            let mut lock = state.lock();
            while matches!(lock, Err(StateDirError::InUse { .. })) && started_at.elapsed() < STOP_TIMEOUT {
                tokio::time::sleep(LOCK_POLL_INTERVAL).await;
                lock = state.lock();
            }
            let _lock = lock.map_err(|error| match error {
                StateDirError::InUse { .. } => {
                    Failure::new(format!("another `orbweave dev` is running in {}", project.display()))
                        .fix("stop it first")
                }
                other => other.into(),
            })?;
            if reset {
                fs::remove_dir_all(&kept.dir).map_err(|e| kept.failure("delete", &e))?;
            }
        }
        if !is_wanted && !state.path().is_dir() {
            return Ok(None);
        }
        state.create()?;
        fs::write(kept.dir.join(".gitignore"), "*\n").map_err(|e| kept.failure("write to", &e))?;
        // A node saves its flags, but those of `dev` last for one run.
        for settings in [state.settings(), state.last_settings()].iter().filter(|file| file.exists()) {
            fs::remove_file(settings).map_err(|e| kept.failure("write to", &e))?;
        }
        Ok(Some(kept))
    }

    /// Returns the node's state directory.
    pub fn state_path(&self) -> PathBuf {
        self.dir.join("state")
    }

    /// Returns the services that the previous run deployed. The manifest may no longer have them.
    pub fn services(&self) -> BTreeSet<WorkloadName> {
        let text = fs::read_to_string(self.dir.join("services")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    /// Records the services for the next run.
    pub fn save_services(&self, services: &BTreeSet<WorkloadName>) -> Result<(), Failure> {
        let text: String = services.iter().map(|name| format!("{name}\n")).collect();
        fs::write(self.dir.join("services"), text).map_err(|e| self.failure("write to", &e))
    }

    fn failure(&self, action: &str, error: &io::Error) -> Failure {
        Failure::new(format!("cannot {action} {}: {error}", self.dir.display()))
    }
}
