//! Passes workloads' HTTP requests for `.mesh` hosts to the ingress.

use super::IngressHandle;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use http_body_util::BodyExt;
use orbweave_ingress::body::BodyError;
use orbweave_providers::MeshRoutes;
use orbweave_wasm::{HttpBody, HttpError};
use tokio_util::task::AbortOnDropHandle;

impl MeshRoutes for IngressHandle {
    fn serves(&self, uri: &Uri) -> bool {
        orbweave_ingress::has_internal_route(self, uri)
    }

    fn send(&self, request: Request<HttpBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let (ingress, request) =
            (self.clone(), request.map(|body| body.map_err(BodyError::from).boxed_unsync()));
        // In a task of its own, the receiver does not run on the sender's stack.
        let handling = AbortOnDropHandle::new(tokio::spawn(async move {
            let (parts, body) =
                orbweave_ingress::handle_workload_request(&ingress, request).await.into_parts();
            Response::from_parts(parts, read_in_task(body))
        }));
        Box::pin(async move {
            match handling.await {
                Ok(response) => response,
                // Only the end of the node cancels the task.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

/// Reads a body in a task of the node's runtime, because the threads of CPU-bound guests have no timers.
fn read_in_task(mut body: orbweave_ingress::body::IngressBody) -> HttpBody {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let reading = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(frame) = body.frame().await {
            let is_last = frame.is_err();
            if sender.send(frame.map_err(|_| HttpError::HttpResponseIncomplete)).await.is_err() || is_last {
                return;
            }
        }
    }));
    let frames = futures::stream::poll_fn(move |cx| {
        let _reading = &reading;
        receiver.poll_recv(cx)
    });
    http_body_util::StreamBody::new(frames).boxed_unsync()
}
