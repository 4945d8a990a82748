//! The interface between the store drivers and the node that runs them.

use crate::files::Files;
use futures::future::BoxFuture;
use orbweave_core::durability::StoreError;
use orbweave_core::register::{StoreOutcome, StoreRequest};
use orbweave_core::{DataHistory, Node};
use orbweave_model::{NodeId, UploadId, Wall};
use orbweave_net::Net;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A closure that reads the node's state.
pub type Question = Box<dyn FnOnce(&Node) + Send>;

/// A store operation to be executed by the core.
#[derive(Debug)]
pub struct Operation {
    /// The target store and the operation to perform.
    pub request: StoreRequest,
    /// The nodes that have durably stored the uploaded object. Set only for operations that are passed to
    /// [`Node::finish_upload`].
    pub upload_holders: Option<Vec<NodeId>>,
    /// If set, the operation starts only while the workload's stores have this history.
    pub history: Option<DataHistory>,
}

impl Operation {
    /// Checks the precondition. The host calls this immediately before it passes the operation to the core.
    pub fn check(&self, node: &Node) -> Result<(), StoreError> {
        match self.history {
            Some(history) if node.data_history(&self.request.workload) != Some(history) => {
                Err(Self::other_history_error())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn other_history_error() -> StoreError {
        StoreError::NotApplied("the store was deleted, replaced or recovered meanwhile".to_owned())
    }
}

/// Access to the running node, as needed by the store drivers.
pub trait Host: Send + Sync + 'static {
    /// Queues a closure that reads the node's state while the node is not processing an input. The closure is
    /// dropped if the node is stopping.
    fn inspect_node(&self, question: Question) -> BoxFuture<'_, ()>;
    /// Executes a store operation.
    fn execute(&self, operation: Operation) -> BoxFuture<'_, Result<StoreOutcome, StoreError>>;
    /// Returns the operating system's wall-clock time.
    fn wall_time(&self) -> Wall;
    /// Generates a random upload ID.
    fn new_upload_id(&self) -> std::io::Result<UploadId>;
    /// Returns a random number that identifies this process among the writers of a store.
    fn incarnation(&self) -> std::io::Result<u64>;
}

/// A node's driver for the key-value stores and object containers of all workloads. It sends this node's
/// requests to other nodes, and serves this node's copies of the data. Clones share their state.
#[derive(Clone)]
pub struct StoreDriver(Arc<Inner>);

struct Inner {
    host: Box<dyn Host>,
    node_id: NodeId,
    net: Net,
    files: Arc<Files>,
}

impl StoreDriver {
    /// Creates the driver for node `id`.
    pub fn new(host: impl Host, id: NodeId, net: Net, files: Arc<Files>) -> Self {
        Self(Arc::new(Inner { host: Box::new(host), node_id: id, net, files }))
    }

    /// Returns the object files on this node's disk.
    pub fn files(&self) -> &Arc<Files> {
        &self.0.files
    }

    pub(crate) fn host(&self) -> &dyn Host {
        &*self.0.host
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.0.node_id
    }

    pub(crate) fn net(&self) -> &Net {
        &self.0.net
    }

    /// Runs `query` on the node's state and returns its result, or `None` if the node is stopping.
    pub(crate) async fn query_node<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.host().inspect_node(Box::new(move |node| drop(sender.send(query(node))))).await;
        receiver.await.ok()
    }
}
