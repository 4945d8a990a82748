//! Passes the body of a response from a `.mesh` host to the guest.
//!
//! Until it has been read, such a body occupies one of the ingress's request permits, which clients need too. A
//! small body is therefore buffered, and a large one is aborted if the guest stops reading it.

use super::buffered::{BUFFERED_BODY_BYTES_MAX, FrameResult, READ_BUFFER_BYTES, frame_len};
use crate::connect::AbortOnDropTask;
use http_body_util::{BodyExt, StreamBody};
use orbweave_wasm::{HttpBody, HttpError, Timeouts};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

/// Maximum number of frames that wait for the guest.
const QUEUED_FRAMES_MAX: usize = 64;

/// The workload's permit for the request.
type RequestPermit = Option<Arc<OwnedSemaphorePermit>>;
/// A frame, and the permit that allows it to wait for the guest. A frame that is outside the buffer budget also
/// holds the request's permit, which bounds the number of such frames.
type QueuedFrame = (FrameResult, Option<OwnedSemaphorePermit>, RequestPermit);

/// Reads `body` in a task of `runtime`, because the threads of CPU-bound guests have no timers. The task holds
/// `request_permit`. `reserve` takes a number of bytes from the workload's buffer budget.
pub(super) fn relay_body(
    runtime: &Handle,
    body: HttpBody,
    request_permit: Option<OwnedSemaphorePermit>,
    timeouts: Timeouts,
    reserve: impl Fn(usize) -> Option<OwnedSemaphorePermit> + Send + 'static,
) -> HttpBody {
    let (sender, mut receiver) = mpsc::channel::<QueuedFrame>(QUEUED_FRAMES_MAX);
    let task = runtime.spawn(async move {
        let request_permit = request_permit.map(Arc::new);
        if let Err(error) = queue_frames(body, &sender, request_permit, timeouts, reserve).await {
            let _ = sender.send((Err(error), None, None)).await;
        }
    });
    let task = AbortOnDropTask(task.abort_handle());
    let frames = futures::stream::poll_fn(move |cx| {
        let _task = &task;
        receiver.poll_recv(cx).map(|queued| queued.map(|(frame, ..)| frame))
    });
    StreamBody::new(frames).boxed_unsync()
}

async fn queue_frames(
    mut body: HttpBody,
    queue: &mpsc::Sender<QueuedFrame>,
    request_permit: RequestPermit,
    timeouts: Timeouts,
    reserve: impl Fn(usize) -> Option<OwnedSemaphorePermit>,
) -> Result<(), HttpError> {
    // Beyond the buffer, one frame at a time may wait for the guest.
    let (window, mut total_bytes) = (Arc::new(Semaphore::new(1)), 0_u64);
    loop {
        let next = timeout(timeouts.between_bytes, body.frame()).await;
        let Some(frame) = next.map_err(|_| HttpError::ConnectionReadTimeout)? else { return Ok(()) };
        let frame: FrameResult = Ok(frame?);
        let bytes = frame_len(&frame);
        total_bytes = total_bytes.saturating_add(bytes as u64);
        // A small frame can keep a whole read buffer alive.
        let is_small = total_bytes <= BUFFERED_BODY_BYTES_MAX;
        let mut permit = if is_small { reserve(bytes.max(READ_BUFFER_BYTES)) } else { None };
        let held_request_permit = request_permit.clone().filter(|_| permit.is_none());
        if permit.is_none() {
            let acquired = timeout(timeouts.unread, Arc::clone(&window).acquire_owned()).await;
            permit = acquired.map_err(|_| HttpError::HttpResponseTimeout)?.ok();
        }
        let sent = timeout(timeouts.unread, queue.send((frame, permit, held_request_permit))).await;
        if sent.map_err(|_| HttpError::HttpResponseTimeout)?.is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use http_body::Frame;
    use std::time::Duration;

    const CHUNK_BYTES: usize = 64 * 1024;
    const HOUR: Duration = Duration::from_secs(3_600);

    /// Relays a body of `chunks` frames. Returns it with the semaphores of its permits: the workload's and the
    /// ingress's.
    fn relay(chunks: usize, unread: Duration) -> (HttpBody, Arc<Semaphore>, Arc<Semaphore>) {
        let ingress = Arc::new(Semaphore::new(1));
        let ingress_permit = Arc::clone(&ingress).try_acquire_owned().unwrap();
        let frames = (0..chunks).map(move |_| -> FrameResult {
            let _held = &ingress_permit;
            Ok(Frame::data(Bytes::from(vec![0; CHUNK_BYTES])))
        });
        let body = StreamBody::new(futures::stream::iter(frames)).boxed_unsync();
        let (requests, budget) = (Arc::new(Semaphore::new(1)), Arc::new(Semaphore::new(1 << 20)));
        let reserve =
            move |bytes| Arc::clone(&budget).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok();
        let mut timeouts = Timeouts::each(HOUR);
        timeouts.unread = unread;
        let permit = Arc::clone(&requests).try_acquire_owned().ok();
        (relay_body(&Handle::current(), body, permit, timeouts, reserve), requests, ingress)
    }

    async fn wait_for_release(requests: &Semaphore) {
        drop(timeout(Duration::from_secs(60), requests.acquire()).await.unwrap());
    }

    #[tokio::test]
    async fn a_small_response_releases_its_permit_before_it_is_read() {
        let (body, requests, ingress) = relay(4, HOUR);
        wait_for_release(&ingress).await;
        wait_for_release(&requests).await;
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), 4 * CHUNK_BYTES);
    }

    #[tokio::test]
    async fn a_large_response_that_stays_unread_fails_and_releases_the_ingress() {
        let (body, requests, ingress) = relay(64, Duration::from_millis(1));
        wait_for_release(&ingress).await;
        assert_eq!(requests.available_permits(), 0, "a frame is still waiting outside the budget");
        assert!(matches!(body.collect().await, Err(HttpError::HttpResponseTimeout)));
    }

    #[tokio::test]
    async fn a_large_response_can_be_read_or_dropped() {
        assert_eq!(relay(64, HOUR).0.collect().await.unwrap().to_bytes().len(), 64 * CHUNK_BYTES);
        let (body, requests, _) = relay(64, HOUR);
        drop(body);
        wait_for_release(&requests).await;
    }
}
