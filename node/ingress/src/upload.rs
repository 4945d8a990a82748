//! Lets clients finish an upload when the guest responds before reading it.

use super::body::{self, IngressBody};
use super::http2::STREAM_WINDOW_BYTES;
use super::slow_client::{BODY_DISCARD_IDLE_TIMEOUT, BODY_DISCARD_TIME_MAX};
use futures::future::poll_immediate;
use futures::stream::{self, StreamExt};
use http::Response;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Body;
use tokio::sync::watch;
use tokio::time::timeout;

/// Makes hyper send `100 Continue`. hyper sends it when the body is first read, but only if the response has
/// not started.
pub async fn send_100_continue(mut body: IngressBody) -> IngressBody {
    match poll_immediate(body.frame()).await {
        None => {
            tokio::task::yield_now().await;
            body
        }
        // The client sent data without waiting for `100 Continue`.
        Some(first) => {
            BodyExt::boxed_unsync(StreamBody::new(stream::iter(first).chain(BodyStream::new(body))))
        }
    }
}

/// Tracks the completion of an HTTP/2 upload.
///
/// Clients such as curl 7.88 stop reading after the last byte of a successful response. They then miss the
/// window updates that their upload needs, and hang. The last byte is therefore delayed until the upload has
/// been read or discarded.
pub struct UploadTracker(watch::Receiver<()>);

impl UploadTracker {
    /// Starts tracking a request body, unless it fits in the initial flow-control window.
    pub fn track(body: IngressBody) -> (IngressBody, Option<Self>) {
        let fits = body.size_hint().upper().is_some_and(|bytes| bytes <= STREAM_WINDOW_BYTES.into());
        if fits || body.is_end_stream() {
            return (body, None);
        }
        let (sender, progress) = watch::channel(());
        let body = body.map_frame(move |frame| {
            sender.send_replace(());
            frame
        });
        (body.boxed_unsync(), Some(Self(progress)))
    }

    /// Wraps a response so that its last chunk is sent only after the upload has finished.
    pub async fn delay_response_end(self, response: Response<IngressBody>) -> Response<IngressBody> {
        if response.status().is_client_error() || response.status().is_server_error() {
            return response;
        }
        let (parts, body) = response.into_parts();
        let remaining =
            parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if body.is_end_stream() || remaining == Some(0) {
            self.wait_for_upload(body).await;
            return Response::from_parts(parts, body::full(bytes::Bytes::new()));
        }
        let frames = stream::unfold(Some((self, body, remaining)), |state| async {
            let (tracker, mut body, remaining) = state?;
            let frame = match body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Some((Err(error), None)),
                None => {
                    tracker.wait_for_upload(body).await;
                    return None;
                }
            };
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            let remaining = remaining.map(|remaining| remaining.saturating_sub(bytes));
            if remaining == Some(0) || frame.is_trailers() {
                tracker.wait_for_upload(body).await;
                return Some((Ok(frame), None));
            }
            Some((Ok(frame), Some((tracker, body, remaining))))
        });
        Response::from_parts(parts, BodyExt::boxed_unsync(StreamBody::new(frames)))
    }

    /// Waits for the upload to finish. Drops the fully read response body first, because an upload to another
    /// node stays open while that body exists.
    async fn wait_for_upload(mut self, response_body: IngressBody) {
        drop(response_body);
        // A guest that keeps running may hold the upload without reading it.
        let until_idle =
            async { while let Ok(Ok(())) = timeout(BODY_DISCARD_IDLE_TIMEOUT, self.0.changed()).await {} };
        let _ = timeout(BODY_DISCARD_TIME_MAX, until_idle).await;
    }
}
