//! The directories and file streams that one instance has open.

use crate::files::replica::MountedDirs;
use crate::limit;
use std::marker::PhantomData;
use std::sync::Arc;
use tokio::sync::Semaphore;
use wasmtime::component::{Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::filesystem::types::DirectoryEntryStream;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

/// The mounted directories and open file streams of one instance.
pub(crate) struct InstanceFiles {
    pub mounted_dirs: Arc<MountedDirs>,
    pub read_streams: ResourceCountLimiter<DynInputStream>,
    pub write_streams: ResourceCountLimiter<DynOutputStream>,
    pub dir_listings: ResourceCountLimiter<DirectoryEntryStream>,
    /// Permits for WASI 0.3 directory listings.
    pub p3_listing_permits: Arc<Semaphore>,
}

impl InstanceFiles {
    pub(crate) fn new(found: &Arc<MountedDirs>) -> Self {
        let (readers, writers, lists) = Default::default();
        let lists_async = Arc::new(Semaphore::new(limit::FILE_LISTS_MAX));
        Self {
            mounted_dirs: Arc::clone(found),
            read_streams: readers,
            write_streams: writers,
            dir_listings: lists,
            p3_listing_permits: lists_async,
        }
    }
}

/// Tracks the handles of an instance's resources of one type, in order to limit their number.
pub(crate) struct ResourceCountLimiter<T>(Vec<u32>, PhantomData<fn() -> T>);

impl<T: Send + 'static> ResourceCountLimiter<T> {
    /// Starts tracking `new`. Returns `false` if `max` resources are already live.
    pub(crate) fn try_track(&mut self, table: &ResourceTable, new: &Resource<T>, max: usize) -> bool {
        // `new` may have the number of a resource that was dropped.
        self.0.retain(|&number| number != new.rep() && table.get(&Resource::<T>::new_borrow(number)).is_ok());
        let has_capacity = self.0.len() < max;
        self.0.extend(has_capacity.then(|| new.rep()));
        has_capacity
    }
}

impl<T> Default for ResourceCountLimiter<T> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}
