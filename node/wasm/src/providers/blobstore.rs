//! The provider traits for object containers.

use super::Later;
use bytes::Bytes;
use futures::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

/// The containers of one workload.
pub trait Containers: Send + Sync {
    /// The container of this name; none if the manifest names none.
    fn open(&self, name: &str) -> Option<Arc<dyn Container>>;
}

/// Bytes of an object in pieces of any size. An error in words is the last item.
pub type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// Names of objects. An error in words is the last item.
pub type Names = BoxStream<'static, Result<String, String>>;

/// Objects by their names. All of it is called and polled within a tokio runtime, by threads that must not be
/// blocked. The caller bounds the time: it drops what takes too long, and that ends the operation.
pub trait Container: Send + Sync {
    /// Creates or replaces an object, once all chunks have come. If one is an error, or this is dropped, the object
    /// stays as it was.
    fn put(&self, name: String, chunks: Chunks) -> Later<()>;
    /// The bytes of an object in this range, as far as it has them; none if there is no such object.
    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>>;
    /// What is known of an object; none if there is no such object.
    fn info(&self, name: String) -> Later<Option<ObjectInfo>>;
    /// The names of all objects, in any order.
    fn list(&self) -> Names;
    /// Deletes objects. One that is not there is no error.
    fn delete(&self, names: Vec<String>) -> Later<()>;
}

/// An object that is being read.
pub struct Object {
    /// How many bytes come.
    pub size_bytes: u64,
    /// The bytes. They are those of one version of the object, or end with an error.
    pub chunks: Chunks,
}

/// What is known of an object without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Its length.
    pub size_bytes: u64,
    /// When it was written.
    pub written: SystemTime,
}
