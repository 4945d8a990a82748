//! The body of a response, between its reader and a guest that may end at any time.
//!
//! A stream that goes with its store looks like one that the guest has closed. So whether the body is whole is found out
//! before the store goes, and what was written by then is kept for the reader.

use bytes::Bytes;
use futures::FutureExt;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, StreamBody};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use wasmtime_wasi_http::{Error, WasiBody};

/// All that wasmtime holds of a guest's body: a piece, the trailers and the end.
const FRAMES_HELD_MAX: usize = 3;

/// The reader's side.
pub(super) struct SharedBody(Arc<Mutex<State>>);

/// The guest's side, which must be dropped before its store.
pub(super) struct Salvage(Weak<Mutex<State>>);

struct State {
    inner: WasiBody,
    /// What its `content-length` still promises: whoever knows the length may not ask for the end.
    left: Option<u64>,
    /// Dropped when all was read, or nobody will.
    reader: Option<oneshot::Sender<Infallible>>,
}

impl SharedBody {
    pub(super) fn new(inner: WasiBody, left: Option<u64>, reader: oneshot::Sender<Infallible>) -> Self {
        let mut state = State { inner, left, reader: Some(reader) };
        state.count(0);
        Self(Arc::new(Mutex::new(state)))
    }

    pub(super) fn salvage(&self) -> Salvage {
        Salvage(Arc::downgrade(&self.0))
    }
}

impl State {
    fn count(&mut self, bytes: usize) {
        self.left = self.left.map(|left| left.saturating_sub(bytes as u64));
        if self.left == Some(0) || self.inner.is_end_stream() {
            self.reader = None;
        }
    }

    /// The frames that are there now, and an error behind them unless the body ends with them.
    fn written(&mut self) -> Vec<Result<Frame<Bytes>, Error>> {
        let mut frames = Vec::new();
        for _ in 0..FRAMES_HELD_MAX {
            match unconstrained(self.inner.frame()).now_or_never() {
                Some(Some(Ok(frame))) => frames.push(Ok(frame)),
                Some(None) => return frames,
                Some(Some(Err(_))) | None => break,
            }
        }
        frames.push(Err(Error::HttpResponseIncomplete));
        frames
    }
}

/// A reader that waits loses its waker by this. It waits for the guest's end too, which follows.
impl Drop for Salvage {
    fn drop(&mut self) {
        let Some(state) = self.0.upgrade() else { return };
        let mut state = lock(&state);
        if state.reader.is_some() {
            state.inner = StreamBody::new(futures::stream::iter(state.written())).boxed_unsync();
        }
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut state = lock(&self.0);
        let frame = ready!(Pin::new(&mut state.inner).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => state.count(frame.data_ref().map_or(0, Bytes::len)),
            Some(Err(_)) | None => state.reader = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.0).inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        lock(&self.0).inner.size_hint()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
