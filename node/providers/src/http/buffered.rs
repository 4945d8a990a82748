//! Reads a small response ahead of its guest, so that an unread response does not hold a connection.

use super::body::ResponseBody;
use crate::connect::Driver;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use orbweave_wasm::{HttpBody, HttpError};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use tokio::sync::OwnedSemaphorePermit;

/// A body of up to this size is buffered whole.
const BYTES_MAX: u64 = 256 * 1024;
/// A frame takes this beside its bytes. The first also keeps the connection's read buffer alive.
const FRAME_BYTES: usize = 128;
const READ_BUFFER_BYTES: usize = 8 * 1024;

type Item = Result<Frame<Bytes>, HttpError>;

struct State {
    body: ResponseBody,
    /// Each with its part of the workload's memory for buffers.
    frames: VecDeque<(Item, Option<OwnedSemaphorePermit>)>,
    bytes: u64,
    has_ended: bool,
    /// The guest reads, so only its waker may be registered with the connection.
    is_being_read: bool,
}

struct Buffered {
    state: Arc<Mutex<State>>,
    reader: Option<Driver>,
}

pub(super) fn read_ahead(body: ResponseBody) -> HttpBody {
    if body.size_hint().lower() > BYTES_MAX {
        return body.boxed_unsync();
    }
    let mut state = State { body, frames: VecDeque::new(), bytes: 0, has_ended: false, is_being_read: false };
    // Most small bodies arrive with their head, and need no task.
    let is_done = state.poll_ahead(&mut Context::from_waker(Waker::noop())).is_ready();
    let runtime = (!is_done).then(|| state.body.runtime().clone());
    let state = Arc::new(Mutex::new(state));
    let reader = runtime.map(|runtime| {
        let state = Arc::downgrade(&state);
        let read =
            poll_fn(move |cx| state.upgrade().map_or(Poll::Ready(()), |state| lock(&state).poll_ahead(cx)));
        Driver(runtime.spawn(read).abort_handle())
    });
    Buffered { state, reader }.boxed_unsync()
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn len(item: &Item) -> usize {
    item.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len)
}

impl State {
    /// Ready when nothing more is to be read ahead.
    fn poll_ahead(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.is_being_read && !self.has_ended && self.bytes <= BYTES_MAX {
            let Some(item) = ready!(self.body.poll_incoming(cx)) else {
                self.has_ended = true;
                break;
            };
            let overhead = if self.frames.is_empty() { READ_BUFFER_BYTES } else { FRAME_BYTES };
            let permit = self.body.share().buffer(len(&item) + overhead);
            let has_room = permit.is_some();
            self.bytes += len(&item) as u64;
            self.has_ended = item.is_err() || self.body.is_end_stream();
            self.frames.push_back((item, permit));
            if !has_room {
                break;
            }
        }
        Poll::Ready(())
    }
}

impl Body for Buffered {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let mut state = lock(&self.state);
        if let Some((item, _)) = state.frames.pop_front() {
            state.bytes -= len(&item) as u64;
            return Poll::Ready(Some(item));
        }
        if state.has_ended {
            return Poll::Ready(None);
        }
        state.is_being_read = true;
        let polled = Pin::new(&mut state.body).poll_frame(cx);
        drop(state);
        self.reader = None;
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = lock(&self.state);
        state.frames.is_empty() && (state.has_ended || state.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let state = lock(&self.state);
        let (rest, mut hint) = (state.body.size_hint(), SizeHint::new());
        hint.set_lower(rest.lower() + state.bytes);
        rest.upper().into_iter().for_each(|upper| hint.set_upper(upper + state.bytes));
        hint
    }
}
