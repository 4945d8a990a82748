//! Streams through which guests write files in scratch directories.

use crate::files::scratch::ScratchDirs;
use crate::limit;
use bytes::Bytes;
use std::fs::File;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Source, StreamConsumer, StreamResult as Consumed};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};
use wasmtime_wasi::p3::bindings::filesystem::types::ErrorCode;
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn};

/// The file and offset that a stream writes to.
pub(super) struct WriteTarget {
    scratch_dirs: Arc<ScratchDirs>,
    file: Arc<File>,
    /// Offset of the next write, or `None` to append.
    offset: Option<u64>,
}

type WriteTask = AbortOnDropJoinHandle<io::Result<()>>;

impl WriteTarget {
    pub(super) fn new((scratch, file): (Arc<ScratchDirs>, Arc<File>), offset: Option<u64>) -> Self {
        Self { scratch_dirs: scratch, file, offset }
    }

    fn write(&mut self, bytes: Bytes) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let (offset, len) = (self.offset, bytes.len() as u64);
        self.offset = offset.map(|offset| offset.saturating_add(len));
        Arc::clone(&self.scratch_dirs).write(Arc::clone(&self.file), offset, bytes)
    }
}

/// A WASI 0.2 output stream that writes to a file.
pub(super) struct FileOutputStream {
    target: WriteTarget,
    state: WriteState,
}

enum WriteState {
    Ready,
    WriteInProgress(WriteTask),
    Failed(io::Error),
    Closed,
}

impl FileOutputStream {
    pub(super) fn new(target: WriteTarget) -> Self {
        Self { target, state: WriteState::Ready }
    }

    /// Returns the number of bytes that may be written. An error is reported once, and then the stream is
    /// closed.
    fn write_capacity(&mut self) -> StreamResult<usize> {
        match std::mem::replace(&mut self.state, WriteState::Closed) {
            WriteState::Failed(error) => Err(StreamError::LastOperationFailed(error.into())),
            WriteState::Closed => Err(StreamError::Closed),
            state => {
                let capacity =
                    if matches!(state, WriteState::Ready) { limit::WRITTEN_AT_ONCE_MAX } else { 0 };
                self.state = state;
                Ok(capacity)
            }
        }
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for FileOutputStream {
    async fn ready(&mut self) {
        if let WriteState::WriteInProgress(write) = &mut self.state {
            self.state = write.await.map_or_else(WriteState::Failed, |()| WriteState::Ready);
        }
    }
}

#[wasmtime_wasi::async_trait]
impl OutputStream for FileOutputStream {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > self.write_capacity()? {
            return Err(StreamError::trap("the guest wrote more bytes than check-write permitted"));
        }
        self.state = WriteState::WriteInProgress(spawn(self.target.write(bytes)));
        Ok(())
    }

    /// Writes `bytes` and waits for the write to finish. Avoids spawning a task, because most guests write
    /// through this method.
    async fn blocking_write_and_flush(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.ready().await;
        self.write_capacity()?;
        self.state = self.target.write(bytes).await.map_or_else(WriteState::Failed, |()| WriteState::Ready);
        self.write_capacity().map(drop)
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.write_capacity().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.write_capacity()
    }

    /// Waits for the pending write, so that all data written before the stream is dropped reaches the file.
    async fn cancel(&mut self) {
        self.ready().await;
    }
}

/// A consumer that copies a WASI 0.3 byte stream into a file.
pub(super) struct FileStreamConsumer {
    target: WriteTarget,
    pending_write: Option<(usize, WriteTask)>,
    result_sender: Option<oneshot::Sender<Result<(), ErrorCode>>>,
}

impl FileStreamConsumer {
    pub(super) fn new(target: WriteTarget, result: oneshot::Sender<Result<(), ErrorCode>>) -> Self {
        Self { target, pending_write: None, result_sender: Some(result) }
    }

    fn send_result(&mut self, result: Result<(), ErrorCode>) {
        if let Some(sender) = self.result_sender.take() {
            // The guest may have dropped the receiver.
            let _ = sender.send(result);
        }
    }
}

impl Drop for FileStreamConsumer {
    fn drop(&mut self) {
        self.send_result(Ok(()));
    }
}

impl<D> StreamConsumer<D> for FileStreamConsumer {
    type Item = u8;

    fn poll_consume(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        store: StoreContextMut<'_, D>,
        source: Source<'_, u8>,
        _finish: bool,
    ) -> Poll<wasmtime::Result<Consumed>> {
        let this = self.get_mut();
        let mut source = source.as_direct(store);
        let target = &mut this.target;
        let (len, write) = this.pending_write.get_or_insert_with(|| {
            let bytes = source.remaining();
            let len = bytes.len().min(limit::WRITTEN_AT_ONCE_MAX);
            (len, spawn(target.write(Bytes::copy_from_slice(&bytes[..len]))))
        });
        let (len, written) = (*len, ready!(Pin::new(write).poll(cx)));
        this.pending_write = None;
        Poll::Ready(Ok(match written {
            Ok(()) => {
                source.mark_read(len);
                Consumed::Completed
            }
            Err(error) => {
                this.send_result(Err(error.into()));
                Consumed::Dropped
            }
        }))
    }
}
