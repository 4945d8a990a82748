//! Key-value stores: in the memory of the node, and on servers.

mod cursors;
mod link;
pub(crate) mod memory;
pub(crate) mod nats;
pub(crate) mod redis;
mod servers;

pub use cursors::Cursors;

use crate::limit;

/// What is more than a store takes or gives at once. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooMuch {
    #[error("a key has {0} bytes, and may have {most}", most = limit::KEY_BYTES_MAX)]
    Key(usize),
    #[error("the answer would have more than {most} MiB: ask for fewer keys", most = limit::ANSWER_BYTES_MAX >> 20)]
    Answer,
    #[error("the stores of this workload would have more than {most} MiB", most = limit::MEMORY_BYTES_MAX >> 20)]
    Workload,
    #[error("the node has no memory left for stores")]
    Node,
}

impl From<TooMuch> for String {
    fn from(what: TooMuch) -> Self {
        what.to_string()
    }
}

/// Refuses keys that are too long.
fn check_keys(keys: impl Iterator<Item = impl AsRef<str>>) -> Result<(), TooMuch> {
    let mut lengths = keys.map(|key| key.as_ref().len());
    lengths.find(|len| *len > limit::KEY_BYTES_MAX).map_or(Ok(()), |len| Err(TooMuch::Key(len)))
}
