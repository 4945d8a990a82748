//! Objects that a guest writes.
//!
//! It may ask a container to take a value before it writes it, or afterwards. In the first case the bytes stream
//! into the container; in the second they wait in the host's memory, within a bound.

use super::incoming::LATE;
use crate::instance::quotas::Uploads;
use crate::limit;
use crate::providers::blobstore::{Chunks, Container};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{timeout, timeout_at};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn};

/// A value that a guest writes.
pub struct Outgoing {
    pipe: Arc<Pipe>,
    has_writer: bool,
    upload: Option<Upload>,
}

struct Upload {
    result: AbortOnDropJoinHandle<Result<(), String>>,
    _place: OwnedSemaphorePermit,
}

impl Outgoing {
    pub(super) fn new(uploads: &Arc<Uploads>) -> Self {
        let pipe = Pipe {
            uploads: Arc::clone(uploads),
            state: Mutex::default(),
            readable: Notify::new(),
            writable: Notify::new(),
        };
        Self { pipe: Arc::new(pipe), has_writer: false, upload: None }
    }

    /// Its stream, once.
    pub(super) fn writer(&mut self) -> Option<Writer> {
        let is_first = !std::mem::replace(&mut self.has_writer, true);
        is_first.then(|| Writer(Arc::clone(&self.pipe)))
    }

    /// Begins to write it to an object.
    pub(super) fn write_to(
        &mut self,
        container: &Arc<dyn Container>,
        name: String,
        due: Instant,
    ) -> Result<(), String> {
        if self.upload.is_some() {
            return Err("this value is written already: make one for each object".to_owned());
        }
        let place = Arc::clone(&self.pipe.uploads.places).try_acquire_owned();
        let place = place.map_err(|_| {
            format!("{} objects are being written already: finish one first", limit::UPLOADS_AT_ONCE_MAX)
        })?;
        self.pipe.state().is_taken = true;
        self.pipe.writable.notify_one();
        let (container, pipe) = (Arc::clone(container), Arc::clone(&self.pipe));
        let result = spawn(async move {
            let put = container.put(name, pipe.chunks());
            let put = timeout_at(due.into(), put).await.unwrap_or_else(|_| Err(LATE.to_owned()));
            // The writer gets this error.
            let why = put.as_ref().err().cloned();
            pipe.state().failed = Some(why.unwrap_or_else(|| "the object is complete".to_owned()));
            pipe.writable.notify_one();
            put
        });
        self.upload = Some(Upload { result, _place: place });
        Ok(())
    }

    /// Whether dropping it now leaves an object unwritten.
    pub(super) fn is_unfinished(&self) -> bool {
        self.upload.is_some()
    }

    /// All is written: waits until the container has it.
    pub(super) async fn finish(self, within: Duration) -> Result<(), String> {
        let Some(upload) = self.upload else {
            return Err("no container has this value: call `write-data` before `finish`".to_owned());
        };
        self.pipe.state().is_complete = true;
        self.pipe.readable.notify_one();
        timeout(within, upload.result).await.unwrap_or_else(|_| Err(LATE.to_owned()))
    }
}

/// Between the guest that writes and the container that reads.
struct Pipe {
    uploads: Arc<Uploads>,
    state: Mutex<State>,
    readable: Notify,
    writable: Notify,
}

#[derive(Default)]
struct State {
    /// What was written and not read yet.
    written: BytesMut,
    is_taken: bool,
    is_complete: bool,
    /// Why nothing more is read.
    failed: Option<String>,
}

impl Pipe {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is written, until the value is complete.
    fn chunks(self: &Arc<Self>) -> Chunks {
        stream::unfold(Arc::clone(self), |pipe| async move {
            loop {
                let (chunk, is_complete) = {
                    let mut state = pipe.state();
                    (std::mem::take(&mut state.written).freeze(), state.is_complete)
                };
                if !chunk.is_empty() {
                    pipe.uploads.bytes.fetch_sub(chunk.len(), Relaxed);
                    pipe.writable.notify_one();
                    return Some((Ok(chunk), pipe));
                }
                if is_complete {
                    return None;
                }
                pipe.readable.notified().await;
            }
        })
        .boxed()
    }

