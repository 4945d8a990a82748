//! Handles slow clients. A client that stops reading cannot hold a request indefinitely, and a client that is
//! rejected while still uploading can read the error response.

use super::body::{BodyError, IngressBody};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};

/// Maximum total time for which a client may stall its response before it is disconnected.
pub const CLIENT_STALL_TIME_MAX: Duration = Duration::from_secs(30);
/// Minimum read rate, in bytes per second, at which a client does not count as stalling.
const CLIENT_READ_BYTES_PER_SECOND_MIN: u64 = 1_024;
/// Maximum number of bytes read and discarded from an unwanted request body.
pub const BODY_DISCARD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum total time spent discarding an unwanted request body.
pub const BODY_DISCARD_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum time to wait for the next chunk while discarding an unwanted request body.
pub const BODY_DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a client that sent `Expect: 100-continue` is assumed to send its body anyway. curl waits
/// one second.
const EXPECT_CONTINUE_TIMEOUT: Duration = Duration::from_millis(900);
/// Up to this size, the parts of a write are joined, because `send` skips the kernel's file layer.
const JOINED_WRITE_BYTES_MAX: usize = 1_024;

/// The remaining time for which a client may stall a connection. Waiting consumes the budget and reading
/// refills it, so a client that reads a few bytes at a time is disconnected like one that reads nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct StallBudget {
    remaining: Duration,
    capacity: Duration,
}

impl StallBudget {
    pub fn new(max: Duration) -> Self {
        Self { remaining: max, capacity: max }
    }

    pub fn remaining(&self) -> Duration {
        self.remaining
    }

    pub fn record_wait(&mut self, time: Duration) {
        self.remaining = self.remaining.saturating_sub(time);
    }

    pub fn record_read(&mut self, bytes: usize) {
        let earned = (bytes as u64).saturating_mul(1_000) / CLIENT_READ_BYTES_PER_SECOND_MIN;
        self.remaining = self.remaining.saturating_add(Duration::from_millis(earned)).min(self.capacity);
    }
}

/// A connection whose writes fail if the peer reads too slowly for too long.
pub struct StallTimeoutStream<S> {
    inner: S,
    budget: StallBudget,
    /// The start of the current stall, and the timer that fires when the budget runs out.
    current_stall: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl<S> StallTimeoutStream<S> {
    /// Wraps a connection. `max` is the total time that writes may wait for the peer, in addition to the time
    /// that the peer would need at the minimum read rate.
    pub fn new(inner: S, max: Duration) -> Self {
        Self { inner, budget: StallBudget::new(max), current_stall: None }
    }

    fn enforce_stall_budget<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
        bytes_written: impl Fn(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = &written {
            if let Some((since, _)) = self.current_stall.take() {
                self.budget.record_wait(since.elapsed());
            }
            self.budget.record_read(result.as_ref().map_or(0, bytes_written));
            return written;
        }
        let remaining = self.budget.remaining;
        let (_, stalled) =
            self.current_stall.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(remaining))));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client is not reading the response")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallTimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallTimeoutStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.enforce_stall_budget(cx, written, |bytes| *bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if slices.iter().map(|slice| slice.len()).sum::<usize>() <= JOINED_WRITE_BYTES_MAX {
            let mut joined = [0; JOINED_WRITE_BYTES_MAX];
            let length = io::Write::write_vectored(&mut &mut joined[..], slices)?;
            return self.poll_write(cx, &joined[..length]);
        }
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        self.enforce_stall_budget(cx, written, |bytes| *bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(cx);
        self.enforce_stall_budget(cx, flushed, |()| 0)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.enforce_stall_budget(cx, shut, |()| 0)
    }
}

