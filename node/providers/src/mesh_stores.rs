//! The interface to the stores and containers that the mesh itself replicates.

use orbweave_model::uses::{MIRROR_SUFFIX, SHARED_STORE_ENTRY_NAME};
use orbweave_wasm::{Container, Store};
use std::sync::Arc;

/// Opens `mesh` stores and containers, which are stored on the mesh's nodes and shared by a workload's
/// replicas.
pub trait MeshStores: Send + Sync {
    /// Opens the named key-value store of a workload.
    fn open(&self, workload: &str, store: &str) -> Option<Arc<dyn Store>>;

    /// Opens the named object container of a workload.
    fn container(&self, workload: &str, container: &str) -> Option<Arc<dyn Container>>;

    /// Opens a connection to the SQLite database that is kept in a workload's store, such as `sqlite:default`.
    /// It is called on a guest's thread, so it must not block.
    #[doc(hidden)]
    fn sqlite(&self, _workload: &str, _store: &str) -> Option<Arc<dyn orbweave_sql::sqlite::Connection>> {
        None
    }
}

/// Returns the name under which the owner of a shared store has that store, or its mirror.
pub(crate) fn shared_entry_name(is_mirror: bool) -> String {
    format!("{SHARED_STORE_ENTRY_NAME}{}", if is_mirror { MIRROR_SUFFIX } else { "" })
}
