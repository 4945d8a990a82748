//! Limits what a server sends, by following the message headers before the client library buffers a message.

use crate::environment::Stream;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum size of all messages in response to one statement.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of all reports of changed settings in a session. The library stores them.
const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of queries for user-defined types in a session. The library recurses into nested types.
const TYPE_LOOKUPS_MAX: usize = 256;
/// Size of a statement's traffic above which the session is not reused, because its buffers never shrink.
const REUSABLE_TRAFFIC_BYTES_MAX: usize = 1 << 20;

const HEADER_BYTES: usize = 5;
const COMMAND_COMPLETE: u8 = b'C';
const PARAMETER_STATUS: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
const STATUS_IDLE: u8 = b'I';

/// A stream whose reads fail once a limit is exceeded.
pub(crate) struct MeteredStream {
    pub stream: Box<dyn Stream>,
    pub meter: SharedMeter,
}

#[derive(Clone, Default)]
pub(crate) struct SharedMeter(Arc<Mutex<Meter>>);

/// The observed state of one session.
#[derive(Default)]
pub(crate) struct Meter {
    /// The limit that was exceeded, as a message for the guest.
    pub violation: Option<&'static str>,
    pub is_in_transaction: bool,
    /// Whether a statement is being prepared. Commands that complete meanwhile are type lookups.
    pub is_preparing: bool,
    pub type_lookups: usize,
    response_bytes: usize,
    request_bytes: usize,
    settings_bytes: usize,
    has_large_buffers: bool,
    header: [u8; HEADER_BYTES],
    header_bytes_read: usize,
    body_bytes_left: usize,
}

impl SharedMeter {
    pub fn lock(&self) -> MutexGuard<'_, Meter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Meter {
    pub fn start_statement(&mut self) {
        self.has_large_buffers |= self.response_bytes.max(self.request_bytes) > REUSABLE_TRAFFIC_BYTES_MAX;
        (self.response_bytes, self.request_bytes) = (0, 0);
    }

    /// Returns whether the session is far enough from its limits to serve another guest.
    pub fn allows_reuse(&self) -> bool {
        !self.has_large_buffers
            && self.settings_bytes < SETTINGS_BYTES_MAX / 2
            && self.type_lookups < TYPE_LOOKUPS_MAX / 2
    }

    fn on_received(&mut self, mut bytes: &[u8]) {
        while let Some(&first) = bytes.first().filter(|_| self.violation.is_none()) {
            if self.body_bytes_left > 0 {
                if self.header[0] == READY_FOR_QUERY {
                    self.is_in_transaction = first != STATUS_IDLE;
                }
                let count = self.body_bytes_left.min(bytes.len());
                self.body_bytes_left -= count;
                bytes = &bytes[count..];
                continue;
            }
            self.header[self.header_bytes_read] = first;
            self.header_bytes_read = (self.header_bytes_read + 1) % HEADER_BYTES;
            bytes = &bytes[1..];
            if self.header_bytes_read == 0 {
                self.on_header();
            }
        }
    }

    fn on_header(&mut self) {
        let [tag, length @ ..] = self.header;
        // The length includes itself. The library refuses a smaller one.
        self.body_bytes_left = (u32::from_be_bytes(length) as usize).saturating_sub(length.len());
        let size = self.body_bytes_left.saturating_add(HEADER_BYTES);
        self.response_bytes = self.response_bytes.saturating_add(size);
        match tag {
            PARAMETER_STATUS => self.settings_bytes = self.settings_bytes.saturating_add(size),
            COMMAND_COMPLETE if self.is_preparing => self.type_lookups += 1,
            _ => {}
        }
        if self.response_bytes > RESPONSE_BYTES_MAX {
            self.violation = Some("the response is larger than 16 MiB: select fewer rows or columns");
        } else if self.settings_bytes > SETTINGS_BYTES_MAX {
            self.violation = Some("the session changed too many settings: open a new connection");
        } else if self.type_lookups > TYPE_LOOKUPS_MAX {
            self.violation = Some("the session uses too many user-defined types: cast some to text");
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let mut meter = self.meter.lock();
        meter.on_received(&buf.filled()[start..]);
        let Some(violation) = meter.violation else { return Poll::Ready(Ok(())) };
        buf.set_filled(start);
        Poll::Ready(Err(io::Error::other(violation)))
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        let mut meter = self.meter.lock();
        meter.request_bytes = meter.request_bytes.saturating_add(count);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(tag: u8, body: &[u8]) -> Vec<u8> {
        [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
    }

    #[test]
    fn messages_are_followed_across_any_split() {
        let bytes = [message(b'D', b"Z\0\0\0\x05I"), message(b'Z', b"T"), message(b'3', b"")].concat();
        for size in 1..=bytes.len() {
            let mut meter = Meter::default();
            bytes.chunks(size).for_each(|chunk| meter.on_received(chunk));
            assert!(meter.is_in_transaction && meter.violation.is_none());
            assert_eq!(meter.response_bytes, bytes.len());
        }
    }

    #[test]
    fn a_huge_message_is_refused_at_its_header() {
        let mut meter = Meter::default();
        meter.on_received(b"E\xff\xff\xff\xff");
        assert!(meter.violation.is_some());
    }

    #[test]
    fn settings_are_limited_across_statements() {
        let mut meter = Meter::default();
        for _ in 0..1024 {
            meter.start_statement();
            meter.on_received(&message(b'S', &[b'x'; 1024]));
        }
        assert!(meter.violation.is_some() && !meter.allows_reuse());
    }
}
