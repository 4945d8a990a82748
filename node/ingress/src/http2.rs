//! Many requests on one connection: HTTP/2, with bounds on what one client may do with it.
//!
//! hyper bounds frames, headers and windows. Here are the bounds that need to know of
//! requests: an answer that its client does not take ends, without the others on the
//! connection; a client that calls off one request after the other loses its connection,
//! since each would start a guest; and a connection without requests is closed.

use super::body::{BodyError, IngressBody};
use super::frame::HEAD_BYTES_MAX;
use super::slow::Patience;
use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::debug;

/// Requests at once on one connection.
pub const STREAMS_MAX: u32 = 100;
/// What may have arrived of one request's body and is not read yet …
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// … and of all on one connection.
const CONNECTION_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// What of one answer may wait for its client …
const SEND_BUFFER_BYTES: usize = 32 * 1024;
/// … and how much is added at once: hyper takes a piece whole, however long it is.
const PIECE_BYTES_MAX: usize = 16 * 1024;
/// Streams that were reset before they were looked at, or that we reset for an error; with
/// one more the connection ends.
const RESETS_MAX: usize = 50;
/// Requests that a client may call off beyond those that it let be answered; with one more
/// the connection ends.
pub const CALLED_OFF_MAX: u32 = 100;

/// A server of HTTP/2 with these bounds.
pub fn builder(streams: Streams) -> http2::Builder<Streams> {
    let mut builder = http2::Builder::new(streams);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX))
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        // So that one who asks for a WebSocket is answered, and not just cut off.
        .enable_connect_protocol();
    builder
}

/// The requests of one connection; hyper gives each to it as a future.
#[derive(Clone)]
pub struct Streams {
    tally: Arc<watch::Sender<Tally>>,
    stall_time_max: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    under_way: u32,
    /// Called off, less those that were answered.
    called_off: u32,
}

impl Streams {
    /// None yet; an answer that its client leaves lying for so long is given up.
    pub fn new(stall_time_max: Duration) -> Self {
        Self { tally: Arc::default(), stall_time_max }
    }

    /// Done when no request has been under way for so long.
    pub async fn idle(&self, time: Duration) {
        let mut tally = self.tally.subscribe();
        loop {
            // The sender is ours: neither of these fails.
            let _ = tally.wait_for(|tally| tally.under_way == 0).await;
            tokio::select! {
                _ = tally.changed() => {}
                () = sleep(time) => return,
            }
        }
    }

    /// Done when the client has called off too many requests.
    pub async fn abused(&self) {
        let mut tally = self.tally.subscribe();
        let _ = tally.wait_for(|tally| tally.called_off > CALLED_OFF_MAX).await;
    }
}

impl<F> Executor<F> for Streams
where
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, stream: F) {
        self.tally.send_modify(|tally| tally.under_way += 1);
        let pace = Arc::new(Pace::new(self.stall_time_max));
        let done = Done { tally: self.tally.clone(), pace: pace.clone() };
        tokio::spawn(PACE.scope(pace.clone(), async move {
            let _done = done;
            tokio::select! {
                _ = stream => {}
                () = pace.exhausted() => debug!("an answer over HTTP/2 was given up: its client does not take it"),
            }
        }));
    }
}

/// Takes a request out of the tally, however it ended.
struct Done {
    tally: Arc<watch::Sender<Tally>>,
    pace: Arc<Pace>,
}

impl Drop for Done {
    fn drop(&mut self) {
        let answered = self.pace.answered.load(Relaxed);
        self.tally.send_modify(|tally| {
            tally.under_way = tally.under_way.saturating_sub(1);
            tally.called_off = match answered {
                true => tally.called_off.saturating_sub(1),
                false => tally.called_off.saturating_add(1),
            };
        });
    }
}

tokio::task_local! {
    /// Of the request that the current task serves.
    static PACE: Arc<Pace>;
}

/// How one client takes one answer.
struct Pace {
    answered: AtomicBool,
    taking: Mutex<Taking>,
    look_every: Duration,
}

struct Taking {
    patience: Patience,
    /// When the last piece was handed on, and its length: until the next one is asked for, the
    /// client has not taken it.
    piece: Option<(Instant, usize)>,
}

impl Pace {
    fn new(stall_time_max: Duration) -> Self {
        let taking = Mutex::new(Taking { patience: Patience::new(stall_time_max), piece: None });
        Self { answered: AtomicBool::new(false), taking, look_every: stall_time_max / 8 }
    }

    /// Done when the client has kept the answer waiting for too long.
    async fn exhausted(&self) {
        loop {
            sleep(self.look_every).await;
            let taking = self.taking();
            if taking.piece.is_some_and(|(since, _)| since.elapsed() >= taking.patience.left()) {
                return;
            }
        }
    }

    fn asked_for_more(&self) {
        let mut taking = self.taking();
        if let Some((since, bytes)) = taking.piece.take() {
            taking.patience.waited(since.elapsed());
            taking.patience.took(bytes);
        }
    }

    fn taking(&self) -> MutexGuard<'_, Taking> {
        // Nothing can panic while it is held.
        self.taking.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An answer on its way to a client of HTTP/2: in pieces, and watched as they are taken.
pub fn watched(response: Response<IngressBody>) -> Response<IngressBody> {
    let Ok(pace) = PACE.try_with(Arc::clone) else { return response };
    pace.answered.store(true, Relaxed);
    response.map(|body| Watched { body, rest: Bytes::new(), pace }.boxed_unsync())
}

struct Watched {
    body: IngressBody,
    /// Of a piece that was too long to be handed on at once.
    rest: Bytes,
    pace: Arc<Pace>,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.pace.asked_for_more();
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                ended => return Poll::Ready(ended),
            };
            match frame.into_data() {
                Ok(bytes) => self.rest = bytes,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let length = self.rest.len().min(PIECE_BYTES_MAX);
        let piece = self.rest.split_to(length);
        self.pace.taking().piece = Some((Instant::now(), length));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest.is_empty() {
            true => self.body.size_hint(),
            false => SizeHint::default(),
        }
    }
}