    /// How much may be written now; 0 if it is worth waiting.
    fn room(&self) -> StreamResult<usize> {
        let failed = |why: String| Err(StreamError::LastOperationFailed(wasmtime::Error::msg(why)));
        let state = self.state();
        if let Some(why) = &state.failed {
            return failed(why.clone());
        }
        if state.is_taken {
            return Ok(limit::WRITTEN_AT_ONCE_MAX.saturating_sub(state.written.len()));
        }
        let waiting = self.uploads.bytes.load(Relaxed);
        match limit::EARLY_OBJECT_BYTES_MAX.saturating_sub(waiting) {
            0 => failed(format!(
                "more than {} MiB were written before a container has them: call `write-data` first, then write",
                limit::EARLY_OBJECT_BYTES_MAX >> 20
            )),
            room => Ok(room.min(limit::WRITTEN_AT_ONCE_MAX)),
        }
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let bytes = self.state().written.len();
        self.uploads.bytes.fetch_sub(bytes, Relaxed);
    }
}

/// The stream by which a guest writes a value.
pub(super) struct Writer(Arc<Pipe>);

#[wasmtime_wasi::async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        while matches!(self.0.room(), Ok(0)) {
            self.0.writable.notified().await;
        }
    }
}

#[wasmtime_wasi::async_trait]
impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > self.0.room()? {
            return Err(StreamError::trap("it wrote more than it was allowed"));
        }
        self.0.uploads.bytes.fetch_add(bytes.len(), Relaxed);
        self.0.state().written.extend_from_slice(&bytes);
        self.0.readable.notify_one();
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.0.room().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.0.room()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(value: &mut Outgoing) -> (usize, Option<String>) {
        let mut writer = value.writer().unwrap();
        let mut written = 0;
        loop {
            match writer.check_write() {
                Ok(0) => return (written, None),
                Ok(room) => writer.write(Bytes::from(vec![0; room])).unwrap(),
                Err(error) => return (written, Some(error.to_string())),
            }
            written += limit::WRITTEN_AT_ONCE_MAX;
        }
    }

    #[test]
    fn what_no_container_has_yet_is_bounded_over_all_values_of_an_instance() {
        let uploads = Arc::default();
        let mut values = [Outgoing::new(&uploads), Outgoing::new(&uploads)];
        let (bytes, error) = written(&mut values[0]);
        assert_eq!(bytes, limit::EARLY_OBJECT_BYTES_MAX);
        assert!(error.unwrap().contains("call `write-data` first"));
        assert!(written(&mut values[1]).1.is_some());
        drop(values);
        assert_eq!(uploads.bytes.load(Relaxed), 0);
    }

    struct Never;

    impl Container for Never {
        fn put(&self, _: String, chunks: Chunks) -> crate::Later<()> {
            Box::pin(async move {
                let _held = chunks;
                std::future::pending().await
            })
        }

        fn get(
            &self,
            _: String,
            _: std::ops::Range<u64>,
        ) -> crate::Later<Option<crate::providers::blobstore::Object>> {
            Box::pin(std::future::pending())
        }

        fn info(&self, _: String) -> crate::Later<Option<crate::providers::blobstore::ObjectInfo>> {
            Box::pin(std::future::pending())
        }

        fn list(&self) -> crate::providers::blobstore::Names {
            stream::pending().boxed()
        }

        fn delete(&self, _: Vec<String>) -> crate::Later<()> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn a_container_that_takes_nothing_costs_its_writer_an_error_in_time_and_little_memory() {
        let (uploads, never) = (Arc::default(), Arc::new(Never) as Arc<dyn Container>);
        let mut value = Outgoing::new(&uploads);
        let due = Instant::now() + Duration::from_millis(50);
        value.write_to(&never, "a".into(), due).unwrap();
        assert!(value.write_to(&never, "b".into(), due).is_err());
        let mut writer = value.writer().unwrap();
        let all = Bytes::from(vec![0; 4 * limit::WRITTEN_AT_ONCE_MAX]);
        let error = writer.blocking_write_and_flush(all).await.unwrap_err().to_string();
        assert!(error.contains(LATE), "{error}");
        assert!(uploads.bytes.load(Relaxed) <= limit::WRITTEN_AT_ONCE_MAX);
        assert_eq!(value.finish(Duration::from_secs(1)).await, Err(LATE.to_owned()));
    }
}
