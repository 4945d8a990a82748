//! Objects and lists of objects that a guest reads, each within a deadline.

use crate::limit;
use crate::providers::blobstore::{Chunks, Names, Object};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use std::time::Instant;
use tokio::time::timeout_at;
use wasmtime_wasi::p2::{InputStream, Pollable, StreamError, StreamResult};

/// The error of an operation that takes too long.
pub(super) const LATE: &str = "it did not answer in time";

/// An object that was asked for.
pub struct Incoming {
    /// The object, for error messages.
    pub(super) of: String,
    pub(super) object: Object,
    pub(super) due: Instant,
}

impl Incoming {
    /// All of it at once.
    pub(super) async fn whole(self) -> Result<Vec<u8>, String> {
        let most = limit::OBJECT_BYTES_AT_ONCE_MAX;
        if self.object.size_bytes > most as u64 {
            return Err(format!(
                "{} has {} bytes, more than the {} MiB that are given at once: read it as a stream",
                self.of,
                self.object.size_bytes,
                most >> 20
            ));
        }
        let mut reader = self.reader();
        let mut all = Vec::new();
        while let Some(chunk) = reader.next().await {
            all.extend_from_slice(&chunk?);
            if all.len() > most {
                return Err(format!("{} is longer than it said", reader.of));
            }
        }
        Ok(all)
    }

    pub(super) fn reader(self) -> Reader {
        Reader { of: self.of, chunks: self.object.chunks, due: self.due, next: None, is_over: false }
    }
}

/// The bytes of an object as a guest reads them.
pub(super) struct Reader {
    of: String,
    chunks: Chunks,
    due: Instant,
    /// What came and was not read yet.
    next: Option<Result<Bytes, String>>,
    is_over: bool,
}

impl Reader {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        while !self.is_over {
            let next = timeout_at(self.due.into(), self.chunks.next()).await;
            let next = next.unwrap_or_else(|_| Some(Err(LATE.to_owned())));
            self.is_over = !matches!(next, Some(Ok(_)));
            match next {
                Some(Ok(chunk)) if chunk.is_empty() => {}
                next => return next.map(|next| next.map_err(|why| format!("{}: {why}", self.of))),
            }
        }
        None
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Reader {
    async fn ready(&mut self) {
        if self.next.is_none() {
            self.next = self.next().await;
        }
    }
}

#[wasmtime_wasi::async_trait]
impl InputStream for Reader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        // A guest may read without waiting.
        let _ = self.ready().now_or_never();
        match self.next.take() {
            Some(Ok(mut chunk)) => {
                let part = chunk.split_to(size.min(chunk.len()));
                self.next = (!chunk.is_empty()).then_some(Ok(chunk));
                Ok(part)
            }
            Some(Err(why)) => Err(StreamError::LastOperationFailed(wasmtime::Error::msg(why))),
            None if self.is_over => Err(StreamError::Closed),
            None => Ok(Bytes::new()),
        }
    }
}

/// A list of objects that a guest reads.
pub struct Listing {
    /// The container, for error messages.
    pub(super) of: String,
    pub(super) names: Names,
    pub(super) due: Instant,
}

impl Listing {
    /// At most so many names, and whether they were the last.
    pub(super) async fn next(&mut self, count: u64) -> Result<(Vec<String>, bool), String> {
        let (mut read, mut bytes) = (Vec::new(), 0);
        while (read.len() as u64) < count && bytes < limit::NAMES_BYTES_AT_ONCE_MAX {
            let next = timeout_at(self.due.into(), self.names.next()).await;
            match next.unwrap_or_else(|_| Some(Err(LATE.to_owned()))) {
                Some(Ok(name)) => {
                    bytes += name.len() + size_of::<String>();
                    read.push(name);
                }
                Some(Err(why)) => return Err(format!("{}: {why}", self.of)),
                None => return Ok((read, true)),
            }
        }
        Ok((read, false))
    }
}
