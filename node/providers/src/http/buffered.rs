//! Buffers small responses before the guest reads them, so that an unread response does not hold a
//! connection.

use super::body::ResponseBody;
use crate::connect::AbortOnDropTask;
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

/// Maximum size of a response body that is buffered completely before the guest reads it.
pub(super) const BUFFERED_BODY_BYTES_MAX: u64 = 256 * 1024;
/// Memory overhead per buffered frame. The first frame is charged `READ_BUFFER_BYTES` instead, because it
/// keeps the connection's read buffer alive.
const FRAME_OVERHEAD_BYTES: usize = 128;
pub(super) const READ_BUFFER_BYTES: usize = 8 * 1024;

pub(super) type FrameResult = Result<Frame<Bytes>, HttpError>;

struct BufferState {
    body: ResponseBody,
    /// The buffered frames, each with its permit from the workload's buffer budget.
    frames: VecDeque<(FrameResult, Option<OwnedSemaphorePermit>)>,
    buffered_bytes: u64,
    has_body_ended: bool,
    /// Whether the guest has started reading directly from the connection. From then on, only the guest's
    /// waker may be registered with the connection.
    is_guest_reading_directly: bool,
}

struct BufferedBody {
    state: Arc<Mutex<BufferState>>,
    read_ahead_task: Option<AbortOnDropTask>,
}

pub(super) fn buffer_body_in_background(body: ResponseBody) -> HttpBody {
    if body.size_hint().lower() > BUFFERED_BODY_BYTES_MAX {
        return body.boxed_unsync();
    }
    let mut state = BufferState {
        body,
        frames: VecDeque::new(),
        buffered_bytes: 0,
        has_body_ended: false,
        is_guest_reading_directly: false,
    };
    // Most small bodies arrive together with the headers, and need no background task.
    let is_done = state.poll_read_ahead(&mut Context::from_waker(Waker::noop())).is_ready();
    let runtime = (!is_done).then(|| state.body.runtime().clone());
    let state = Arc::new(Mutex::new(state));
    let reader = runtime.map(|runtime| {
        let state = Arc::downgrade(&state);
        let read = poll_fn(move |cx| {
            state.upgrade().map_or(Poll::Ready(()), |state| lock_buffer_state(&state).poll_read_ahead(cx))
        });
        AbortOnDropTask(runtime.spawn(read).abort_handle())
    });
    BufferedBody { state, read_ahead_task: reader }.boxed_unsync()
}

fn lock_buffer_state(state: &Mutex<BufferState>) -> MutexGuard<'_, BufferState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn frame_len(item: &FrameResult) -> usize {
    item.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len)
}

impl BufferState {
    /// Buffers incoming frames. Returns `Ready` when read-ahead is finished.
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.is_guest_reading_directly
            && !self.has_body_ended
            && self.buffered_bytes <= BUFFERED_BODY_BYTES_MAX
        {
            let Some(item) = ready!(self.body.poll_incoming(cx)) else {
                self.has_body_ended = true;
                break;
            };
            let overhead = if self.frames.is_empty() { READ_BUFFER_BYTES } else { FRAME_OVERHEAD_BYTES };
            let permit = self.body.resource_quota().try_acquire_buffer_permit(frame_len(&item) + overhead);
            let has_capacity = permit.is_some();
            self.buffered_bytes += frame_len(&item) as u64;
            self.has_body_ended = item.is_err() || self.body.is_end_stream();
            self.frames.push_back((item, permit));
            if !has_capacity {
                break;
            }
        }
        Poll::Ready(())
    }
}

impl Body for BufferedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let mut state = lock_buffer_state(&self.state);
        if let Some((item, _)) = state.frames.pop_front() {
            state.buffered_bytes -= frame_len(&item) as u64;
            return Poll::Ready(Some(item));
        }
        if state.has_body_ended {
            return Poll::Ready(None);
        }
        state.is_guest_reading_directly = true;
        let polled = Pin::new(&mut state.body).poll_frame(cx);
        drop(state);
        self.read_ahead_task = None;
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = lock_buffer_state(&self.state);
        state.frames.is_empty() && (state.has_body_ended || state.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let state = lock_buffer_state(&self.state);
        let (rest, mut hint) = (state.body.size_hint(), SizeHint::new());
        hint.set_lower(rest.lower() + state.buffered_bytes);
        rest.upper().into_iter().for_each(|upper| hint.set_upper(upper + state.buffered_bytes));
        hint
    }
}
