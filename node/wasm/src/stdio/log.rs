//! Captures guest output byte for byte, splits it into lines, and limits its rate.

mod rate;

use crate::limit;
use bytes::Bytes;
use rate::{DroppedOutput, RateDecision, RateLimiter};
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;
use tokio::io::AsyncWrite;
use wasmtime_wasi::cli::{IsTerminal, StdoutStream};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamResult};

/// A log line written by a guest, or by the host about a guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The source of the line.
    pub stream: LogStream,
    /// The line without its terminator, at most [`limit::LOG_LINE_BYTES_MAX`] bytes long. Invalid UTF-8 is
    /// replaced.
    pub text: String,
}

/// The source of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    /// The guest's standard output.
    Stdout,
    /// The guest's standard error.
    Stderr,
    /// A message from the host about the guest.
    Host,
}

/// A callback that receives the log lines of one service. Called from within guest calls, so it must not
/// block.
pub type LogSink = Arc<dyn Fn(LogLine) + Send + Sync>;

/// A line exactly as the guest wrote it, or one chunk of a line longer than [`limit::LOG_LINE_BYTES_MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogChunk {
    /// The source of the chunk.
    pub stream: LogStream,
    /// The raw bytes, including the line feed if there was one.
    pub bytes: Bytes,
    /// For a chunk of a long line, an ID that is shared by all chunks of that line and unique to it.
    pub line: Option<u64>,
    /// Whether the line continues in a further chunk. That chunk may be dropped by the log rate limit.
    pub continues: bool,
}

/// A callback that receives the raw output of one service's guests. Called from within guest calls, so it
/// must not block.
pub type LogChunkSink = Arc<dyn Fn(LogChunk) + Send + Sync>;

impl LogChunk {
    /// Returns the text without the line terminator. Invalid UTF-8 is replaced.
    pub fn text(&self) -> String {
        let line = self.bytes.strip_suffix(b"\n").unwrap_or(&self.bytes);
        String::from_utf8_lossy(line).trim_end_matches('\r').to_owned()
    }
}

/// The rate-limited log of one service.
pub(crate) struct ServiceLog {
    line_sink: LogSink,
    chunk_sink: OnceLock<LogChunkSink>,
    /// Separate rate limiters for guest and host, so that a noisy guest cannot suppress the host's few
    /// messages.
    rate_limiters: [Mutex<RateLimiter>; 2],
}

/// The next ID for a long line, unique within the node.
static NEXT_LONG_LINE_ID: AtomicU64 = AtomicU64::new(0);

impl ServiceLog {
    pub(crate) fn new(lines: LogSink) -> Self {
        let rate = || Mutex::new(RateLimiter::new(Instant::now()));
        Self { line_sink: lines, chunk_sink: OnceLock::new(), rate_limiters: [rate(), rate()] }
    }

    /// Sends all further output to `chunks` instead of the line sink. Only the first call has an effect.
    pub(crate) fn set_chunk_sink(&self, chunks: LogChunkSink) {
        let _ = self.chunk_sink.set(chunks);
    }

    /// Logs a message from the host.
    pub(crate) fn log_host_message(&self, text: String) {
        self.try_log(host_message_chunk(text));
    }

    /// Logs `chunk` if the rate limit allows, and returns whether it was logged. When output starts to be
    /// dropped, a notice is logged immediately, because no later line may follow.
    fn try_log(&self, chunk: LogChunk) -> bool {
        let rate = &self.rate_limiters[usize::from(chunk.stream == LogStream::Host)];
        let verdict = lock(rate).check_rate_limit(chunk.bytes.len() as u64, !chunk.continues, Instant::now());
        match verdict {
            RateDecision::Allowed => self.send_to_sink(chunk),
            RateDecision::Dropped { is_first_drop: false } => {}
            RateDecision::Dropped { is_first_drop: true } => {
                let (burst, rate) = (limit::LOG_BURST_BYTES_MAX >> 20, limit::LOG_BYTES_PER_SECOND_MAX >> 20);
                let notice = format!(
                    "lines are dropped from here on: the guest exceeded the log limit of {burst} MiB in a \
                     burst or {rate} MiB per second"
                );
                self.send_to_sink(host_message_chunk(notice));
            }
            RateDecision::AllowedAfterDrop(DroppedOutput { line_count: lines, bytes }) => {
                let lines = lines.max(1);
                self.send_to_sink(host_message_chunk(format!(
                    "{lines} lines ({bytes} bytes) were dropped before this one"
                )));
                self.send_to_sink(chunk);
            }
        }
        !matches!(verdict, RateDecision::Dropped { .. })
    }

    fn send_to_sink(&self, chunk: LogChunk) {
        match self.chunk_sink.get() {
            Some(chunks) => chunks(chunk),
            None => (self.line_sink)(LogLine { stream: chunk.stream, text: chunk.text() }),
        }
    }
}

