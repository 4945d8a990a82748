//! Bodies: passed on as they come, or held within a budget so that they can be repeated.

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_LENGTH;
use http::{Method, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use hyper::body::{Body, Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::frame;

/// Why a body broke off.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// A body of a request or an answer on its way.
pub type IngressBody = UnsyncBoxBody<Bytes, BodyError>;

/// What hyper gets of a body at once: it queues a piece whole, and drops a body that has ended with
/// all that counts it, long before a slow reader has it.
const PIECE_BYTES_MAX: usize = 64 * 1024;

/// A body that is all here.
pub fn full(bytes: impl Into<Bytes>) -> IngressBody {
    Pieces(bytes.into()).boxed_unsync()
}

struct Pieces(Bytes);

impl Body for Pieces {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let length = self.0.len().min(PIECE_BYTES_MAX);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.0.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}

/// A body that keeps `guard` until it is done or dropped. Where it breaks off, its reader
/// hears of it a turn later than of what came before: hyper ends a connection at once, and
/// would not send what it has, be it the head of the answer.
pub fn guarded(body: IngressBody, guard: impl Send + Unpin + 'static) -> IngressBody {
    Guarded { body, broken: None, _guard: guard }.boxed_unsync()
}

struct Guarded<G> {
    body: IngressBody,
    broken: Option<BodyError>,
    _guard: G,
}

impl<G: Unpin> Body for Guarded<G> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(error) = self.broken.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Err(error)) => {
                self.broken = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            frame => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.broken.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A body is given up after this time, whoever sends it: no call lasts longer.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(3_600);

/// The body that arrives on a stream. Not one piece of it may come after `deadline`.
pub fn from_stream<R>(recv: R, deadline: Instant) -> IngressBody
where
    R: AsyncRead + Unpin + Send + 'static,
{
    let pieces = futures::stream::try_unfold(recv, move |mut recv| async move {
        let piece = match timeout_at(deadline, frame::read_chunk(&mut recv)).await {
            Ok(piece) => piece?,
            Err(_) => return Err(BodyError::from(io::Error::from(io::ErrorKind::TimedOut))),
        };
        Ok(piece.map(|bytes| (Frame::data(Bytes::from(bytes)), recv)))
    });
    StreamBody::new(pieces).boxed_unsync()
}

/// A body of at most `max` bytes, and what is done when it turns out to be longer.
pub fn limited(body: IngressBody, max: usize) -> (IngressBody, impl Future<Output = ()>) {
    let (sender, exceeded) = oneshot::channel();
    let mut sender = Some(sender);
    let body = Limited::new(body, max).map_err(move |error| {
        if error.is::<LengthLimitError>() {
            let _ = sender.take().map(|sender| sender.send(()));
        }
        error
    });
    // A body that ends within its length says nothing, for ever.
    let exceeded = async move {
        if exceeded.await.is_err() {
            std::future::pending().await
        }
    };
    (body.boxed_unsync(), exceeded)
}

/// What is said of a request whose body is too long.
pub(super) fn too_long() -> String {
    format!("a body has at most {} bytes", orbweave_model::limit::BODY_BYTES_MAX)
}

/// Whether an answer to such a request, with such a status, ends with its head (RFC 9110,
/// section 6.4.1). Its `content-length` then says how long the body would be.
pub fn ends_with_head(method: &Method, status: StatusCode) -> bool {
    *method == Method::HEAD || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

/// An answer as hyper must get it for HTTP/1: with a body that it takes for empty, it would
/// drop the `content-length` that 304 has from the answer to GET.
pub fn with_its_length(response: Response<IngressBody>) -> Response<IngressBody> {
    let has_length = response.headers().contains_key(CONTENT_LENGTH);
    if !has_length || !ends_with_head(&Method::GET, response.status()) {
        return response;
    }
    response.map(|body| guarded(StreamBody::new(futures::stream::empty()).boxed_unsync(), body))
}

/// Bytes under a shared budget: held only as long as the budget has room.
pub struct Held {
    bytes: BytesMut,
    permit: Option<OwnedSemaphorePermit>,
    budget_kib: Arc<Semaphore>,
    room: usize,
    max: usize,
}

/// What became of holding a body.
pub enum Holding {
    /// It is all here; the permit gives its share of the budget back.
    Whole(Bytes, Option<OwnedSemaphorePermit>),
    /// The budget or the time is used up: the body still has all of it.
    NoRoom(IngressBody),
    /// It is longer than allowed: the same.
    TooLong(IngressBody),
}

/// How long a body is held in the hope of its end.
#[derive(Debug, Clone, Copy)]
pub struct HoldTime {
    /// Not longer than this.
    pub until: Instant,
    /// Nor longer than this after its first piece, where somebody may wait for that.
    pub after_first: Option<Duration>,
}

/// A body that broke off while it was held.
pub struct HeldBroken {
    /// Why.
    pub error: BodyError,
    read: Bytes,
}

impl HeldBroken {
    /// What there is of it, then the error.
    pub fn into_body(self) -> IngressBody {
        let pieces = [Ok(Frame::data(self.read)), Err(self.error)];
        StreamBody::new(futures::stream::iter(pieces)).boxed_unsync()
    }
}

impl Held {
    /// Nothing yet, at most `max` bytes.
    pub fn new(budget_kib: Arc<Semaphore>, max: usize) -> Self {
        Self { bytes: BytesMut::new(), permit: None, budget_kib, room: 0, max }
    }

    /// Reads a body to its end while there is room.
    pub async fn collect(self, body: IngressBody) -> Result<Holding, BodyError> {
        self.collect_for(body, None).await.map_err(|broken| broken.error)
    }

    /// Reads a body to its end while there is room and time.
    pub async fn collect_for(
        mut self,
        mut body: IngressBody,
        mut time: Option<HoldTime>,
    ) -> Result<Holding, HeldBroken> {
        loop {
            let frame = match time {
                Some(HoldTime { until, .. }) => timeout_at(until, body.frame()).await,
                None => Ok(body.frame().await),
            };
            let data = match frame {
                Ok(None) => return Ok(Holding::Whole(self.bytes.freeze(), self.permit)),
                Ok(Some(Err(error))) => return Err(HeldBroken { error, read: self.bytes.freeze() }),
                // Trailers end here: nothing in the mesh reads them.
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Err(_) => return Ok(Holding::NoRoom(self.pass_on(Bytes::new(), body))),
            };
            if self.bytes.len().saturating_add(data.len()) > self.max {
                return Ok(Holding::TooLong(self.pass_on(data, body)));
            }
            if !self.push(&data) {
                return Ok(Holding::NoRoom(self.pass_on(data, body)));
            }
            if let Some(HoldTime { until, after_first }) = &mut time
                && let Some(span) = after_first.take()
            {
                *until = (*until).min(Instant::now() + span);
            }
        }
    }

    fn push(&mut self, data: &[u8]) -> bool {
        let length = self.bytes.len() + data.len();
        while self.room < length {
            let kib = (length - self.room).div_ceil(1024);
            let Some(more) = u32::try_from(kib)
                .ok()
                .and_then(|kib| self.budget_kib.clone().try_acquire_many_owned(kib).ok())
            else {
                return false;
            };
            match &mut self.permit {
                Some(permit) => permit.merge(more),
                None => self.permit = Some(more),
            }
            self.room += kib * 1024;
        }
        self.bytes.extend_from_slice(data);
        true
    }

    /// What was read already, then the rest. The share of the budget goes back as soon as
    /// what was held is passed on: the rest may take long.
    fn pass_on(self, next: Bytes, rest: IngressBody) -> IngressBody {
        let Self { bytes, permit, .. } = self;
        let pieces = futures::stream::try_unfold(
            ([bytes.freeze(), next], permit, rest),
            |(mut read, permit, mut rest)| async move {
                if let Some(piece) = read.iter_mut().find(|piece| !piece.is_empty()) {
                    return Ok(Some((Frame::data(std::mem::take(piece)), (read, permit, rest))));
                }
                drop(permit);
                Ok(rest.frame().await.transpose()?.map(|frame| (frame, (read, None, rest))))
            },
        );
        StreamBody::new(pieces).boxed_unsync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_is_held_within_the_budget_and_its_share_comes_back() {
        let budget = Arc::new(Semaphore::new(4));
        let held = Held::new(budget.clone(), 10_000).collect(full(vec![7; 3_000])).await.unwrap();
        assert_eq!(budget.available_permits(), 1);
        match held {
            Holding::Whole(bytes, permit) => {
                assert_eq!(bytes.len(), 3_000);
                drop(permit);
            }
            Holding::NoRoom(_) | Holding::TooLong(_) => panic!("there was room"),
        }
        assert_eq!(budget.available_permits(), 4);
    }

    #[tokio::test]
    async fn a_body_that_is_too_long_is_passed_on_whole() {
        for (budget_kib, max, is_too_long) in [(1, 10_000, false), (100, 100, true)] {
            let budget = Arc::new(Semaphore::new(budget_kib));
            let pieces = (0..4_u8).map(|i| Ok(Frame::data(Bytes::from(vec![i; 600]))));
            let body = StreamBody::new(futures::stream::iter(pieces.collect::<Vec<_>>())).boxed_unsync();
            let body = match Held::new(budget.clone(), max).collect(body).await.unwrap() {
                Holding::Whole(..) => panic!("there was no room"),
                Holding::NoRoom(body) if !is_too_long => body,
                Holding::TooLong(body) if is_too_long => body,
                _ => panic!("the other bound was passed"),
            };
            let bytes = body.collect().await.unwrap().to_bytes();
            assert_eq!(bytes, (0..4_u8).flat_map(|i| vec![i; 600]).collect::<Vec<_>>());
            assert_eq!(budget.available_permits(), budget_kib);
        }
    }

    #[tokio::test]
    async fn a_long_body_counts_until_its_last_piece_was_taken() {
        let counted = Arc::new(Semaphore::new(1));
        let permit = counted.clone().try_acquire_owned().unwrap();
        let mut body = guarded(full(vec![7; PIECE_BYTES_MAX + 1]), permit);
        assert_eq!(body.size_hint().exact(), Some(PIECE_BYTES_MAX as u64 + 1));
        body.frame().await.unwrap().unwrap();
        assert!(!body.is_end_stream() && counted.available_permits() == 0);
        let last = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(last.len() == 1 && body.is_end_stream());
    }
}
