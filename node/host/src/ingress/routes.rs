//! The route table that the actor publishes.

use arc_swap::ArcSwap;
use orbweave_ingress::RouteTable;
use std::sync::Arc;
use tokio::sync::watch;

/// A handle to the node's current route table. Clones share the table.
#[derive(Clone, Default)]
pub struct SharedRouteTable {
    table: Arc<ArcSwap<RouteTable>>,
    version_sender: watch::Sender<u64>,
}

impl SharedRouteTable {
    pub fn current(&self) -> Arc<RouteTable> {
        self.table.load_full()
    }

    /// Subscribes to the route table's version number, which is 0 until the first table is set.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.version_sender.subscribe()
    }

    /// Replaces the route table and notifies the subscribers.
    pub fn set(&self, routes: RouteTable) {
        self.table.store(Arc::new(routes));
        self.version_sender.send_modify(|version| *version += 1);
    }
}
