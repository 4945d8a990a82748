//! Reads from a stream for as long as it makes progress.

use crate::RecvStream;
use crate::progress::stalled;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

impl RecvStream {
    /// Returns a reader that fails if nothing arrives for `base` and some round trips.
    #[doc(hidden)]
    pub fn unless_stalled(&mut self, base: Duration) -> ProgressReader<'_> {
        ProgressReader { stream: self, base, timer: None }
    }
}

/// Reads a stream, and fails with `TimedOut` if a read receives nothing for too long.
#[derive(Debug)]
pub struct ProgressReader<'a> {
    stream: &'a mut RecvStream,
    base: Duration,
    /// The timer of the waiting read, and the time that round trips have added to it.
    timer: Option<(Pin<Box<Sleep>>, Option<Duration>)>,
}

impl<'a> ProgressReader<'a> {
    /// Reads to the end of the stream. Fails if more than `max` bytes remain.
    pub async fn read_all(self, max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if self.take((max as u64).saturating_add(1)).read_to_end(&mut bytes).await? > max {
            let why = format!("the stream holds more than {max} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(bytes)
    }
}

impl AsyncRead for ProgressReader<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, base, timer } = self.get_mut();
        if let Poll::Ready(result) = Pin::new(&mut **stream).poll_read(cx, buffer) {
            *timer = None;
            return Poll::Ready(result);
        }
        let (timer, extension) = timer.get_or_insert_with(|| (Box::pin(sleep(*base)), None));
        loop {
            ready!(timer.as_mut().poll(cx));
            if let Some(extension) = *extension {
                return Poll::Ready(Err(stalled(*base + extension)));
            }
            timer.as_mut().reset(Instant::now() + *extension.insert(stream.progress().extension()));
        }
    }
}
