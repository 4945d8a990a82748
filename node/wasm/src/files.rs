//! File access for guests through `wasi:filesystem`: scratch directories, and assets bundled with the
//! component.
//!
//! wasmtime-wasi resolves paths and confines guests to their directories. This module adds limits on the
//! contents of scratch directories, the number of open files, and the host memory used for them.

mod assets;
mod migrations;
mod open;
mod own;
pub(crate) mod replica;
pub(crate) mod scratch;
mod site;
mod space;
mod task;

pub(crate) use assets::PackedAssets;
pub use assets::{AssetsError, pack_files};
pub use migrations::{MIGRATIONS_DIR, bundled_migrations};
pub use own::{OWN_MOUNTS_FILE, own_mounts};
pub(crate) use replica::ReplicaFiles;
pub use site::{SiteSettings, StaticSite};
pub use space::FileSpace;
pub use task::TaskFiles;

use std::sync::Arc;

/// Provides the file system configuration for one workload's guests.
pub trait Files: Send + Sync {
    /// Returns the current mounts. The same `Arc` is returned as long as they do not change.
    fn mounts(&self) -> Arc<Mounts>;
    /// Returns the directory on the node's disk in which the guests' files are stored.
    fn space(&self) -> Arc<FileSpace>;
}

/// The directories and files that are mounted in a guest, by absolute path. Build a value from
/// `Mounts::default()`, which mounts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Mounts {
    /// Writable directories. They start empty, except for copies of any assets under their paths.
    pub scratch: Vec<String>,
    /// Maximum total size of all scratch directories.
    pub scratch_bytes_max: u64,
    /// Read-only directories and files that are bundled with the component.
    pub assets: Vec<String>,
}

impl Mounts {
    /// Returns `true` if nothing is mounted.
    pub fn is_empty(&self) -> bool {
        self.scratch.is_empty() && self.assets.is_empty()
    }
}
