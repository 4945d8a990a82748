//! The provider traits for object containers.

use super::Later;
use bytes::Bytes;
use futures::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

/// The containers of one workload.
pub trait Containers: Send + Sync {
    /// Opens the container called `name`. Returns `None` if the manifest does not declare it.
    fn open(&self, name: &str) -> Option<Arc<dyn Container>>;
}

/// A stream of an object's bytes, in chunks of any size. An error message ends the stream.
pub type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// A stream of object names. An error message ends the stream.
pub type Names = BoxStream<'static, Result<String, String>>;

/// A collection of named objects.
///
/// All methods are called and polled within a tokio runtime, and must not block. The caller enforces timeouts
/// by dropping the future, which cancels the operation.
pub trait Container: Send + Sync {
    /// Creates or replaces an object once all chunks have arrived. If a chunk is an error or the future is
    /// dropped, the object is left unchanged.
    fn put(&self, name: String, chunks: Chunks) -> Later<()>;
    /// Reads a byte range of an object, clamped to the object's size. Returns `None` if the object does not
    /// exist.
    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>>;
    /// Returns an object's metadata, or `None` if the object does not exist.
    fn info(&self, name: String) -> Later<Option<ObjectInfo>>;
    /// Lists the names of all objects, in any order.
    fn list(&self) -> Names;
    /// Deletes objects. Deleting an object that does not exist is not an error.
    fn delete(&self, names: Vec<String>) -> Later<()>;
}

/// An object that is being read.
pub struct Object {
    /// Number of bytes that `chunks` will yield.
    pub size_bytes: u64,
    /// The object's bytes. The stream yields bytes of a single version of the object, or ends with an error.
    pub chunks: Chunks,
}

/// An object's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Size of the object in bytes.
    pub size_bytes: u64,
    /// Time at which the object was written.
    pub written: SystemTime,
}
