//! Connects the store drivers of `orbweave-data`, and provider migrations, to the node's task.

use crate::clock::wall_now;
use crate::inbox::{Inbox, Message};
use crate::peers::peer_limits::PeerSemaphores;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::durability::StoreError;
use orbweave_core::register::StoreOutcome;
use orbweave_data::{Host, Operation, Question, StoreDriver};
use orbweave_dir::random_bytes;
use orbweave_model::{NodeId, UploadId, Wall};
use orbweave_net::{RecvStream, SendStream};
use tokio::sync::oneshot;

const NODE_STOPPING_MESSAGE: &str = "the node is stopping";

/// Gives store drivers access to the node through its inbox.
#[derive(Clone)]
pub struct InboxNodeAccess(pub Inbox);

impl Host for InboxNodeAccess {
    fn inspect_node(&self, question: Question) -> BoxFuture<'_, ()> {
        self.0.send(Message::Ask(question)).map(drop).boxed()
    }

    fn execute(&self, operation: Operation) -> BoxFuture<'_, Result<StoreOutcome, StoreError>> {
        async move {
            let (reply_tx, reply_rx) = oneshot::channel();
            let sent = self.0.send(Message::Store(Box::new(operation), reply_tx)).await;
            sent.map_err(|_| StoreError::NotApplied(NODE_STOPPING_MESSAGE.to_owned()))?;
            reply_rx.await.map_err(|_| StoreError::Indeterminate(NODE_STOPPING_MESSAGE.to_owned()))?
        }
        .boxed()
    }

    fn wall_time(&self) -> Wall {
        wall_now()
    }

    fn new_upload_id(&self) -> std::io::Result<UploadId> {
        random_bytes().map(UploadId)
    }

    fn incarnation(&self) -> std::io::Result<u64> {
        random_bytes().map(u64::from_le_bytes)
    }
}

/// Maximum number of concurrent requests from one peer.
const REQUESTS_PER_PEER_MAX: usize = 128;

static PEER_PERMITS: PeerSemaphores = PeerSemaphores::new(REQUESTS_PER_PEER_MAX);

/// Serves a member's request for the objects of a container.
pub async fn serve_object_request(stores: StoreDriver, peer: NodeId, send: SendStream, recv: RecvStream) {
    stores.serve_object_request(peer, PEER_PERMITS.for_peer(peer), send, recv).await;
}
