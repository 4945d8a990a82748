//! The node's contacts file, which is reloaded when it or its catalogue changes.

use super::file_watch::FileWatch;
use crate::clock::wall_now;
use crate::inbox::{ActorHandle, Report};
use crate::journal::SharedFailureReason;
use orbweave_core::Node;
use orbweave_core::contacts::ContactProfile;
use orbweave_core::link_plan::LinkPlan;
use orbweave_input::manifest::{ManifestError, contacts};
use orbweave_model::Now;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Interval at which the files are checked for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which changed files must stay the same before they are used. The beginning of a list of passes is
/// itself a valid plan.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// A file that describes when a node can be reached, and at which data rates.
#[derive(Debug, Clone)]
pub struct ContactsFile {
    path: PathBuf,
    watch: FileWatch,
    profile: ContactProfile,
}

impl ContactsFile {
    /// Reads and parses the file at `path`, and the catalogue that it refers to.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        let mut watch = FileWatch::default();
        let profile = read_watched(path, &mut watch)?;
        Ok(Self { path: path.to_owned(), watch, profile })
    }

    pub(crate) fn plan(&self) -> &LinkPlan {
        &self.profile.plan
    }

    /// Passes the file's content to a node that has just started.
    pub(crate) fn apply_to(&self, node: &mut Node, now: Now) {
        if let Err(error) = node.set_contact_profile(now, self.profile.clone(), self.watch.written_at()) {
            tracing::warn!("cannot use the contact plan in {}: {error}", self.path.display());
        }
    }

    /// Reloads the file whenever it changes, until the node stops. While the file is unusable, the previous
    /// plan stays in effect and `fault` holds the reason.
    pub(crate) async fn watch_for_changes(mut self, actor: ActorHandle, fault: SharedFailureReason) {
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
        let (reply, replied) = oneshot::channel();
        let report = Report::ContactsFileChanged(Box::new(profile), self.watch.written_at(), reply);
        actor.report_sender().send(report).await.ok()?;
        if let Err(error) = replied.await.ok()? {
            return Some(Err(format!("{path}: {error}")));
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
