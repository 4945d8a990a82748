//! What a run reads and writes. An output is whole, or says why it is not: most programs look at
//! no error when they write, so that what was left out must not pass for all there was.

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

/// The standard input of a run.
pub struct Input(pub(crate) Box<dyn StdinStream + Sync>);

impl Input {
    /// What a reader brings, a piece at a time: must be called within a tokio runtime. A reader
    /// that fails is for the caller to notice: most programs take it for the end.
    pub fn reader(reader: impl AsyncRead + Send + Sync + 'static) -> Self {
        Self(Box::new(AsyncStdinStream::new(reader)))
    }
}

impl From<Bytes> for Input {
    fn from(bytes: Bytes) -> Self {
        Self(Box::new(MemoryInputPipe::new(bytes)))
    }
}

/// Why an output is not all that a program wrote. The program was ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutputError {
    /// It wrote more than it may.
    #[error("it wrote more than the {bytes_max} bytes allowed")]
    TooLong {
        /// What it may write.
        bytes_max: u64,
    },
    /// The host could not keep it.
    #[error("what it wrote could not be kept: {0}")]
    NotKept(String),
}

/// One output of a run: clones are the same one, for the guest to write and its host to read. It is
/// in memory while it is small, and in a file without a name beyond.
#[derive(Clone)]
pub struct Output(Arc<Shared>);

struct Shared {
    bytes_max: u64,
    folder: Option<PathBuf>,
    kept: Mutex<Kept>,
    failed: Notify,
}

struct Kept {
    file: SpooledTempFile,
    bytes: u64,
    /// How long it was when the disk was looked at last.
    looked_at: u64,
    failure: Option<OutputError>,
}

/// What a program wrote to one of its outputs, from the beginning.
pub struct Written {
    file: SpooledTempFile,
    bytes: u64,
}

impl Output {
    /// One that is in memory, however long it gets up to its bound.
    pub fn in_memory(bytes_max: u64) -> Self {
        Self::new(bytes_max, None, SpooledTempFile::new(usize::MAX))
    }

    /// One that goes to a file in this folder once it is longer than `memory_bytes_max`.
    pub fn in_folder(folder: impl Into<PathBuf>, bytes_max: u64, memory_bytes_max: usize) -> Self {
        let folder = folder.into();
        let file = SpooledTempFile::new_in(memory_bytes_max, &folder);
        Self::new(bytes_max, Some(folder), file)
    }

    fn new(bytes_max: u64, folder: Option<PathBuf>, file: SpooledTempFile) -> Self {
        let kept = Mutex::new(Kept { file, bytes: 0, looked_at: 0, failure: None });
        Self(Arc::new(Shared { bytes_max, folder, kept, failed: Notify::new() }))
    }

    /// Why it is not all that was written, where that is so.
    pub fn failure(&self) -> Option<OutputError> {
        lock(&self.0.kept).failure.clone()
    }

    /// Done once there is a failure.
    pub(crate) async fn failed(&self) {
        self.0.failed.notified().await;
    }

    /// All that was written. A guest that is still being ended writes no more to it.
    pub fn finish(&self) -> Result<Written, OutputError> {
        let mut kept = lock(&self.0.kept);
        let over = OutputError::NotKept("its run is over".to_owned());
        if let Some(failure) = kept.failure.replace(over) {
            return Err(failure);
        }
        let mut file = std::mem::replace(&mut kept.file, SpooledTempFile::new(0));
        file.rewind().map_err(|e| OutputError::NotKept(e.to_string()))?;
        Ok(Written { file, bytes: kept.bytes })
    }

    /// Writes to a file where it is long: programs run on threads of their own, which may wait for
    /// the disk.
    fn append(&self, bytes: &[u8]) -> Result<(), OutputError> {
        let mut kept = lock(&self.0.kept);
        if let Some(failure) = &kept.failure {
            return Err(failure.clone());
        }
        let written = self.write(&mut kept, bytes);
        if let Err(failure) = &written {
            kept.failure = Some(failure.clone());
            // Nobody reads a part of it: its place on the disk is free again.
            kept.file = SpooledTempFile::new(0);
            self.0.failed.notify_one();
        }
        written
    }

    fn write(&self, kept: &mut Kept, bytes: &[u8]) -> Result<(), OutputError> {
        let total = kept.bytes.saturating_add(bytes.len() as u64);
        if total > self.0.bytes_max {
            return Err(OutputError::TooLong { bytes_max: self.0.bytes_max });
        }
        if let Some(folder) = self.0.folder.as_ref().filter(|_| total - kept.looked_at >= DISK_STEP_BYTES) {
            kept.looked_at = total;
            let disk = rustix::fs::statvfs(folder).map_err(|e| OutputError::NotKept(e.to_string()))?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < limit::DISK_LEFT_BYTES_MIN {
                let min = limit::DISK_LEFT_BYTES_MIN >> 20;
                return Err(OutputError::NotKept(format!("its node's disk has less than {min} MiB left")));
            }
        }
        kept.file.write_all(bytes).map_err(|e| OutputError::NotKept(e.to_string()))?;
        kept.bytes = total;
        Ok(())
    }
}

/// The disk is looked at each time that an output has grown by so much.
const DISK_STEP_BYTES: u64 = 16 << 20;
/// A guest may write so much at a time.
const WRITE_BYTES_MAX: usize = 64 << 10;

impl Written {
    /// How long it is.
    pub fn len(&self) -> u64 {
        self.bytes
    }

    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// All of it in memory.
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
    /// Nothing.
    fn default() -> Self {
        Self { file: SpooledTempFile::new(0), bytes: 0 }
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
        Box::new(Writer(self.clone()))
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(Writer(self.clone()))
    }
}

struct Writer(Output);

impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        // An error would be for the guest to look at, and it may not.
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
impl Pollable for Writer {
    async fn ready(&mut self) {}
}

impl AsyncWrite for Writer {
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
