//! The time before a guest hands its response over.
//!
//! `wasi:http` lets a guest write a body before `response-outparam.set`, and some SDKs do
//! so. Nobody reads until then, and the guest would wait for room that never comes. So the
//! guest's own task reads for it, up to [`limit::EARLY_BODY_BYTES_MAX`].

use crate::limit;
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;
use wasmtime::Result;
use wasmtime_wasi_http::Error;
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;
use wasmtime_wasi_http::p2::types::HostOutgoingResponse;

/// What a guest and its host share until the response is handed over.
#[derive(Clone)]
pub(crate) struct Handover(Arc<Shared>);

struct Shared {
    until: Instant,
    head_request: bool,
    reader: Mutex<Reader>,
}

struct Reader {
    open: bool,
    /// Of the response that was begun last.
    body: Option<Arc<Mutex<Early>>>,
    /// What may still be read, of all bodies together.
    room: usize,
}

/// A body, and what was read of it before its response was handed over.
struct Early {
    read: BytesMut,
    failed: Option<Error>,
    rest: HyperOutgoingBody,
}

/// A guest wrote more than is read before its response is handed over.
#[derive(Debug, thiserror::Error)]
#[error(
    "it wrote more than {} MiB of its response's body before it handed the response over: \
     call response-outparam.set first, then write the body",
    limit::EARLY_BODY_BYTES_MAX >> 20
)]
struct TooEarly;

impl Handover {
    /// The response is due at `until`, and has no body if it answers HEAD.
    pub(crate) fn new(until: Instant, method: &http::Method) -> Self {
        let reader = Reader { open: true, body: None, room: limit::EARLY_BODY_BYTES_MAX };
        let head_request = *method == http::Method::HEAD;
        Self(Arc::new(Shared { until, head_request, reader: Mutex::new(reader) }))
    }

    /// When the response is due, while it is.
    pub(crate) fn due(&self) -> Option<Instant> {
        lock(&self.0.reader).open.then_some(self.0.until)
    }

    /// The response is handed over: its reader sees to the rest.
    pub(crate) fn done(&self) {
        let mut reader = lock(&self.0.reader);
        (reader.open, reader.body) = (false, None);
    }

    /// Drives a guest, and reads what it writes too early.
    pub(crate) async fn during<T>(&self, mut guest: Pin<&mut impl Future<Output = Result<T>>>) -> Result<T> {
        poll_fn(|cx| match guest.as_mut().poll(cx) {
            // Reading makes room, which wakes the guest.
            Poll::Pending => match self.read(cx) {
                Ok(()) => Poll::Pending,
                Err(too_early) => Poll::Ready(Err(too_early.into())),
            },
            ended => ended,
        })
        .await
    }

    fn read(&self, cx: &mut Context<'_>) -> std::result::Result<(), TooEarly> {
        let mut reader = lock(&self.0.reader);
        let Reader { body: Some(body), room, .. } = &mut *reader else { return Ok(()) };
        lock(body).read_ahead(cx, room)
    }

    /// Whether the request's method is HEAD.
    pub(crate) fn is_head_request(&self) -> bool {
        self.0.head_request
    }

    pub(crate) fn begin(&self, response: &mut HostOutgoingResponse) {
        let mut reader = lock(&self.0.reader);
        if let Some(rest) = response.body.take_if(|_| reader.open) {
            let early = Arc::new(Mutex::new(Early { read: BytesMut::new(), failed: None, rest }));
            reader.body = Some(Arc::clone(&early));
            response.body = Some(EarlyBody(early).boxed_unsync());
        }
    }
}

/// Whether an answer to such a request, with such a status, ends with its head (RFC 9110,
/// section 6.4.1). Its `content-length` then says how long the body would be.
pub(crate) fn ends_with_head(head_request: bool, status: StatusCode) -> bool {
    head_request || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

impl Early {
    fn read_ahead(&mut self, cx: &mut Context<'_>, room: &mut usize) -> std::result::Result<(), TooEarly> {
        while self.failed.is_none()
            && let Poll::Ready(Some(frame)) = Pin::new(&mut self.rest).poll_frame(cx)
        {
            match frame.map(Frame::into_data) {
                Ok(Ok(data)) => {
                    *room = room.checked_sub(data.len()).ok_or(TooEarly)?;
                    self.read.extend_from_slice(&data);
                }
                // Trailers do not travel.
                Ok(Err(_)) => {}
                Err(error) => self.failed = Some(error),
            }
        }
        Ok(())
    }
}

/// The body of a response: what was read too early, then the rest.
struct EarlyBody(Arc<Mutex<Early>>);

impl Body for EarlyBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Error>>> {
        let mut early = lock(&self.0);
        if !early.read.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut early.read).freeze()))));
        }
        match early.failed.take() {
            Some(error) => Poll::Ready(Some(Err(error))),
            None => Pin::new(&mut early.rest).poll_frame(cx),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
