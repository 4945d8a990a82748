//! The interface to the stores and containers that the mesh itself replicates.

use orbweave_wasm::{Container, Store};
use std::sync::Arc;

/// Opens `mesh` stores and containers, which are stored on the mesh's nodes and shared by a workload's
/// replicas.
pub trait MeshStores: Send + Sync {
    /// Opens the named key-value store of a workload.
    fn open(&self, workload: &str, store: &str) -> Option<Arc<dyn Store>>;

    /// Opens the named object container of a workload.
    fn container(&self, workload: &str, container: &str) -> Option<Arc<dyn Container>>;
}
