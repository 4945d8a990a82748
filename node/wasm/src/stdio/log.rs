//! What guests print, byte for byte and line by line, bounded in bytes a second.

mod rate;

use crate::limit;
use bytes::Bytes;
use rate::{Dropped, Rate, Verdict};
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

/// One line, from a guest or about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Where it came from.
    pub stream: LogStream,
    /// The line without its end, at most [`limit::LOG_LINE_BYTES_MAX`] long; what was
    /// no UTF-8 is replaced.
    pub text: String,
}

/// Where a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    /// The guest's standard output.
    Stdout,
    /// The guest's standard error.
    Stderr,
    /// The host, about the guest.
    Host,
}

/// Takes the lines of one service. It is called from guests' calls: it must not block.
pub type LogSink = Arc<dyn Fn(LogLine) + Send + Sync>;

/// A line as the guest wrote it, or a piece of one that is longer than
/// [`limit::LOG_LINE_BYTES_MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogChunk {
    /// Where it came from.
    pub stream: LogStream,
    /// Its bytes, with the line feed where there was one.
    pub bytes: Bytes,
    /// Of a piece: a number that all pieces of its line have, and none of any other line.
    pub line: Option<u64>,
    /// Whether more of its line follows, unless that is dropped.
    pub continues: bool,
}

/// Takes what the guests of one service write. It is called from guests' calls: it must not block.
pub type LogChunkSink = Arc<dyn Fn(LogChunk) + Send + Sync>;

impl LogChunk {
    /// The text of a line without its end; what was no UTF-8 is replaced.
    pub fn text(&self) -> String {
        let line = self.bytes.strip_suffix(b"\n").unwrap_or(&self.bytes);
        String::from_utf8_lossy(line).trim_end_matches('\r').to_owned()
    }
}

/// The log of one service, under its rate.
pub(crate) struct Logs {
    lines: LogSink,
    chunks: OnceLock<LogChunkSink>,
    /// The host's own words are few, and not lost among those of a chatty guest.
    rates: [Mutex<Rate>; 2],
}

/// Numbers of long lines: no two on a node have one.
static LONG_LINES: AtomicU64 = AtomicU64::new(0);

impl Logs {
    pub(crate) fn new(lines: LogSink) -> Self {
        let rate = || Mutex::new(Rate::new(Instant::now()));
        Self { lines, chunks: OnceLock::new(), rates: [rate(), rate()] }
    }

    /// From now on this one takes all, and not the one for lines. There is one at most.
    pub(crate) fn write_to(&self, chunks: LogChunkSink) {
        let _ = self.chunks.set(chunks);
    }

    /// A word of the host's own.
    pub(crate) fn host(&self, text: String) {
        self.put(host_line(text));
    }

    /// Says whether there was room for it. What is dropped is told at once, since nothing may follow.
    fn put(&self, chunk: LogChunk) -> bool {
        let rate = &self.rates[usize::from(chunk.stream == LogStream::Host)];
        let verdict = lock(rate).admit(chunk.bytes.len() as u64, !chunk.continues, Instant::now());
        match verdict {
            Verdict::Passes => self.emit(chunk),
            Verdict::Dropped { is_first: false } => {}
            Verdict::Dropped { is_first: true } => {
                let (burst, rate) = (limit::LOG_BURST_BYTES_MAX >> 20, limit::LOG_BYTES_PER_SECOND_MAX >> 20);
                let why = format!(
                    "lines are dropped from here on: it wrote more than {burst} MiB at once, or {rate} MiB a second"
                );
                self.emit(host_line(why));
            }
            Verdict::PassesAfter(Dropped { lines, bytes }) => {
                let lines = lines.max(1);
                self.emit(host_line(format!(
                    "{lines} lines with {bytes} bytes were dropped before this one"
                )));
                self.emit(chunk);
            }
        }
        !matches!(verdict, Verdict::Dropped { .. })
    }

    fn emit(&self, chunk: LogChunk) {
        match self.chunks.get() {
            Some(chunks) => chunks(chunk),
            None => (self.lines)(LogLine { stream: chunk.stream, text: chunk.text() }),
        }
    }
}

fn host_line(mut text: String) -> LogChunk {
    text.push('\n');
    LogChunk { stream: LogStream::Host, bytes: text.into(), line: None, continues: false }
}

/// One output of one instance. All handles that the guest opens share its line.
pub(crate) struct GuestOutput {
    line: Arc<Line>,
}

struct Line {
    begun: Mutex<Begun>,
    stream: LogStream,
    logs: Arc<Logs>,
}

/// What has come of a line, and was not handed on.
#[derive(Default)]
struct Begun {
    bytes: Vec<u8>,
    /// Set once a piece of the line was handed on.
    line: Option<u64>,
    /// A piece of it was dropped, and so is the rest: put together it would pass for whole.
    is_dropped: bool,
}

impl GuestOutput {
    pub(crate) fn new(stream: LogStream, logs: &Arc<Logs>) -> Self {
        Self { line: Arc::new(Line { begun: Mutex::default(), stream, logs: Arc::clone(logs) }) }
    }
}

impl Line {
    fn write(&self, bytes: &[u8]) {
        let mut begun = lock(&self.begun);
        for piece in bytes.split_inclusive(|&b| b == b'\n') {
            let (mut text, ended) = match piece.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (piece, false),
            };
            while begun.bytes.len() + text.len() > limit::LOG_LINE_BYTES_MAX {
                let (first, rest) = text.split_at(limit::LOG_LINE_BYTES_MAX - begun.bytes.len());
                begun.bytes.extend_from_slice(first);
                // A character stays whole.
                let whole = begun.bytes.len() - unfinished(&begun.bytes);
                let next = begun.bytes.split_off(whole);
                self.emit(&mut begun, true);
                (begun.bytes, text) = (next, rest);
            }
            begun.bytes.extend_from_slice(text);
            if ended {
                begun.bytes.push(b'\n');
                self.emit(&mut begun, false);
            }
        }
    }

    fn emit(&self, begun: &mut Begun, continues: bool) {
        let bytes = Bytes::from(std::mem::take(&mut begun.bytes));
        if continues && begun.line.is_none() {
            begun.line = Some(LONG_LINES.fetch_add(1, Relaxed));
        }
        let chunk = LogChunk { stream: self.stream, bytes, line: begun.line, continues };
        if begun.is_dropped {
            lock(&self.logs.rates[0]).drop_also(chunk.bytes.len() as u64, !continues);
        } else {
            begun.is_dropped = !self.logs.put(chunk);
        }
        if !continues {
            *begun = Begun::default();
        }
    }
}

/// How many bytes at the end are the beginning of a character, and not all of it.
fn unfinished(bytes: &[u8]) -> usize {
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

impl Drop for Line {
    fn drop(&mut self) {
        let mut begun = std::mem::take(self.begun.get_mut().unwrap_or_else(PoisonError::into_inner));
        if !begun.bytes.is_empty() || begun.line.is_some() {
            self.emit(&mut begun, false);
        }
    }
}

impl IsTerminal for GuestOutput {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for GuestOutput {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(Writer { line: Arc::clone(&self.line) })
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(Writer { line: Arc::clone(&self.line) })
    }
}

struct Writer {
    line: Arc<Line>,
}

impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.line.write(&bytes);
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
impl Pollable for Writer {
    async fn ready(&mut self) {}
}

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.line.write(bytes);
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
