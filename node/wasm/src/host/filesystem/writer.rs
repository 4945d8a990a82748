//! Streams by which guests write files of scratch folders.

use crate::files::scratch::Scratch;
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

/// Where a stream writes.
pub(super) struct Target {
    scratch: Arc<Scratch>,
    file: Arc<File>,
    /// None for the end of the file.
    at: Option<u64>,
}

type Write = AbortOnDropJoinHandle<io::Result<()>>;

impl Target {
    pub(super) fn new((scratch, file): (Arc<Scratch>, Arc<File>), at: Option<u64>) -> Self {
        Self { scratch, file, at }
    }

    fn write(&mut self, bytes: Bytes) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let (at, len) = (self.at, bytes.len() as u64);
        self.at = at.map(|at| at.saturating_add(len));
        Arc::clone(&self.scratch).write(Arc::clone(&self.file), at, bytes)
    }
}

/// A stream of WASI 0.2.
pub(super) struct Writer {
    target: Target,
    state: State,
}

enum State {
    Ready,
    Busy(Write),
    Failed(io::Error),
    Closed,
}

impl Writer {
    pub(super) fn new(target: Target) -> Self {
        Self { target, state: State::Ready }
    }

    /// How much may be written now. An error is told once.
    fn room(&mut self) -> StreamResult<usize> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Failed(error) => Err(StreamError::LastOperationFailed(error.into())),
            State::Closed => Err(StreamError::Closed),
            state => {
                let room = if matches!(state, State::Ready) { limit::WRITTEN_AT_ONCE_MAX } else { 0 };
                self.state = state;
                Ok(room)
            }
        }
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        if let State::Busy(write) = &mut self.state {
            self.state = write.await.map_or_else(State::Failed, |()| State::Ready);
        }
    }
}

#[wasmtime_wasi::async_trait]
impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > self.room()? {
            return Err(StreamError::trap("it wrote more than it was allowed"));
        }
        self.state = State::Busy(spawn(self.target.write(bytes)));
        Ok(())
    }

    /// What most guests call: without a task of its own.
    async fn blocking_write_and_flush(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.ready().await;
        self.room()?;
        self.state = self.target.write(bytes).await.map_or_else(State::Failed, |()| State::Ready);
        self.room().map(drop)
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.room().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.room()
    }

    /// What was written before the stream is dropped is in the file.
    async fn cancel(&mut self) {
        self.ready().await;
    }
}

/// Reads a stream of WASI 0.3 into a file.
pub(super) struct Consumer {
    target: Target,
    write: Option<(usize, Write)>,
    result: Option<oneshot::Sender<Result<(), ErrorCode>>>,
}

impl Consumer {
    pub(super) fn new(target: Target, result: oneshot::Sender<Result<(), ErrorCode>>) -> Self {
        Self { target, write: None, result: Some(result) }
    }

    fn tell(&mut self, result: Result<(), ErrorCode>) {
        if let Some(told) = self.result.take() {
            // The guest need not wait for it.
            let _ = told.send(result);
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.tell(Ok(()));
    }
}

impl<D> StreamConsumer<D> for Consumer {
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
        let (taken, write) = this.write.get_or_insert_with(|| {
            let bytes = source.remaining();
            let taken = bytes.len().min(limit::WRITTEN_AT_ONCE_MAX);
            (taken, spawn(target.write(Bytes::copy_from_slice(&bytes[..taken]))))
        });
        let (taken, written) = (*taken, ready!(Pin::new(write).poll(cx)));
        this.write = None;
        Poll::Ready(Ok(match written {
            Ok(()) => {
                source.mark_read(taken);
                Consumed::Completed
            }
            Err(error) => {
                this.tell(Err(error.into()));
                Consumed::Dropped
            }
        }))
    }
}
