//! The route table that the actor publishes.

use arc_swap::ArcSwap;
use orbweave_ingress::RouteTable;
use std::sync::Arc;
use tokio::sync::watch;

/// The current route table. Clones share it.
#[derive(Clone, Default)]
pub struct Routes {
    table: Arc<ArcSwap<RouteTable>>,
    version: watch::Sender<u64>,
}

impl Routes {
    pub fn current(&self) -> Arc<RouteTable> {
        self.table.load_full()
    }

    /// Subscribes to the table's version, which is 0 until the first table is set.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Replaces the table and notifies the subscribers.
    pub fn set(&self, routes: RouteTable) {
        self.table.store(Arc::new(routes));
        self.version.send_modify(|version| *version += 1);
    }
}
