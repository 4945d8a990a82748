//! Containers of objects: in the mesh, in folders of the node, and in buckets that speak S3.

mod file_name;
mod folder;
mod parts;
mod s3;

use crate::connect::Exit;
use crate::limit;
use crate::mesh_stores::MeshStores;
use crate::tls::Tls;
use folder::{Folder, Location};
use orbweave_model::uses::{ContainerUse, SHARED_STORE};
use orbweave_wasm::Container;
pub use parts::PartSplitter;
pub(crate) use s3::Bucket;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// What the containers of all workloads share.
pub(crate) struct Blobs {
    /// Those that the node's operator allows, by name.
    folders: BTreeMap<String, Arc<Location>>,
    /// For the parts of objects that are in memory while they are sent.
    parts: Arc<Semaphore>,
}

impl Blobs {
    pub fn new(folders: BTreeMap<String, PathBuf>) -> Self {
        let folders = folders.into_iter().map(|(name, path)| (name, Location::new(path))).collect();
        Self { folders, parts: Arc::new(Semaphore::new(limit::PARTS_MAX)) }
    }

    /// None if the address is not one that this node can read.
    pub fn bucket(
        &self,
        name: &str,
        used: &ContainerUse,
        network: (&Arc<Exit>, &Arc<Tls>),
        secrets: &Path,
    ) -> Option<Bucket> {
        Bucket::new((name, used), network, secrets, &self.parts)
    }

    /// The containers that a manifest names, for one workload.
    pub fn granted(
        &self,
        uses: &BTreeMap<String, ContainerUse>,
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
        secrets: &Path,
        mesh: Option<&dyn MeshStores>,
    ) -> BTreeMap<String, Arc<dyn Container>> {
        let container = |name: &str, used: &ContainerUse| -> Option<Arc<dyn Container>> {
            if let Some(shared) = used.shared() {
                return mesh?.container(shared.owner().as_str(), SHARED_STORE);
            }
            if used.mesh.is_some() {
                return mesh?.container(&exit.workload, name);
            }
            if let Some(name) = &used.folder {
                let location = self.folders.get(name).cloned();
                return Some(Arc::new(Folder { name: name.clone(), location }));
            }
            // One that this node does not know is none: see `Containers::open`.
            let bucket = self.bucket(name, used, (exit, tls), secrets)?;
            Some(Arc::new(bucket))
        };
        uses.iter().filter_map(|(name, used)| Some((name.clone(), container(name, used)?))).collect()
    }
}
