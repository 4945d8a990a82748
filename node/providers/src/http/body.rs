//! The body of a response as it comes in, within its time and its size.

use super::error::of_exchange;
use super::pool::{Connection, Pool};
use crate::limit;
use crate::share::Share;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use orbweave_wasm::HttpError;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep};

pub(super) struct ResponseBody {
    incoming: Incoming,
    /// Until it is back in its pool.
    connection: Option<Connection>,
    pool: Arc<Pool>,
    between_bytes: Duration,
    runtime: Handle,
    /// Made when the reader waits for the first time.
    due: Option<Pin<Box<Sleep>>>,
    waits: bool,
    bytes_left: u64,
}

impl ResponseBody {
    pub fn new(
        incoming: Incoming,
        connection: Connection,
        pool: &Arc<Pool>,
        between_bytes: Duration,
        runtime: Handle,
    ) -> Self {
        Self {
            incoming,
            connection: Some(connection),
            pool: Arc::clone(pool),
            between_bytes,
            runtime,
            due: None,
            waits: false,
            bytes_left: limit::HTTP_BODY_BYTES_MAX,
        }
    }

    pub fn share(&self) -> &Share {
        &self.pool.exit.share
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// The next frame, without a timeout.
    pub fn poll_incoming(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.incoming).poll_frame(cx)) {
            None => {
                self.done();
                None
            }
            Some(Err(error)) => {
                self.connection = None;
                Some(Err(of_exchange(error).code))
            }
            Some(Ok(frame)) => {
                let len = frame.data_ref().map_or(0, Bytes::len) as u64;
                let Some(left) = self.bytes_left.checked_sub(len) else {
                    self.connection = None;
                    return Poll::Ready(Some(Err(HttpError::HttpResponseBodySize(Some(
                        limit::HTTP_BODY_BYTES_MAX,
                    )))));
                };
                self.bytes_left = left;
                if self.incoming.is_end_stream() {
                    self.done();
                }
                Some(Ok(frame))
            }
        })
    }

    /// The next request may use the connection.
    fn done(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.pool.put(connection);
        }
    }

    /// Ready once nothing came for too long.
    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let due = match &mut self.due {
            Some(due) => {
                if !self.waits {
                    due.as_mut().reset(Instant::now() + self.between_bytes);
                }
                due
            }
            None => {
                // Guests are driven by threads that know no timers.
                let _entered = self.runtime.enter();
                self.due.insert(Box::pin(sleep(self.between_bytes)))
            }
        };
        self.waits = true;
        due.as_mut().poll(cx)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let Poll::Ready(frame) = self.poll_incoming(cx) else {
            ready!(self.poll_due(cx));
            self.connection = None;
            return Poll::Ready(Some(Err(HttpError::ConnectionReadTimeout)));
        };
        self.waits = false;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // A reader that knows the length asks for no more than that.
        if self.incoming.is_end_stream() {
            self.done();
        }
    }
}
