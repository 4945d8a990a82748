//! Key-value stores, in the node's memory or on external servers.

mod cursors;
mod link;
pub(crate) mod memory;
pub(crate) mod nats;
pub(crate) mod redis;
mod servers;

pub use cursors::Cursors;
pub(crate) use servers::TcpRoutes;

use crate::limit;

/// A size limit that a store operation would exceed. The store was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SizeLimitError {
    #[error("a key has {0} bytes, but the limit is {most}", most = limit::KEY_BYTES_MAX)]
    KeyTooLong(usize),
    #[error("the response would exceed {most} MiB: request fewer keys", most = limit::ANSWER_BYTES_MAX >> 20)]
    ResponseTooLarge,
    #[error("the stores of this workload would exceed {most} MiB", most = limit::MEMORY_BYTES_MAX >> 20)]
    WorkloadMemoryFull,
    #[error("the node has no memory left for in-memory stores")]
    NodeMemoryFull,
}

impl From<SizeLimitError> for String {
    fn from(error: SizeLimitError) -> Self {
        error.to_string()
    }
}

/// Fails if any key is too long.
fn check_key_lengths(keys: impl Iterator<Item = impl AsRef<str>>) -> Result<(), SizeLimitError> {
    let mut lengths = keys.map(|key| key.as_ref().len());
    lengths.find(|len| *len > limit::KEY_BYTES_MAX).map_or(Ok(()), |len| Err(SizeLimitError::KeyTooLong(len)))
}
