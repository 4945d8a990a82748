//! Uploads whose guest answers before it has read them: their clients must still come to an end.

use super::body::{self, IngressBody};
use super::http2::STREAM_WINDOW_BYTES;
use super::slow::{DISCARD_PAUSE_MAX, DISCARD_TIME_MAX};
use futures::future::poll_immediate;
use futures::stream::{self, StreamExt};
use http::Response;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Body;
use tokio::sync::watch;
use tokio::time::timeout;

/// Has `100 Continue` sent. hyper does so when the body is first read, but no more once the answer has begun.
pub async fn with_leave(mut body: IngressBody) -> IngressBody {
    match poll_immediate(body.frame()).await {
        None => {
            tokio::task::yield_now().await;
            body
        }
        // Its client has not waited.
        Some(first) => {
            BodyExt::boxed_unsync(StreamBody::new(stream::iter(first).chain(BodyStream::new(body))))
        }
    }
}

/// The end of an upload over HTTP/2. Clients such as curl 7.88 read nothing after the last byte of a successful answer,
/// not even that they may send more, and then hang. So that byte waits until the upload was read or discarded.
pub struct End(watch::Receiver<()>);

impl End {
    /// Watches a body, unless its client can send all of it unasked.
    pub fn of(body: IngressBody) -> (IngressBody, Option<Self>) {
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

    /// The response, whose last piece comes after this end.
    pub async fn before_that_of(self, response: Response<IngressBody>) -> Response<IngressBody> {
        if response.status().is_client_error() || response.status().is_server_error() {
            return response;
        }
        let (parts, body) = response.into_parts();
        let left =
            parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if body.is_end_stream() || left == Some(0) {
            self.wait(body).await;
            return Response::from_parts(parts, body::full(bytes::Bytes::new()));
        }
        let frames = stream::unfold(Some((self, body, left)), |state| async {
            let (end, mut body, left) = state?;
            let frame = match body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Some((Err(error), None)),
                None => {
                    end.wait(body).await;
                    return None;
                }
            };
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            let left = left.map(|left| left.saturating_sub(bytes));
            if left == Some(0) || frame.is_trailers() {
                end.wait(body).await;
                return Some((Ok(frame), None));
            }
            Some((Ok(frame), Some((end, body, left))))
        });
        Response::from_parts(parts, BodyExt::boxed_unsync(StreamBody::new(frames)))
    }

    /// The answer was read to its end, and goes first: the upload to another node lasts as long as it does.
    async fn wait(mut self, answer: IngressBody) {
        drop(answer);
        // A guest that works on may keep the upload without reading it.
        let while_it_moves =
            async { while let Ok(Ok(())) = timeout(DISCARD_PAUSE_MAX, self.0.changed()).await {} };
        let _ = timeout(DISCARD_TIME_MAX, while_it_moves).await;
    }
}
