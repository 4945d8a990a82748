//! Connects the store drivers of `orbweave-data`, and provider migrations, to the node's task.

use crate::clock::wall_now;
use crate::inbox::{Inbox, Message};
use crate::peers::shares::Shares;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::durability::StoreError;
use orbweave_core::register::StoreOutcome;
use orbweave_data::{Driver, Host, Operation, Question};
use orbweave_dir::random_bytes;
use orbweave_model::{NodeId, UploadId, Wall};
use orbweave_net::{RecvStream, SendStream};
use tokio::sync::oneshot;

const STOPPING: &str = "the node is stopping";

/// The node, reached through its inbox.
#[derive(Clone)]
pub struct StoreHost(pub Inbox);

impl Host for StoreHost {
    fn inspect(&self, question: Question) -> BoxFuture<'_, ()> {
        self.0.send(Message::Ask(question)).map(drop).boxed()
    }

    fn operate(&self, operation: Operation) -> BoxFuture<'_, Result<StoreOutcome, StoreError>> {
        async move {
            let (answer, answered) = oneshot::channel();
            let sent = self.0.send(Message::Store(Box::new(operation), answer)).await;
            sent.map_err(|_| StoreError::NotApplied(STOPPING.to_owned()))?;
            answered.await.map_err(|_| StoreError::Indeterminate(STOPPING.to_owned()))?
        }
        .boxed()
    }

    fn wall(&self) -> Wall {
        wall_now()
    }

    fn upload_id(&self) -> std::io::Result<UploadId> {
        random_bytes().map(UploadId)
    }

    fn incarnation(&self) -> std::io::Result<u64> {
        random_bytes().map(u64::from_le_bytes)
    }
}

/// Concurrent requests of one peer.
const SERVES_EACH_MAX: usize = 128;

static SHARES: Shares = Shares::new(SERVES_EACH_MAX);

/// Serves a member's request.
pub async fn serve_objects(stores: Driver, peer: NodeId, send: SendStream, recv: RecvStream) {
    stores.serve(peer, SHARES.of(peer), send, recv).await;
}