fn host_message_chunk(mut text: String) -> LogChunk {
    text.push('\n');
    LogChunk { stream: LogStream::Host, bytes: text.into(), line: None, continues: false }
}

/// The standard output or standard error of one instance. All handles that the guest opens share one line
/// buffer.
#[derive(Clone)]
pub(crate) struct GuestOutput {
    line_buffer: Arc<LineBuffer>,
}

struct LineBuffer {
    partial_line: Mutex<PartialLine>,
    stream: LogStream,
    service_log: Arc<ServiceLog>,
}

/// The part of the current line that has not been emitted yet.
#[derive(Default)]
struct PartialLine {
    bytes: Vec<u8>,
    /// ID of the line, set once its first chunk has been emitted.
    line_id: Option<u64>,
    /// Whether the rate limit dropped a chunk of this line. The remaining chunks are then dropped too,
    /// because the reassembled line would wrongly appear complete.
    has_dropped_chunk: bool,
}

impl GuestOutput {
    pub(crate) fn new(stream: LogStream, logs: &Arc<ServiceLog>) -> Self {
        Self {
            line_buffer: Arc::new(LineBuffer {
                partial_line: Mutex::default(),
                stream,
                service_log: Arc::clone(logs),
            }),
        }
    }

    /// Logs the current line although it has no terminator, so that it does not continue in the next call.
    pub(crate) fn end_line(&self) {
        self.line_buffer.end_line();
    }
}

impl LineBuffer {
    fn end_line(&self) {
        let mut partial = lock(&self.partial_line);
        if !partial.bytes.is_empty() || partial.line_id.is_some() {
            self.flush_partial_line(&mut partial, false);
        }
    }

    fn write(&self, bytes: &[u8]) {
        let mut partial = lock(&self.partial_line);
        for segment in bytes.split_inclusive(|&b| b == b'\n') {
            let (mut text, has_newline) = match segment.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (segment, false),
            };
            while partial.bytes.len() + text.len() > limit::LOG_LINE_BYTES_MAX {
                let (first, rest) = text.split_at(limit::LOG_LINE_BYTES_MAX - partial.bytes.len());
                partial.bytes.extend_from_slice(first);
                // Do not split a UTF-8 character.
                let char_boundary = partial.bytes.len() - incomplete_utf8_len(&partial.bytes);
                let next = partial.bytes.split_off(char_boundary);
                self.flush_partial_line(&mut partial, true);
                (partial.bytes, text) = (next, rest);
            }
            partial.bytes.extend_from_slice(text);
            if has_newline {
                partial.bytes.push(b'\n');
                self.flush_partial_line(&mut partial, false);
            }
        }
    }

    fn flush_partial_line(&self, partial: &mut PartialLine, continues: bool) {
        let bytes = Bytes::from(std::mem::take(&mut partial.bytes));
        if continues && partial.line_id.is_none() {
            partial.line_id = Some(NEXT_LONG_LINE_ID.fetch_add(1, Relaxed));
        }
        let chunk = LogChunk { stream: self.stream, bytes, line: partial.line_id, continues };
        if partial.has_dropped_chunk {
            lock(&self.service_log.rate_limiters[0]).record_dropped(chunk.bytes.len() as u64, !continues);
        } else {
            partial.has_dropped_chunk = !self.service_log.try_log(chunk);
        }
        if !continues {
            *partial = PartialLine::default();
        }
    }
}

/// Returns the number of trailing bytes that form an incomplete UTF-8 character.
fn incomplete_utf8_len(bytes: &[u8]) -> usize {
    let last = bytes.iter().rev().take(3).position(|byte| byte & 0xc0 != 0x80);
    let Some(back) = last else { return 0 };
    let length = match bytes[bytes.len() - 1 - back] {
        0xc0..0xe0 => 2,
        0xe0..0xf0 => 3,
        0xf0..0xf8 => 4,
        _ => 1,
    };
    if length > back + 1 { back + 1 } else { 0 }
}

impl Drop for LineBuffer {
    fn drop(&mut self) {
        self.end_line();
    }
}

impl IsTerminal for GuestOutput {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for GuestOutput {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(LogWriter { line_buffer: Arc::clone(&self.line_buffer) })
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(LogWriter { line_buffer: Arc::clone(&self.line_buffer) })
    }
}

struct LogWriter {
    line_buffer: Arc<LineBuffer>,
}

impl OutputStream for LogWriter {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.line_buffer.write(&bytes);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(16 * limit::LOG_LINE_BYTES_MAX)
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for LogWriter {
    async fn ready(&mut self) {}
}

impl AsyncWrite for LogWriter {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.line_buffer.write(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
