//! The interface to the stores and containers that the mesh itself replicates.

use orbweave_wasm::{Container, Store};
use std::sync::Arc;

/// The stores and containers that nodes of the mesh keep, and the replicas of a workload share.
pub trait MeshStores: Send + Sync {
    /// A workload's store of this name.
    fn open(&self, workload: &str, store: &str) -> Option<Arc<dyn Store>>;

    /// A workload's container of objects of this name.
    fn container(&self, workload: &str, container: &str) -> Option<Arc<dyn Container>>;
}
