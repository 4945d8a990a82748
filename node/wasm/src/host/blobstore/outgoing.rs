//! Objects that a guest writes.
//!
//! A guest may call `write-data` before or after writing a value's bytes. If before, the bytes are streamed
//! to the container. If after, they are buffered in host memory, up to a limit.

use super::incoming::TIMED_OUT_MESSAGE;
use crate::instance::quotas::UploadBudget;
use crate::limit;
use crate::providers::blobstore::{Chunks, Container};
use crate::trace::Traced;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{timeout, timeout_at};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn};

/// A value that a guest writes (`outgoing-value`).
pub struct OutgoingValue {
    pipe: Arc<UploadPipe>,
    is_writer_taken: bool,
    upload: Option<ObjectUpload>,
}

struct ObjectUpload {
    task: AbortOnDropJoinHandle<Result<(), String>>,
    _permit: OwnedSemaphorePermit,
}

impl OutgoingValue {
    pub(super) fn new(uploads: &Arc<UploadBudget>) -> Self {
        let pipe = UploadPipe {
            upload_budget: Arc::clone(uploads),
            state: Mutex::default(),
            readable_signal: Notify::new(),
            writable_signal: Notify::new(),
        };
        Self { pipe: Arc::new(pipe), is_writer_taken: false, upload: None }
    }

    /// Returns the value's output stream, or `None` if it was already taken.
    pub(super) fn take_writer(&mut self) -> Option<ObjectWriter> {
        let is_first = !std::mem::replace(&mut self.is_writer_taken, true);
        is_first.then(|| ObjectWriter(Arc::clone(&self.pipe)))
    }

    /// Starts uploading the value to the object `name` in `container`.
    pub(super) fn start_upload(
        &mut self,
        container: &Arc<dyn Container>,
        name: String,
        deadline: Instant,
    ) -> Result<(), String> {
        if self.upload.is_some() {
            return Err(
                "this value was already written to an object: create a new value for each object".to_owned()
            );
        }
        let permit = Arc::clone(&self.pipe.upload_budget.concurrent_upload_permits).try_acquire_owned();
        let permit = permit.map_err(|_| {
            format!(
                "{} objects are already being written, which is the limit: finish one of them first",
                limit::UPLOADS_AT_ONCE_MAX
            )
        })?;
        self.pipe.lock_state().has_upload_started = true;
        self.pipe.writable_signal.notify_one();
        let (container, pipe) = (Arc::clone(container), Arc::clone(&self.pipe));
        let result = spawn(Traced::inherit(Box::pin(async move {
            let put = container.put(name, pipe.chunk_stream());
            let put =
                timeout_at(deadline.into(), put).await.unwrap_or_else(|_| Err(TIMED_OUT_MESSAGE.to_owned()));
            // Further writes by the guest fail with this error.
            let reason = put.as_ref().err().cloned();
            pipe.lock_state().close_reason =
                Some(reason.unwrap_or_else(|| "the upload has already completed".to_owned()));
            pipe.writable_signal.notify_one();
            put
        })));
        self.upload = Some(ObjectUpload { task: result, _permit: permit });
        Ok(())
    }

    /// Returns whether dropping the value would abort an upload.
    pub(super) fn has_unfinished_upload(&self) -> bool {
        self.upload.is_some()
    }

    /// Marks the value as complete, and waits until the container has stored it.
    pub(super) async fn finish(self, time_limit: Duration) -> Result<(), String> {
        let Some(upload) = self.upload else {
            return Err(
                "the outgoing value was not passed to a container: call `write-data` before `finish`"
                    .to_owned(),
            );
        };
        self.pipe.lock_state().is_value_complete = true;
        self.pipe.readable_signal.notify_one();
        timeout(time_limit, upload.task).await.unwrap_or_else(|_| Err(TIMED_OUT_MESSAGE.to_owned()))
    }
}

/// Buffer between the guest that writes a value and the container that reads it.
struct UploadPipe {
    upload_budget: Arc<UploadBudget>,
    state: Mutex<PipeState>,
    readable_signal: Notify,
    writable_signal: Notify,
}

#[derive(Default)]
struct PipeState {
    /// Bytes that the guest has written and the container has not read yet.
    buffer: BytesMut,
    has_upload_started: bool,
    is_value_complete: bool,
    /// The reason why the container stopped reading.
    close_reason: Option<String>,
}

