//! Object containers stored in the mesh. [`orbweave_core::object`] makes the decisions; this module
//! implements file storage, transfers between nodes, and the task that repairs and deletes copies.
//!
//! Objects are plain files rather than iroh-blobs blobs, so each can be deleted individually and a full disk
//! cannot damage an index.

mod container;
mod download;
mod fetch;
mod index;
mod scrub;
mod serving;
mod sweep;
mod upload;
mod wire;

pub use container::MeshContainer;
