//! A streaming response body with a read timeout and a size limit.

use super::error::from_hyper_error;
use super::pool::{ConnectionPool, PooledConnection};
use crate::limit;
use crate::share::WorkloadResourceQuota;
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
    incoming_body: Incoming,
    /// The connection, until it is returned to the pool or closed.
    connection: Option<PooledConnection>,
    pool: Arc<ConnectionPool>,
    read_timeout: Duration,
    runtime: Handle,
    /// The timer for the read timeout, created when the reader first has to wait.
    read_timer: Option<Pin<Box<Sleep>>>,
    is_waiting_for_data: bool,
    remaining_allowed_bytes: u64,
}

impl ResponseBody {
    pub fn new(
        incoming: Incoming,
        connection: PooledConnection,
        pool: &Arc<ConnectionPool>,
        read_timeout: Duration,
        runtime: Handle,
    ) -> Self {
        Self {
            incoming_body: incoming,
            connection: Some(connection),
            pool: Arc::clone(pool),
            read_timeout,
            runtime,
            read_timer: None,
            is_waiting_for_data: false,
            remaining_allowed_bytes: limit::HTTP_BODY_BYTES_MAX,
        }
    }

    pub fn resource_quota(&self) -> &WorkloadResourceQuota {
        &self.pool.egress.resource_quota
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Polls for the next frame, without applying the read timeout.
    pub fn poll_incoming(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.incoming_body).poll_frame(cx)) {
            None => {
                self.release_connection();
                None
            }
            Some(Err(error)) => {
                self.connection = None;
                Some(Err(from_hyper_error(error).code))
            }
            Some(Ok(frame)) => {
                let len = frame.data_ref().map_or(0, Bytes::len) as u64;
                let Some(left) = self.remaining_allowed_bytes.checked_sub(len) else {
                    self.connection = None;
                    return Poll::Ready(Some(Err(HttpError::HttpResponseBodySize(Some(
                        limit::HTTP_BODY_BYTES_MAX,
                    )))));
                };
                self.remaining_allowed_bytes = left;
                if self.incoming_body.is_end_stream() {
                    self.release_connection();
                }
                Some(Ok(frame))
            }
        })
    }

    /// Returns the connection to the pool for the next request.
    fn release_connection(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.pool.return_connection(connection);
        }
    }

    /// Polls the read timeout, which is ready once no data has arrived for too long.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = match &mut self.read_timer {
            Some(timer) => {
                if !self.is_waiting_for_data {
                    timer.as_mut().reset(Instant::now() + self.read_timeout);
                }
                timer
            }
            None => {
                // Guest threads have no timer driver, so enter the runtime.
                let _entered = self.runtime.enter();
                self.read_timer.insert(Box::pin(sleep(self.read_timeout)))
            }
        };
        self.is_waiting_for_data = true;
        timer.as_mut().poll(cx)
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
            ready!(self.poll_timeout(cx));
            self.connection = None;
            return Poll::Ready(Some(Err(HttpError::ConnectionReadTimeout)));
        };
        self.is_waiting_for_data = false;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming_body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming_body.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // A reader that knows the length may not poll for the end of the stream.
        if self.incoming_body.is_end_stream() {
            self.release_connection();
        }
    }
}
