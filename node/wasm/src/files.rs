//! Files of guests, by `wasi:filesystem`: scratch folders, and what came with their component.
//!
//! wasmtime-wasi follows their paths and keeps them inside their folders. What is added here are bounds: on what a
//! scratch folder holds, on files that are open, and on what the host has in memory of them.

mod assets;
mod open;
pub(crate) mod replica;
pub(crate) mod scratch;
mod space;

pub(crate) use assets::Packed;
pub use assets::{AssetsError, pack_files};
pub(crate) use replica::ReplicaFiles;
pub use space::FileSpace;

use std::sync::Arc;

/// The files of one workload's guests.
pub trait Files: Send + Sync {
    /// What they find now. As long as that does not change, it is the same `Arc`.
    fn mounts(&self) -> Arc<Mounts>;
    /// Where the node keeps it.
    fn space(&self) -> Arc<FileSpace>;
}

/// What guests find, by absolute paths. Begin with the default, which is nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Mounts {
    /// Folders that they may write to, empty but for copies of the assets that lie in them.
    pub scratch: Vec<String>,
    /// The bytes that all of these may hold together.
    pub scratch_bytes_max: u64,
    /// Folders and files that came with the component, which they only read.
    pub assets: Vec<String>,
}

impl Mounts {
    /// Whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.scratch.is_empty() && self.assets.is_empty()
    }
}
