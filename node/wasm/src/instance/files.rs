//! The directories and file streams that one instance has open.

use crate::files::replica::Found;
use crate::limit;
use std::marker::PhantomData;
use std::sync::Arc;
use tokio::sync::Semaphore;
use wasmtime::component::{Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::filesystem::types::DirectoryEntryStream;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

/// What one instance has of its files.
pub(crate) struct InstanceFiles {
    pub found: Arc<Found>,
    pub readers: Held<DynInputStream>,
    pub writers: Held<DynOutputStream>,
    pub lists: Held<DirectoryEntryStream>,
    /// The same of WASI 0.3.
    pub lists_async: Arc<Semaphore>,
}

impl InstanceFiles {
    pub(crate) fn new(found: &Arc<Found>) -> Self {
        let (readers, writers, lists) = Default::default();
        let lists_async = Arc::new(Semaphore::new(limit::FILE_LISTS_MAX));
        Self { found: Arc::clone(found), readers, writers, lists, lists_async }
    }
}

/// Resources of one kind that an instance has, by their numbers.
pub(crate) struct Held<T>(Vec<u32>, PhantomData<fn() -> T>);

impl<T: Send + 'static> Held<T> {
    /// Takes note of one more, unless there are enough.
    pub(crate) fn admit(&mut self, table: &ResourceTable, new: &Resource<T>, max: usize) -> bool {
        self.0.retain(|number| table.get(&Resource::<T>::new_borrow(*number)).is_ok());
        let has_room = self.0.len() < max;
        self.0.extend(has_room.then(|| new.rep()));
        has_room
    }
}

impl<T> Default for Held<T> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}