impl UploadPipe {
    fn lock_state(&self) -> MutexGuard<'_, PipeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a stream of the written bytes, which ends when the value is complete.
    fn chunk_stream(self: &Arc<Self>) -> Chunks {
        stream::unfold(Arc::clone(self), |pipe| async move {
            loop {
                let (chunk, is_complete) = {
                    let mut state = pipe.lock_state();
                    (std::mem::take(&mut state.buffer).freeze(), state.is_value_complete)
                };
                if !chunk.is_empty() {
                    pipe.upload_budget.buffered_bytes.fetch_sub(chunk.len(), Relaxed);
                    pipe.writable_signal.notify_one();
                    return Some((Ok(chunk), pipe));
                }
                if is_complete {
                    return None;
                }
                pipe.readable_signal.notified().await;
            }
        })
        .boxed()
    }

    /// Returns the number of bytes that may be written without waiting. Zero means that the writer should
    /// wait.
    fn write_capacity(&self) -> StreamResult<usize> {
        let failed = |reason: String| Err(StreamError::LastOperationFailed(wasmtime::Error::msg(reason)));
        let state = self.lock_state();
        if let Some(reason) = &state.close_reason {
            return failed(reason.clone());
        }
        if state.has_upload_started {
            return Ok(limit::WRITTEN_AT_ONCE_MAX.saturating_sub(state.buffer.len()));
        }
        let waiting = self.upload_budget.buffered_bytes.load(Relaxed);
        match limit::EARLY_OBJECT_BYTES_MAX.saturating_sub(waiting) {
            0 => failed(format!(
                "more than {} MiB were written before the value was passed to a container: call \
                 `write-data` first, then write",
                limit::EARLY_OBJECT_BYTES_MAX >> 20
            )),
            capacity => Ok(capacity.min(limit::WRITTEN_AT_ONCE_MAX)),
        }
    }
}

impl Drop for UploadPipe {
    fn drop(&mut self) {
        let bytes = self.lock_state().buffer.len();
        self.upload_budget.buffered_bytes.fetch_sub(bytes, Relaxed);
    }
}

/// The output stream through which a guest writes a value.
pub(super) struct ObjectWriter(Arc<UploadPipe>);

#[wasmtime_wasi::async_trait]
impl Pollable for ObjectWriter {
    async fn ready(&mut self) {
        while matches!(self.0.write_capacity(), Ok(0)) {
            self.0.writable_signal.notified().await;
        }
    }
}

#[wasmtime_wasi::async_trait]
impl OutputStream for ObjectWriter {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > self.0.write_capacity()? {
            return Err(StreamError::trap("the write exceeds the size permitted by `check-write`"));
        }
        self.0.upload_budget.buffered_bytes.fetch_add(bytes.len(), Relaxed);
        self.0.lock_state().buffer.extend_from_slice(&bytes);
        self.0.readable_signal.notify_one();
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.0.write_capacity().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.0.write_capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_until_full(value: &mut OutgoingValue) -> (usize, Option<String>) {
        let mut writer = value.take_writer().unwrap();
        let mut written = 0;
        loop {
            match writer.check_write() {
                Ok(0) => return (written, None),
                Ok(capacity) => writer.write(Bytes::from(vec![0; capacity])).unwrap(),
                Err(error) => return (written, Some(error.to_string())),
            }
            written += limit::WRITTEN_AT_ONCE_MAX;
        }
    }

    #[test]
    fn early_write_buffer_limit_is_shared_by_all_values_of_an_instance() {
        let uploads = Arc::default();
        let mut values = [OutgoingValue::new(&uploads), OutgoingValue::new(&uploads)];
        let (bytes, error) = write_until_full(&mut values[0]);
        assert_eq!(bytes, limit::EARLY_OBJECT_BYTES_MAX);
        assert!(error.unwrap().contains("call `write-data` first"));
        assert!(write_until_full(&mut values[1]).1.is_some());
        drop(values);
        assert_eq!(uploads.buffered_bytes.load(Relaxed), 0);
    }

    struct StalledContainer;

    impl Container for StalledContainer {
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
    async fn stalled_container_times_out_the_writer_with_bounded_memory_use() {
        let (uploads, stalled) = (Arc::default(), Arc::new(StalledContainer) as Arc<dyn Container>);
        let mut value = OutgoingValue::new(&uploads);
        let deadline = Instant::now() + Duration::from_millis(50);
        value.start_upload(&stalled, "a".into(), deadline).unwrap();
        assert!(value.start_upload(&stalled, "b".into(), deadline).is_err());
        let mut writer = value.take_writer().unwrap();
        let all = Bytes::from(vec![0; 4 * limit::WRITTEN_AT_ONCE_MAX]);
        let error = writer.blocking_write_and_flush(all).await.unwrap_err().to_string();
        assert!(error.contains(TIMED_OUT_MESSAGE), "{error}");
        assert!(uploads.buffered_bytes.load(Relaxed) <= limit::WRITTEN_AT_ONCE_MAX);
        assert_eq!(value.finish(Duration::from_secs(1)).await, Err(TIMED_OUT_MESSAGE.to_owned()));
    }
}
