//! Link emulation, configured by a file that is reloaded when it changes.

use super::file_watch::FileWatch;
use crate::clock::wall_now;
use crate::inbox::ActorHandle;
use crate::journal::SharedFailureReason;
use orbweave_core::Node;
use orbweave_input::manifest::{ManifestError, links};
use orbweave_links::{Member, Plan};
use orbweave_net::{EmulatedLinks, Net};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

/// Interval at which the link emulation file is checked for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A file that describes a node's emulated links.
#[derive(Debug, Clone)]
pub struct LinksFile {
    path: PathBuf,
    watch: FileWatch,
    link_plan: Plan,
}

impl LinksFile {
    /// Reads and parses the file at `path`.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        let mut watch = FileWatch::default();
        watch.add(path);
        Ok(Self { path: path.to_owned(), watch, link_plan: links::read(path)? })
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the emulated links of the given node.
    pub(crate) fn create_emulated_links(&self, node: &Node) -> EmulatedLinks {
        let me = Member { id: node.id(), name: node.name(node.id()) };
        EmulatedLinks::new(me, self.link_plan.clone(), wall_now())
    }

    /// Reloads the link emulation file whenever it changes, until the node stops. Ignores an unreadable file,
    /// and also an empty file, because many programs truncate a file before they write it.
    pub(crate) async fn watch_for_changes(
        mut self,
        actor: ActorHandle,
        net: Net,
        fault: SharedFailureReason,
    ) {
        let Some(links) = net.emulated().cloned() else { return };
        loop {
            tokio::select! {
                () = sleep(FILE_POLL_INTERVAL) => {}
                () = actor.wait_until_stopped() => return,
            }
            links.out_of_contact().into_iter().for_each(|peer| net.hang_up(peer));
            let path = self.path.clone();
            let reload = move |watch: &mut FileWatch| {
                watch.add(&path);
                (!watch.has_empty_file()).then(|| links::read(&path))
            };
            let Some(Some(read)) = self.watch.reload_if_changed(Duration::ZERO, reload).await else {
                continue;
            };
            match read {
                Ok(plan) => {
                    tracing::info!("reloaded the emulated links from {}", self.path.display());
                    links.follow(plan);
                    fault.set(None);
                }
                Err(error) => {
                    tracing::warn!(
                        "cannot reload the emulated links, so the previous ones stay in effect: {error}"
                    );
                    fault.set(Some(error.to_string()));
                }
            }
        }
    }
}

/// Registers the members' names and addresses with the link emulator, which identifies links by name and
/// packets by address.
pub(crate) fn register_emulated_members(node: &Node, net: &Net) {
    let Some(links) = net.emulated() else { return };
    for member in node.members() {
        // A member without a certificate is shown by its ID, which is not a name.
        let name = Some(&*member.name).filter(|name| *name != member.node.short());
        links.know(member.node, name, &member.info.socket_addresses());
    }
}
