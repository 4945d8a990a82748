//! Counters of network traffic, and of traffic dropped or refused under load.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

/// Cumulative traffic counters since this [`crate::Net`] started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// UDP payload bytes sent on links.
    pub quinn_sent_bytes: u64,
    /// UDP payload bytes received on links.
    pub quinn_received_bytes: u64,
    /// TCP payload bytes that libp2p sent.
    pub libp2p_sent_bytes: u64,
    /// TCP payload bytes that libp2p received.
    pub libp2p_received_bytes: u64,
    /// Datagrams dropped because the node could not keep up, or because they were too long.
    pub datagrams_dropped: u64,
    /// Gossip messages dropped because they were too long or a queue was full.
    pub gossip_dropped: u64,
    /// Incoming handshakes refused because too many were in progress.
    pub handshakes_refused: u64,
    /// Dials skipped because too many were in progress.
    pub dials_dropped: u64,
    /// Incoming streams reset because their kind was unknown or did not arrive in time.
    pub streams_refused: u64,
    /// Blob requests denied by [`crate::Gate::may_get`].
    pub blobs_denied: u64,
}

/// The atomic counters behind [`Counters`].
#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    pub(crate) libp2p_sent_bytes: AtomicU64,
    pub(crate) libp2p_received_bytes: AtomicU64,
    pub(crate) datagrams_dropped: AtomicU64,
    pub(crate) gossip_dropped: AtomicU64,
    pub(crate) handshakes_refused: AtomicU64,
    pub(crate) dials_dropped: AtomicU64,
    pub(crate) streams_refused: AtomicU64,
    pub(crate) blobs_denied: AtomicU64,
}

pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl AtomicCounters {
    pub(crate) fn snapshot(&self, (sent, received): (u64, u64)) -> Counters {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            quinn_sent_bytes: sent,
            quinn_received_bytes: received,
            libp2p_sent_bytes: get(&self.libp2p_sent_bytes),
            libp2p_received_bytes: get(&self.libp2p_received_bytes),
            datagrams_dropped: get(&self.datagrams_dropped),
            gossip_dropped: get(&self.gossip_dropped),
            handshakes_refused: get(&self.handshakes_refused),
            dials_dropped: get(&self.dials_dropped),
            streams_refused: get(&self.streams_refused),
            blobs_denied: get(&self.blobs_denied),
        }
    }
}

/// A libp2p transport stream whose bytes are counted.
pub(crate) struct CountedStream<S> {
    inner: S,
    counters: Arc<AtomicCounters>,
}

impl<S> CountedStream<S> {
    pub(crate) fn new(inner: S, counts: Arc<AtomicCounters>) -> Self {
        Self { inner, counters: counts }
    }

    fn add_bytes(counter: &AtomicU64, bytes: usize) {
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl<S: futures::AsyncRead + Unpin> futures::AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<std::io::Result<usize>> {
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
        Self::add_bytes(&self.counters.libp2p_received_bytes, read);
        Poll::Ready(Ok(read))
    }
}

impl<S: futures::AsyncWrite + Unpin> futures::AsyncWrite for CountedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, bytes))?;
        Self::add_bytes(&self.counters.libp2p_sent_bytes, written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, slices))?;
        Self::add_bytes(&self.counters.libp2p_sent_bytes, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}
