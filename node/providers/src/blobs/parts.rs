//! Splits a stream of arbitrarily sized chunks into fixed-size parts.

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use orbweave_wasm::Chunks;

/// A reader that returns an object's bytes in fixed-size parts.
pub struct UploadPartReader {
    chunks: Chunks,
    part_bytes: usize,
    unread_chunk_remainder: Bytes,
}

impl UploadPartReader {
    /// Creates a reader that regroups `chunks` into parts of `part_bytes` bytes.
    pub fn new(chunks: Chunks, part_bytes: usize) -> Self {
        Self { chunks, part_bytes, unread_chunk_remainder: Bytes::new() }
    }

    /// Returns the next part. The last part is shorter than the others, and may be empty.
    pub async fn next(&mut self) -> Result<Bytes, String> {
        let mut part = BytesMut::new();
        loop {
            let missing_bytes = self.part_bytes - part.len();
            part.extend_from_slice(
                &self.unread_chunk_remainder.split_to(missing_bytes.min(self.unread_chunk_remainder.len())),
            );
            if part.len() == self.part_bytes {
                return Ok(part.freeze());
            }
            match self.chunks.next().await {
                Some(chunk) => self.unread_chunk_remainder = chunk?,
                None => return Ok(part.freeze()),
            }
        }
    }
}
