//! The boundary between the store drivers and the node that runs them.

use crate::files::Files;
use futures::future::BoxFuture;
use orbweave_core::Node;
use orbweave_core::durability::StoreError;
use orbweave_core::register::{StoreOutcome, StoreRequest};
use orbweave_model::{NodeId, UploadId, Wall};
use orbweave_net::Net;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A read of the node's state.
pub type Question = Box<dyn FnOnce(&Node) + Send>;

/// An operation for the core.
#[derive(Debug)]
pub struct Operation {
    /// The store and what to do with it.
    pub request: StoreRequest,
    /// For [`Node::finish_upload`]: the nodes on which the upload is durable.
    pub holders: Option<Vec<NodeId>>,
}

/// The running node.
pub trait Host: Send + Sync + 'static {
    /// Queues a question, which runs between two inputs. A stopping node drops it.
    fn inspect(&self, question: Question) -> BoxFuture<'_, ()>;
    /// Runs an operation.
    fn operate(&self, operation: Operation) -> BoxFuture<'_, Result<StoreOutcome, StoreError>>;
    /// The operating system's clock.
    fn wall(&self) -> Wall;
    /// A random id.
    fn upload_id(&self) -> std::io::Result<UploadId>;
    /// A random number that identifies this process among the writers of a store.
    fn incarnation(&self) -> std::io::Result<u64>;
}

/// The stores and containers of all workloads, as one node uses and holds them. Clones share their state.
#[derive(Clone)]
pub struct Driver(Arc<Inner>);

struct Inner {
    host: Box<dyn Host>,
    id: NodeId,
    net: Net,
    files: Arc<Files>,
}

impl Driver {
    /// The driver of node `id`.
    pub fn new(host: impl Host, id: NodeId, net: Net, files: Arc<Files>) -> Self {
        Self(Arc::new(Inner { host: Box::new(host), id, net, files }))
    }

    /// The objects on this node's disk.
    pub fn files(&self) -> &Arc<Files> {
        &self.0.files
    }

    pub(crate) fn host(&self) -> &dyn Host {
        &*self.0.host
    }

    pub(crate) fn id(&self) -> NodeId {
        self.0.id
    }

    pub(crate) fn net(&self) -> &Net {
        &self.0.net
    }

    /// Reads the node's state. None if the node is stopping.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.host().inspect(Box::new(move |node| drop(answer.send(question(node))))).await;
        answered.await.ok()
    }
}