/// Wraps a body so that its remainder is read and discarded when it is dropped. Closing a connection with
/// unread data resets it, and the client would lose the error response.
///
/// If `expects_continue` is set, the client sends nothing until the body is first read or the client's own
/// timeout expires.
pub fn discard_on_drop(body: IngressBody, expects_continue: bool) -> IngressBody {
    if body.is_end_stream() {
        return body;
    }
    let sends_at = if expects_continue { Instant::now() + EXPECT_CONTINUE_TIMEOUT } else { Instant::now() };
    DiscardOnDrop { inner: Some(body), expected_upload_start: sends_at }.boxed_unsync()
}

struct DiscardOnDrop {
    inner: Option<IngressBody>,
    expected_upload_start: Instant,
}

impl Body for DiscardOnDrop {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let now = Instant::now();
        if self.expected_upload_start > now {
            // Reading the body sends `100 Continue`.
            self.expected_upload_start = now;
        }
        let Some(rest) = &mut self.inner else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(rest).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.inner = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(|rest| rest.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.as_ref().map_or_else(|| SizeHint::with_exact(0), |rest| rest.size_hint())
    }
}

impl Drop for DiscardOnDrop {
    fn drop(&mut self) {
        let is_uploading = self.expected_upload_start <= Instant::now();
        let rest = self.inner.take().filter(|rest| is_uploading && !rest.is_end_stream());
        // Without a runtime, the remainder cannot be read, and the connection may be reset.
        if let (Some(rest), Ok(runtime)) = (rest, tokio::runtime::Handle::try_current()) {
            runtime.spawn(timeout(BODY_DISCARD_TIME_MAX, discard_body(rest)));
        }
    }
}

async fn discard_body(mut rest: IngressBody) {
    let mut allowance = BODY_DISCARD_BYTES_MAX;
    while let Ok(Some(Ok(frame))) = timeout(BODY_DISCARD_IDLE_TIMEOUT, rest.frame()).await {
        let Some(remaining) = allowance.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else { return };
        allowance = remaining;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::StreamBody;

    /// Returns how many reads of `bytes` bytes, one per second, a client can make before it is disconnected.
    fn reads_until_timeout(bytes: usize) -> usize {
        let mut budget = StallBudget { remaining: CLIENT_STALL_TIME_MAX, capacity: CLIENT_STALL_TIME_MAX };
        let second = Duration::from_secs(1);
        let is_connected = |_: &usize| {
            let in_time = budget.remaining > second;
            budget.record_wait(second);
            budget.record_read(bytes);
            in_time
        };
        (0..10_000).take_while(is_connected).count()
    }

    #[test]
    fn only_clients_below_the_minimum_read_rate_time_out() {
        assert_eq!(reads_until_timeout(0), 29);
        assert!((29..35).contains(&reads_until_timeout(100)), "{}", reads_until_timeout(100));
        assert_eq!(reads_until_timeout(1_024), 10_000);
    }

    #[test]
    fn fast_reads_do_not_raise_the_budget_above_its_maximum() {
        let mut budget = StallBudget { remaining: CLIENT_STALL_TIME_MAX, capacity: CLIENT_STALL_TIME_MAX };
        budget.record_read(1 << 30);
        assert_eq!(budget.remaining, CLIENT_STALL_TIME_MAX);
    }

    #[tokio::test]
    async fn a_dropped_body_is_drained_only_if_its_upload_has_started() {
        let chunk = || Ok::<_, BodyError>(Frame::data(Bytes::from_static(b"piece")));
        for (expects_continue, is_read, is_drained) in
            [(false, false, true), (true, false, false), (true, true, true)]
        {
            let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
            let chunks = futures::stream::poll_fn(move |cx| receiver.poll_recv(cx));
            let mut body = discard_on_drop(StreamBody::new(chunks).boxed_unsync(), expects_continue);
            if is_read {
                sender.send(chunk()).await.unwrap();
                body.frame().await.unwrap().unwrap();
            }
            drop(body);
            for _ in 0..3 {
                assert_eq!(
                    sender.send(chunk()).await.is_ok(),
                    is_drained,
                    "expects continue {expects_continue}, read {is_read}"
                );
            }
        }
    }
}
