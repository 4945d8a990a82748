//! Links that are emulated: said in a file, and read anew when that changes.

use crate::clock::wall_now;
use crate::inbox::ActorHandle;
use crate::journal::Fault;
use orbweave_core::Node;
use orbweave_input::manifest::{ManifestError, links};
use orbweave_links::{Member, Plan};
use orbweave_net::{EmulatedLinks, Net};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How often it is looked whether the file changed.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A file that says what a node's links are like.
#[derive(Debug, Clone)]
pub struct LinksFile {
    path: PathBuf,
    stamp: Stamp,
    plan: Plan,
}

/// What tells one state of a file from another.
type Stamp = Option<[u64; 4]>;

fn stamp(path: &Path) -> Stamp {
    let meta = std::fs::metadata(path).ok()?;
    Some([meta.ino(), meta.len(), meta.ctime().cast_unsigned(), meta.ctime_nsec().cast_unsigned()])
}

impl LinksFile {
    /// Reads it.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        let stamp = stamp(path);
        Ok(Self { path: path.to_owned(), stamp, plan: links::read(path)? })
    }

    /// Where it lies.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The links of this node.
    pub(crate) fn links_of(&self, node: &Node) -> EmulatedLinks {
        let me = Member { id: node.id(), name: node.name(node.id()) };
        EmulatedLinks::new(me, self.plan.clone(), wall_now())
    }

    /// Takes over what is written there from now on, until the node stops. What cannot be read changes
    /// nothing, nor does an empty file: many programs leave one for a moment before they write.
    pub(crate) async fn follow(mut self, actor: ActorHandle, net: Net, fault: Fault) {
        let Some(links) = net.emulated().cloned() else { return };
        loop {
            tokio::select! {
                () = sleep(LOOK_EVERY) => {}
                () = actor.stopped() => return,
            }
            links.out_of_contact().into_iter().for_each(|peer| net.hang_up(peer));
            let (path, before) = (self.path.clone(), self.stamp);
            let look = move || {
                let found = stamp(&path);
                let is_news = found != before && found.is_none_or(|[_, length, ..]| length > 0);
                is_news.then(|| (found, links::read(&path)))
            };
            let Ok(changed) = spawn_blocking(look).await else { return };
            let Some((found, read)) = changed else { continue };
            self.stamp = found;
            match read {
                Ok(plan) => {
                    tracing::info!("the links are as {} says now", self.path.display());
                    links.follow(plan);
                    fault.set(None);
                }
                Err(error) => {
                    tracing::warn!("the links stay as they were: {error}");
                    fault.set(Some(error.to_string()));
                }
            }
        }
    }
}

/// Tells emulated links who is who: they are told apart by names, and packets by addresses.
pub(crate) fn introduce_members(node: &Node, net: &Net) {
    let Some(links) = net.emulated() else { return };
    for member in node.members() {
        // Without a certificate it goes by its id, which is no name.
        let name = Some(&*member.name).filter(|name| *name != member.node.short());
        links.know(member.node, name, &member.info.socket_addresses());
    }
}
