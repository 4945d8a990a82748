//! Replies of a server, which may be of any length. A stream fails before one of them fills the memory.

use crate::limit;
use crate::stores::TooMuch;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What one value takes beside its bytes.
const VALUE_BYTES: u64 = 64;
/// The beginning of a line that has a number.
const NUMBER_BYTES_MAX: usize = 32;

/// A stream whose replies are bounded.
pub(super) struct Bounded<S> {
    stream: S,
    reply: Reply,
    /// Told when a reply was too long: the client's own error does not say so.
    too_long: Arc<AtomicBool>,
}

impl<S> Bounded<S> {
    pub fn new(stream: S, too_long: &Arc<AtomicBool>) -> Self {
        Self { stream, reply: Reply::default(), too_long: Arc::clone(too_long) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Bounded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let read = self.reply.read(&buffer.filled()[before..]);
        Poll::Ready(read.map_err(|too_much| {
            self.too_long.store(true, Relaxed);
            buffer.set_filled(before);
            io::Error::new(io::ErrorKind::ConnectionAborted, too_much)
        }))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Bounded<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// How far a reply has come (RESP 2): a line, which may announce a text of some bytes or a list of values.
#[derive(Default)]
struct Reply {
    /// Of this reply, those that were announced too.
    bytes: u64,
    /// Values that still come.
    values: u64,
    /// Bytes of a text that still come.
    text: u64,
    line: Vec<u8>,
}

impl Reply {
    fn read(&mut self, mut bytes: &[u8]) -> Result<(), TooMuch> {
        while !bytes.is_empty() {
            if self.text > 0 {
                let now = usize::try_from(self.text).unwrap_or(usize::MAX).min(bytes.len());
                self.text -= now as u64;
                bytes = &bytes[now..];
                continue;
            }
            if self.values == 0 && self.line.is_empty() {
                (self.values, self.bytes) = (1, 0);
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let (part, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            self.count(part.len() as u64)?;
            let room = NUMBER_BYTES_MAX.saturating_sub(self.line.len()).min(part.len());
            self.line.extend(&part[..room]);
            bytes = rest;
            if end.is_some() {
                self.end_line()?;
            }
        }
        Ok(())
    }

    fn end_line(&mut self) -> Result<(), TooMuch> {
        let line = std::mem::take(&mut self.line);
        // None is written as -1. What is no number the client refuses.
        let number = line.get(1..).and_then(|digits| std::str::from_utf8(digits).ok()?.trim().parse().ok());
        self.values = self.values.saturating_sub(1);
        match (line.first(), number) {
            (Some(b'$'), Some(len)) => {
                self.count(len)?;
                self.text = len + 2;
            }
            (Some(b'*'), Some(count)) => {
                self.count(count.saturating_mul(VALUE_BYTES))?;
                self.values += count;
            }
            _ => {}
        }
        Ok(())
    }

    fn count(&mut self, more: u64) -> Result<(), TooMuch> {
        self.bytes = self.bytes.saturating_add(more);
        if self.bytes > limit::ANSWER_BYTES_MAX as u64 { Err(TooMuch::Answer) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_come_one_after_another_in_pieces_of_any_size() {
        let text = "x".repeat(9 << 20);
        let one =
            format!("*3\r\n${}\r\n{text}\r\n$-1\r\n*2\r\n:7\r\n+a\r\n-ERR no\r\n$0\r\n\r\n", text.len());
        let all = one.repeat(3);
        for piece in [1_000, 4_097, all.len()] {
            let mut reply = Reply::default();
            assert!(all.as_bytes().chunks(piece).all(|bytes| reply.read(bytes).is_ok()), "{piece}");
            assert_eq!((reply.values, reply.text, reply.line.len()), (0, 0, 0), "{piece}");
        }
    }

    #[test]
    fn one_that_would_be_too_long_fails_as_soon_as_it_is_announced() {
        for begun in
            ["$100000000000\r\n", "*1000000000\r\n", "*2\r\n$9000000\r\n", "*9223372036854775807\r\n"]
        {
            let mut reply = Reply::default();
            let mut read = reply.read(begun.as_bytes());
            if begun.contains("$9000000") {
                assert_eq!(read, Ok(()));
                reply.read(&vec![0; 9_000_002]).unwrap();
                read = reply.read(b"$9000000\r\n");
            }
            assert_eq!(read, Err(TooMuch::Answer), "{begun}");
        }
        // A line without an end.
        let mut reply = Reply::default();
        let piece = [b'+'; 1 << 20];
        assert!((0..17).any(|_| reply.read(&piece).is_err()));
    }
}
