//! Objects and object listings that a guest reads, each with a deadline.

use crate::limit;
use crate::providers::blobstore::{Chunks, Names, Object};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use std::time::Instant;
use tokio::time::timeout_at;
use wasmtime_wasi::p2::{InputStream, Pollable, StreamError, StreamResult};

/// Error message for an operation that timed out.
pub(super) const TIMED_OUT_MESSAGE: &str = "the operation did not complete in time";

/// An object that a guest has requested (`incoming-value`).
pub struct IncomingObject {
    /// Description of the object, for error messages.
    pub(super) label_for_errors: String,
    pub(super) object: Object,
    pub(super) deadline: Instant,
}

impl IncomingObject {
    /// Reads the whole object into memory.
    pub(super) async fn read_all(self) -> Result<Vec<u8>, String> {
        let max_bytes = limit::OBJECT_BYTES_AT_ONCE_MAX;
        if self.object.size_bytes > max_bytes as u64 {
            return Err(format!(
                "{} has {} bytes, more than the {} MiB that can be read in one call: read the object as a \
                 stream",
                self.label_for_errors,
                self.object.size_bytes,
                max_bytes >> 20
            ));
        }
        let mut reader = self.into_reader();
        let mut all = Vec::new();
        while let Some(chunk) = reader.next_chunk().await {
            all.extend_from_slice(&chunk?);
            if all.len() > max_bytes {
                return Err(format!("{} is longer than its declared size", reader.label_for_errors));
            }
        }
        Ok(all)
    }

    pub(super) fn into_reader(self) -> ObjectReader {
        ObjectReader {
            label_for_errors: self.label_for_errors,
            chunks: self.object.chunks,
            deadline: self.deadline,
            unread_chunk: None,
            is_finished: false,
        }
    }
}

/// The input stream through which a guest reads an object.
pub(super) struct ObjectReader {
    label_for_errors: String,
    chunks: Chunks,
    deadline: Instant,
    /// A chunk or error that was received but not yet read by the guest.
    unread_chunk: Option<Result<Bytes, String>>,
    is_finished: bool,
}

impl ObjectReader {
    async fn next_chunk(&mut self) -> Option<Result<Bytes, String>> {
        while !self.is_finished {
            let next = timeout_at(self.deadline.into(), self.chunks.next()).await;
            let next = next.unwrap_or_else(|_| Some(Err(TIMED_OUT_MESSAGE.to_owned())));
            self.is_finished = !matches!(next, Some(Ok(_)));
            match next {
                Some(Ok(chunk)) if chunk.is_empty() => {}
                next => {
                    return next
                        .map(|next| next.map_err(|reason| format!("{}: {reason}", self.label_for_errors)));
                }
            }
        }
        None
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for ObjectReader {
    async fn ready(&mut self) {
        if self.unread_chunk.is_none() {
            self.unread_chunk = self.next_chunk().await;
        }
    }
}

#[wasmtime_wasi::async_trait]
impl InputStream for ObjectReader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        // A guest may read without polling for readiness first.
        let _ = self.ready().now_or_never();
        match self.unread_chunk.take() {
            Some(Ok(mut chunk)) => {
                let part = chunk.split_to(size.min(chunk.len()));
                self.unread_chunk = (!chunk.is_empty()).then_some(Ok(chunk));
                Ok(part)
            }
            Some(Err(reason)) => Err(StreamError::LastOperationFailed(wasmtime::Error::msg(reason))),
            None if self.is_finished => Err(StreamError::Closed),
            None => Ok(Bytes::new()),
        }
    }
}

/// An object listing that a guest reads (`stream-object-names`).
pub struct ObjectListing {
    /// Description of the container, for error messages.
    pub(super) label_for_errors: String,
    pub(super) names: Names,
    pub(super) deadline: Instant,
}

impl ObjectListing {
    /// Returns up to `count` names, and whether the listing has ended.
    pub(super) async fn next_names(&mut self, count: u64) -> Result<(Vec<String>, bool), String> {
        let (mut read, mut bytes) = (Vec::new(), 0);
        while (read.len() as u64) < count && bytes < limit::NAMES_BYTES_AT_ONCE_MAX {
            let next = timeout_at(self.deadline.into(), self.names.next()).await;
            match next.unwrap_or_else(|_| Some(Err(TIMED_OUT_MESSAGE.to_owned()))) {
                Some(Ok(name)) => {
                    bytes += name.len() + size_of::<String>();
                    read.push(name);
                }
                Some(Err(reason)) => return Err(format!("{}: {reason}", self.label_for_errors)),
                None => return Ok((read, true)),
            }
        }
        Ok((read, false))
    }
}
