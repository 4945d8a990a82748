//! Object containers, backed by the mesh, a local directory or an S3 bucket.

mod directory;
mod file_name;
mod parts;
mod s3;

use crate::connect::WorkloadEgress;
use crate::limit;
use crate::mesh_stores::{MeshStores, shared_entry_name};
use crate::tls::TlsClient;
use directory::{DirContainer, OperatorAllowedDir};
use orbweave_model::uses::ContainerUse;
use orbweave_wasm::Container;
pub use parts::UploadPartReader;
pub(crate) use s3::BucketClient;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The state shared by the containers of all workloads.
pub(crate) struct ContainerBackends {
    /// The directories that the node's operator allows, by name.
    allowed_dirs_by_name: BTreeMap<String, Arc<OperatorAllowedDir>>,
    /// Permits that limit the number of upload parts buffered in memory.
    upload_part_permits: Arc<Semaphore>,
}

impl ContainerBackends {
    pub fn new(dirs: BTreeMap<String, PathBuf>) -> Self {
        let dirs = dirs.into_iter().map(|(name, path)| (name, OperatorAllowedDir::new(path))).collect();
        Self { allowed_dirs_by_name: dirs, upload_part_permits: Arc::new(Semaphore::new(limit::PARTS_MAX)) }
    }

    /// Creates a client for a container's bucket. Returns `None` if this node cannot parse its address.
    pub fn open_bucket(
        &self,
        name: &str,
        used: &ContainerUse,
        network: (&Arc<WorkloadEgress>, &Arc<TlsClient>),
        secrets: &Path,
    ) -> Option<BucketClient> {
        BucketClient::new((name, used), network, secrets, &self.upload_part_permits)
    }

    /// Opens an allowed directory. If the node has none with this name, every operation fails.
    pub fn open_dir(&self, name: &str) -> Arc<dyn Container> {
        let allowed_dir = self.allowed_dirs_by_name.get(name).cloned();
        Arc::new(DirContainer { dir_name: name.to_owned(), allowed_dir })
    }

    /// Opens the containers that a workload's manifest declares.
    pub fn open_containers(
        &self,
        uses: &BTreeMap<String, ContainerUse>,
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
        secrets: &Path,
        mesh: Option<&dyn MeshStores>,
    ) -> BTreeMap<String, Arc<dyn Container>> {
        let container = |name: &str, used: &ContainerUse| -> Option<Arc<dyn Container>> {
            if let Some(shared) = used.shared_store_name() {
                return mesh?
                    .container(shared.owner_workload().as_str(), &shared_entry_name(used.is_mirror()));
            }
            if used.mesh.is_some() {
                return mesh?.container(&egress.workload_name, name);
            }
            if let Some(name) = &used.folder {
                return Some(self.open_dir(name));
            }
            // A container of a type that this node does not support is omitted: see `Containers::open`.
            let bucket = self.open_bucket(name, used, (egress, tls), secrets)?;
            Some(Arc::new(bucket))
        };
        uses.iter().filter_map(|(name, used)| Some((name.clone(), container(name, used)?))).collect()
    }
}
