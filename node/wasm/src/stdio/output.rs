//! Standard input and output of a program run. An output is either complete or reports an error: most
//! programs ignore write errors, so truncated output must not be mistaken for complete output.

use crate::limit;
use bytes::Bytes;
use std::io::{self, Read, Seek, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use tempfile::{SpooledData, SpooledTempFile};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use wasmtime_wasi::cli::{AsyncStdinStream, IsTerminal, StdinStream, StdoutStream};
use wasmtime_wasi::p2::pipe::MemoryInputPipe;
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};

/// The standard input of a program run.
pub struct Input(pub(crate) Box<dyn StdinStream + Sync>);

impl Input {
    /// Streams the input from `reader`. Must be called within a tokio runtime. The caller must detect read
    /// errors itself, because most programs treat them as the end of input.
    pub fn reader(reader: impl AsyncRead + Send + Sync + 'static) -> Self {
        Self(Box::new(AsyncStdinStream::new(reader)))
    }
}

impl From<Bytes> for Input {
    fn from(bytes: Bytes) -> Self {
        Self(Box::new(MemoryInputPipe::new(bytes)))
    }
}

/// The reason why a program's output is incomplete. The program was terminated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutputError {
    /// The program exceeded the output limit.
    #[error("the program wrote more than the {bytes_max} bytes allowed")]
    TooLong {
        /// The output limit in bytes.
        bytes_max: u64,
    },
    /// The host could not store the output.
    #[error("cannot store the output: {0}")]
    NotKept(String),
}

/// The standard output or standard error of a run. Clones share one buffer, which the guest writes and the
/// host reads. The data stays in memory while it is small, and then spills to an anonymous file.
#[derive(Clone)]
pub struct Output(Arc<OutputState>);

struct OutputState {
    bytes_max: u64,
    spill_dir: Option<PathBuf>,
    buffer: Mutex<OutputBuffer>,
    failure_signal: Notify,
}

struct OutputBuffer {
    file: SpooledTempFile,
    len_bytes: u64,
    /// Size of the output when free disk space was last checked.
    bytes_at_last_disk_check: u64,
    failure: Option<OutputError>,
}

/// The complete output that a program wrote to one stream, readable from the start.
pub struct Written {
    file: SpooledTempFile,
    len_bytes: u64,
}

impl Output {
    /// Creates an output that stays in memory, up to `bytes_max` bytes.
    pub fn in_memory(bytes_max: u64) -> Self {
        Self::new(bytes_max, None, SpooledTempFile::new(usize::MAX))
    }

    /// Creates an output that spills to a file in the given directory once it exceeds `memory_bytes_max`.
    pub fn in_folder(dir: impl Into<PathBuf>, bytes_max: u64, memory_bytes_max: usize) -> Self {
        let dir = dir.into();
        let file = SpooledTempFile::new_in(memory_bytes_max, &dir);
        Self::new(bytes_max, Some(dir), file)
    }

    fn new(bytes_max: u64, dir: Option<PathBuf>, file: SpooledTempFile) -> Self {
        let buffer =
            Mutex::new(OutputBuffer { file, len_bytes: 0, bytes_at_last_disk_check: 0, failure: None });
        Self(Arc::new(OutputState { bytes_max, spill_dir: dir, buffer, failure_signal: Notify::new() }))
    }

    /// Returns the reason why the output is incomplete, if it is.
    pub fn failure(&self) -> Option<OutputError> {
        lock(&self.0.buffer).failure.clone()
    }

    /// Waits until a write fails.
    pub(crate) async fn wait_for_failure(&self) {
        self.0.failure_signal.notified().await;
    }

    /// Closes the output and returns everything that was written. If the guest is still being terminated, its
    /// further writes fail.
    pub fn finish(&self) -> Result<Written, OutputError> {
        let mut buffer = lock(&self.0.buffer);
        let finished = OutputError::NotKept("the run has already finished".to_owned());
        if let Some(failure) = buffer.failure.replace(finished) {
            return Err(failure);
        }
        let mut file = std::mem::replace(&mut buffer.file, SpooledTempFile::new(0));
        file.rewind().map_err(|e| OutputError::NotKept(e.to_string()))?;
        Ok(Written { file, len_bytes: buffer.len_bytes })
    }

    /// Appends `bytes`. This may block on file I/O, which is acceptable because programs run on dedicated
    /// threads.
    fn append(&self, bytes: &[u8]) -> Result<(), OutputError> {
        let mut buffer = lock(&self.0.buffer);
        if let Some(failure) = &buffer.failure {
            return Err(failure.clone());
        }
        let written = self.write_within_limits(&mut buffer, bytes);
        if let Err(failure) = &written {
            buffer.failure = Some(failure.clone());
            // Partial output is never read, so free its disk space.
            buffer.file = SpooledTempFile::new(0);
            self.0.failure_signal.notify_one();
        }
        written
    }

    fn write_within_limits(&self, buffer: &mut OutputBuffer, bytes: &[u8]) -> Result<(), OutputError> {
        let total = buffer.len_bytes.saturating_add(bytes.len() as u64);
        if total > self.0.bytes_max {
            return Err(OutputError::TooLong { bytes_max: self.0.bytes_max });
        }
        if let Some(dir) = self
            .0
            .spill_dir
            .as_ref()
            .filter(|_| total - buffer.bytes_at_last_disk_check >= DISK_CHECK_INTERVAL_BYTES)
        {
            buffer.bytes_at_last_disk_check = total;
            let disk = orbweave_platform::disk_at(dir).map_err(|e| OutputError::NotKept(e.to_string()))?;
            if disk.free < limit::DISK_LEFT_BYTES_MIN {
                let min = limit::DISK_LEFT_BYTES_MIN >> 20;
                return Err(OutputError::NotKept(format!(
                    "the node has less than {min} MiB of free disk space"
                )));
            }
        }
        buffer.file.write_all(bytes).map_err(|e| OutputError::NotKept(e.to_string()))?;
        buffer.len_bytes = total;
        Ok(())
    }
}

/// Number of bytes written between checks of free disk space.
const DISK_CHECK_INTERVAL_BYTES: u64 = 16 << 20;
/// Maximum size of a single write by a guest.
const WRITE_BYTES_MAX: usize = 64 << 10;

impl Written {
    /// Returns the length in bytes.
    pub fn len(&self) -> u64 {
        self.len_bytes
    }

    /// Returns whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.len_bytes == 0
    }

    /// Reads the entire output into memory.
    pub fn into_bytes(self) -> io::Result<Bytes> {
        match self.file.into_inner() {
            SpooledData::InMemory(cursor) => Ok(cursor.into_inner().into()),
            SpooledData::OnDisk(mut file) => {
                let mut bytes = Vec::new();
                file.read_to_end(&mut bytes)?;
                Ok(bytes.into())
            }
        }
    }
}

impl Default for Written {
    /// Returns an empty output.
    fn default() -> Self {
        Self { file: SpooledTempFile::new(0), len_bytes: 0 }
    }
}

impl Read for Written {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl IsTerminal for Output {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for Output {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(OutputWriter(self.clone()))
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(OutputWriter(self.clone()))
    }
}

struct OutputWriter(Output);

impl OutputStream for OutputWriter {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        // Trap, because the guest might ignore an error.
        self.0.append(&bytes).map_err(|failure| StreamError::Trap(failure.into()))
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(WRITE_BYTES_MAX)
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for OutputWriter {
    async fn ready(&mut self) {}
}

impl AsyncWrite for OutputWriter {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.append(bytes).map(|()| bytes.len()).map_err(io::Error::other))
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
