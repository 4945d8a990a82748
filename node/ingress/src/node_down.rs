//! Fails in-flight requests as soon as their node is declared down, instead of at their deadline.

use super::body::{BodyError, IngressBody};
use super::mesh::Mesh;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use orbweave_model::NodeId;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The error message for a node that was declared down.
pub const NODE_DECLARED_DOWN_MESSAGE: &str = "the node was declared down";

/// Completes when `node` is declared down. A draining node still responds and does not count as down.
pub async fn wait_until_down<M: Mesh>(mesh: &M, node: NodeId) {
    let mut changes = mesh.route_changes();
    while !mesh.routes().is_down(node) {
        if changes.changed().await.is_err() {
            // The local node is shutting down, so there will be no more route updates.
            std::future::pending().await
        }
    }
}

/// Wraps a response body from `node` so that it fails when the node is declared down.
pub fn abort_on_node_down<M: Mesh>(mesh: &M, node: NodeId, body: IngressBody) -> IngressBody {
    let mesh = mesh.clone();
    let node_down = async move { wait_until_down(&mesh, node).await }.boxed();
    AbortOnNodeDown { body, node_down }.boxed_unsync()
}

struct AbortOnNodeDown {
    body: IngressBody,
    node_down: BoxFuture<'static, ()>,
}

impl Body for AbortOnNodeDown {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        // Deliver data that has already arrived, even if its sender is down.
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => {
                self.node_down.poll_unpin(cx).map(|()| Some(Err(NODE_DECLARED_DOWN_MESSAGE.into())))
            }
            ready => ready,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
