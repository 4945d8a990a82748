//! The bytes of an object in parts of one length, from chunks of any.

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use orbweave_wasm::Chunks;

/// The bytes of an object in parts of one length.
pub struct PartSplitter {
    chunks: Chunks,
    part_bytes: usize,
    rest: Bytes,
}

impl PartSplitter {
    /// From chunks of any length.
    pub fn new(chunks: Chunks, part_bytes: usize) -> Self {
        Self { chunks, part_bytes, rest: Bytes::new() }
    }

    /// The next part. The last is shorter than the others, and may be empty.
    pub async fn next(&mut self) -> Result<Bytes, String> {
        let mut part = BytesMut::new();
        loop {
            let room = self.part_bytes - part.len();
            part.extend_from_slice(&self.rest.split_to(room.min(self.rest.len())));
            if part.len() == self.part_bytes {
                return Ok(part.freeze());
            }
            match self.chunks.next().await {
                Some(chunk) => self.rest = chunk?,
                None => return Ok(part.freeze()),
            }
        }
    }
}
