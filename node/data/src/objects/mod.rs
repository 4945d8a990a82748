//! Containers of objects. [`orbweave_core::object`] decides; this module has the files, the transfers between
//! nodes, and the task that repairs and deletes.
//!
//! Objects are plain files rather than iroh-blobs blobs: each is deleted individually, and a full disk cannot
//! damage an index.

mod container;
mod download;
mod fetch;
mod index;
mod serving;
mod sweep;
mod upload;
mod wire;

pub use container::MeshContainer;
