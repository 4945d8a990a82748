//! The node's contacts file, which is reloaded when it or its catalogue changes.

use super::file_watch::FileWatch;
use crate::clock::wall_now;
use crate::inbox::{ActorHandle, SubmitError};
use crate::journal::SharedFailureReason;
use orbweave_core::Node;
use orbweave_core::contacts::ContactProfile;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::link_plan::LinkPlan;
use orbweave_dir::StateDir;
use orbweave_input::manifest::{ManifestError, contacts};
use orbweave_model::{Now, Wall, wire};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// Interval at which the files are checked for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which changed files must stay the same before they are used. The beginning of a list of passes is
/// itself a valid plan.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

const COPY_FILE_NAME: &str = "contacts.last";

/// The path of a contacts file, the time at which it was written, and its content.
type LastValid = (String, Wall, ContactProfile);

/// A file that describes when a node can be reached, and at which data rates.
#[derive(Debug, Clone)]
pub struct ContactsFile {
    path: PathBuf,
    watch: FileWatch,
    profile: ContactProfile,
    written_at: Wall,
    /// The file that keeps the last valid content.
    copy: Option<PathBuf>,
    /// Set if `profile` is from that copy, because the file is unusable.
    error: Option<String>,
}

impl ContactsFile {
    /// Reads and parses the file at `path`, and the catalogue that it refers to.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        let mut watch = FileWatch::default();
        let profile = read_watched(path, &mut watch)?;
        Ok(Self {
            path: path.to_owned(),
            written_at: watch.written_at(),
            watch,
            profile,
            copy: None,
            error: None,
        })
    }

    /// Like [`Self::read`]. If a file that the node has used before is unusable, returns its last valid content.
    #[doc(hidden)]
    pub fn read_or_last(path: &Path, dir: &StateDir) -> Result<Self, ManifestError> {
        let (mut watch, copy) = (FileWatch::default(), dir.path().join(COPY_FILE_NAME));
        let (profile, written_at, error) = match read_watched(path, &mut watch) {
            Ok(profile) => (profile, watch.written_at(), None),
            Err(error) => {
                let last =
                    std::fs::read(&copy).ok().and_then(|bytes| minicbor::decode::<LastValid>(&bytes).ok());
                let Some((_, written_at, profile)) = last.filter(|(of, ..)| *of == path.to_string_lossy())
                else {
                    return Err(error);
                };
                (profile, written_at, Some(error.to_string()))
            }
        };
        Ok(Self { path: path.to_owned(), watch, profile, written_at, copy: Some(copy), error })
    }

    /// Keeps the content for a start at which the file is unusable.
    async fn save_copy(&self, profile: ContactProfile, written_at: Wall) {
        let Some(copy) = self.copy.clone() else { return };
        let bytes =
            wire::encode::<LastValid>(&(self.path.to_string_lossy().into_owned(), written_at, profile));
        let save = move || StateDir::locate(copy.parent().map(Path::to_owned))?.write(&copy, &bytes);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            tracing::warn!("cannot keep a copy of the contact plan: {error}");
        }
    }

    /// Returns the plan.
    #[doc(hidden)]
    pub fn plan(&self) -> &LinkPlan {
        &self.profile.plan
    }

    /// Passes the file's content to a node that has just started. The actor logs a refusal.
    pub(crate) fn apply_to(&self, node: &mut Node, now: Now) {
        let (profile, written_at) = (Box::new(self.profile.clone()), self.written_at);
        node.handle_input(now, Input::ContactProfile { id: CommandId(0), profile, written_at });
    }

    /// Reloads the file whenever it changes, until the node stops. While the file is unusable, the previous
    /// plan stays in effect and `fault` holds the reason.
    pub(crate) async fn watch_for_changes(mut self, actor: ActorHandle, fault: SharedFailureReason) {
        match &self.error {
            Some(error) => {
                tracing::warn!("cannot read the contact plan, so the previous one stays in effect: {error}")
            }
            None => self.save_copy(self.profile.clone(), self.written_at).await,
        }
        fault.set(self.error.take());
        while timeout(FILE_POLL_INTERVAL, actor.wait_until_stopped()).await.is_err() {
            let path = self.path.clone();
            let read = move |watch: &mut FileWatch| read_watched(&path, watch);
            let result = match self.watch.reload_if_changed(QUIET_PERIOD, read).await {
                Some(Ok(profile)) => self.send(&actor, profile).await,
                Some(Err(error)) => Some(Err(error.to_string())),
                None => None,
            };
            let Some(result) = result else { continue };
            if let Err(error) = &result {
                tracing::warn!(
                    "cannot reload the contact plan, so the previous one stays in effect: {error}"
                );
            }
            fault.set(result.err());
        }
    }

    /// Passes a reloaded profile to the node. Returns `None` if the node has stopped.
    async fn send(&self, actor: &ActorHandle, profile: ContactProfile) -> Option<Result<(), String>> {
        let (path, remarks) = (self.path.display(), contacts::remarks(&profile.plan, wall_now()));
        let (accepted, profile, written_at) = (profile.clone(), Box::new(profile), self.watch.written_at());
        match actor.run_command(move |id| Input::ContactProfile { id, profile, written_at }).await {
            Ok(()) => self.save_copy(accepted, written_at).await,
            Err(SubmitError::Stopping) => return None,
            Err(SubmitError::Refused(error)) => return Some(Err(format!("{path}: {error}"))),
        }
        tracing::info!("reloaded the contact plan from {path}");
        for remark in remarks {
            tracing::warn!("{path}: {remark}");
        }
        Some(Ok(()))
    }
}

fn read_watched(path: &Path, watch: &mut FileWatch) -> Result<ContactProfile, ManifestError> {
    watch.add(path);
    if let Some(catalogue) = contacts::catalogue_path(path) {
        watch.add(&catalogue);
    }
    contacts::read_profile(path)
}
