//! Limits the size of Redis replies. A server may send a reply of any length, so the stream fails before a
//! reply can exhaust memory.

use crate::limit;
use crate::stores::SizeLimitError;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Memory overhead counted for each value, in addition to its bytes.
const VALUE_OVERHEAD_BYTES: u64 = 64;
/// Number of bytes buffered from the start of each line, enough to parse a length or count.
const LINE_PREFIX_BYTES_MAX: usize = 32;

/// A stream wrapper that fails when a reply exceeds the size limit.
pub(super) struct ReplyLimitedStream<S> {
    stream: S,
    parser: ReplyParser,
    /// Set when a reply exceeds the size limit, because the Redis client's own error does not report that
    /// cause.
    is_reply_too_long: Arc<AtomicBool>,
}

impl<S> ReplyLimitedStream<S> {
    pub fn new(stream: S, too_long: &Arc<AtomicBool>) -> Self {
        Self { stream, parser: ReplyParser::default(), is_reply_too_long: Arc::clone(too_long) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReplyLimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let read = self.parser.feed(&buffer.filled()[before..]);
        Poll::Ready(read.map_err(|too_much| {
            self.is_reply_too_long.store(true, Relaxed);
            buffer.set_filled(before);
            io::Error::new(io::ErrorKind::ConnectionAborted, too_much)
        }))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReplyLimitedStream<S> {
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

/// Incremental RESP 2 parser that tracks the size of the current reply. Each value starts with a line, which
/// may declare a bulk string or an array.
#[derive(Default)]
struct ReplyParser {
    /// Size of the current reply, including bytes that were declared but not yet received.
    reply_bytes: u64,
    /// Number of values still expected in the current reply.
    remaining_values: u64,
    /// Number of bytes still expected in the current bulk string.
    remaining_string_bytes: u64,
    line_prefix: Vec<u8>,
}

impl ReplyParser {
    fn feed(&mut self, mut bytes: &[u8]) -> Result<(), SizeLimitError> {
        while !bytes.is_empty() {
            if self.remaining_string_bytes > 0 {
                let consumed =
                    usize::try_from(self.remaining_string_bytes).unwrap_or(usize::MAX).min(bytes.len());
                self.remaining_string_bytes -= consumed as u64;
                bytes = &bytes[consumed..];
                continue;
            }
            if self.remaining_values == 0 && self.line_prefix.is_empty() {
                (self.remaining_values, self.reply_bytes) = (1, 0);
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let (part, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
            self.add_to_reply_size(part.len() as u64)?;
            let prefix_len = LINE_PREFIX_BYTES_MAX.saturating_sub(self.line_prefix.len()).min(part.len());
            self.line_prefix.extend(&part[..prefix_len]);
            bytes = rest;
            if end.is_some() {
                self.end_line()?;
            }
        }
        Ok(())
    }

    fn end_line(&mut self) -> Result<(), SizeLimitError> {
        let line = std::mem::take(&mut self.line_prefix);
        // A null value has length -1. The client itself rejects lengths that are not numbers.
        let number = line.get(1..).and_then(|digits| std::str::from_utf8(digits).ok()?.trim().parse().ok());
        self.remaining_values = self.remaining_values.saturating_sub(1);
        match (line.first(), number) {
            (Some(b'$'), Some(len)) => {
                self.add_to_reply_size(len)?;
                self.remaining_string_bytes = len + 2;
            }
            (Some(b'*'), Some(count)) => {
                self.add_to_reply_size(count.saturating_mul(VALUE_OVERHEAD_BYTES))?;
                self.remaining_values += count;
            }
            _ => {}
        }
        Ok(())
    }

    fn add_to_reply_size(&mut self, more: u64) -> Result<(), SizeLimitError> {
        self.reply_bytes = self.reply_bytes.saturating_add(more);
        if self.reply_bytes > limit::ANSWER_BYTES_MAX as u64 {
            Err(SizeLimitError::ResponseTooLarge)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_replies_are_parsed_in_chunks_of_any_size() {
        let text = "x".repeat(9 << 20);
        let one =
            format!("*3\r\n${}\r\n{text}\r\n$-1\r\n*2\r\n:7\r\n+a\r\n-ERR no\r\n$0\r\n\r\n", text.len());
        let all = one.repeat(3);
        for chunk_size in [1_000, 4_097, all.len()] {
            let mut reply = ReplyParser::default();
            assert!(all.as_bytes().chunks(chunk_size).all(|bytes| reply.feed(bytes).is_ok()), "{chunk_size}");
            assert_eq!(
                (reply.remaining_values, reply.remaining_string_bytes, reply.line_prefix.len()),
                (0, 0, 0),
                "{chunk_size}"
            );
        }
    }

    #[test]
    fn oversized_reply_fails_as_soon_as_its_length_is_declared() {
        for prefix in
            ["$100000000000\r\n", "*1000000000\r\n", "*2\r\n$9000000\r\n", "*9223372036854775807\r\n"]
        {
            let mut reply = ReplyParser::default();
            let mut read = reply.feed(prefix.as_bytes());
            if prefix.contains("$9000000") {
                assert_eq!(read, Ok(()));
                reply.feed(&vec![0; 9_000_002]).unwrap();
                read = reply.feed(b"$9000000\r\n");
            }
            assert_eq!(read, Err(SizeLimitError::ResponseTooLarge), "{prefix}");
        }
        // An unterminated line.
        let mut reply = ReplyParser::default();
        let chunk = [b'+'; 1 << 20];
        assert!((0..17).any(|_| reply.feed(&chunk).is_err()));
    }
}
