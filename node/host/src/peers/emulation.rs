//! Link emulation, configured by a file that is reloaded when it changes.

use crate::clock::wall_now;
use crate::inbox::ActorHandle;
use crate::journal::SharedFailureReason;
use orbweave_core::Node;
use orbweave_input::manifest::{ManifestError, links};
use orbweave_links::{Member, Plan};
use orbweave_net::{EmulatedLinks, Net};
use orbweave_platform::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Interval at which the link emulation file is checked for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A file that describes a node's emulated links.
#[derive(Debug, Clone)]
pub struct LinksFile {
    path: PathBuf,
    last_read_metadata: FileChangeMetadata,
    link_plan: Plan,
}

/// File metadata that is used to detect changes: inode, length and change time.
type FileChangeMetadata = Option<[u64; 4]>;

fn read_file_change_metadata(path: &Path) -> FileChangeMetadata {
    let meta = std::fs::metadata(path).ok()?;
    Some([meta.ino(), meta.len(), meta.ctime().cast_unsigned(), meta.ctime_nsec().cast_unsigned()])
}

impl LinksFile {
    /// Reads and parses the file at `path`.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        let stamp = read_file_change_metadata(path);
        Ok(Self { path: path.to_owned(), last_read_metadata: stamp, link_plan: links::read(path)? })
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
            let (path, before) = (self.path.clone(), self.last_read_metadata);
            let reload = move || {
                let found = read_file_change_metadata(&path);
                let is_updated = found != before && found.is_none_or(|[_, length, ..]| length > 0);
                is_updated.then(|| (found, links::read(&path)))
            };
            let Ok(changed) = spawn_blocking(reload).await else { return };
            let Some((found, read)) = changed else { continue };
            self.last_read_metadata = found;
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
