//! Connects this crate to `orbweave-providers`: the `mesh` provider, and the membership that provider swaps need.

use crate::databases::{DatabaseId, Databases};
use crate::driver::Host;
use crate::keyvalue::SharedStore;
use crate::objects::MeshContainer;
use futures::FutureExt;
use orbweave_core::Node;
use orbweave_core::migration::{Member, Writers};
use orbweave_providers::{MeshStores, Peers};
use orbweave_sql::sqlite::Connection;
use orbweave_wasm::{Container, Later, Store};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The `mesh` provider: the databases of a node, and the stores on which they run.
pub struct MeshProvider(pub Databases);

impl MeshStores for MeshProvider {
    fn open(&self, workload: &str, store: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(SharedStore::new(&self.0.stores, workload.parse().ok()?, store.to_owned())))
    }

    fn container(&self, workload: &str, container: &str) -> Option<Arc<dyn Container>> {
        Some(Arc::new(MeshContainer::new(&self.0.stores, workload.parse().ok()?, container.to_owned())))
    }

    fn sqlite(&self, workload: &str, store: &str) -> Option<Arc<dyn Connection>> {
        Some(self.0.connect(DatabaseId {
            workload: workload.parse().ok()?,
            store: store.to_owned(),
            is_read_only: false,
        }))
    }
}

/// Provides the identities of the nodes that take part in moving a store to another provider (backend).
pub struct ProviderSwapPeerLookup(pub Arc<dyn Host>);

impl ProviderSwapPeerLookup {
    fn query_node<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> Option<T> + Send + 'static,
    ) -> Later<T> {
        let host = Arc::clone(&self.0);
        async move {
            let (answer, answered) = oneshot::channel();
            host.inspect_node(Box::new(move |node| drop(answer.send(question(node))))).await;
            answered.await.ok().flatten().ok_or_else(|| "the node is stopping".to_owned())
        }
        .boxed()
    }
}

impl Peers for ProviderSwapPeerLookup {
    fn me(&self) -> Later<Member> {
        let host = Arc::clone(&self.0);
        self.query_node(move |node| {
            let (life, name) = (host.incarnation().ok()?, node.name(node.id()));
            Some(Member { node: node.id(), life, name, zone: node.zone().to_owned(), is_ready: false })
        })
    }

    fn writers(&self, workload: &str) -> Later<Writers> {
        let workload = workload.parse().ok();
        self.query_node(move |node| Some(node.writers(&workload?)))
    }
}
