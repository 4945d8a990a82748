//! Wraps the `wasi:filesystem@0.2` functions that need resource limits.

use super::reserve_dir_entries;
use super::writer::{FileOutputStream, WriteTarget};
use crate::instance::state::InstanceState;
use crate::limit;
use bytes::Bytes;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystemView};
use wasmtime_wasi::p2::bindings::filesystem::types::{
    DescriptorFlags, ErrorCode, Host, HostDescriptor, OpenFlags, PathFlags,
};
use wasmtime_wasi::p2::{DynOutputStream, FsResult};

/// Name and version of the `wasi:filesystem/types` interface whose functions are overridden. The version must
/// match the one that wasmtime-wasi links; the file limit tests fail otherwise.
const TYPES_INTERFACE: &str = "wasi:filesystem/types@0.2.12";
const PREOPENS_INTERFACE: &str = "wasi:filesystem/preopens@0.2.12";

type GuestResult<T> = std::result::Result<T, ErrorCode>;
type StoreCtx<'a> = StoreContextMut<'a, InstanceState>;
type Fd = Resource<Descriptor>;

/// Converts a file system result to the value or error code that the guest receives.
fn to_guest_result<T>(state: &mut InstanceState, result: FsResult<T>) -> Result<(GuestResult<T>,)> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => Ok((Err(state.filesystem().convert_error_code(error)?),)),
    }
}

/// Adds a file system function that may create `$names` directory entries to the linker. The generated
/// wrapper reserves capacity for the entries, then calls the original function.
macro_rules! add_to_linker_with_entry_limit {
    ($linker:ident, $name:literal, $names:literal, $method:ident($($arg:ident: $type:ty),*)) => {
        $linker.func_wrap_async($name, |mut store: StoreCtx<'_>, (fd, $($arg),*): (Fd, $($type),*)| {
            Box::new(async move {
                let state = store.data_mut();
                let scratch = state.scratch_for_descriptor(&fd)?;
                let _turn = match reserve_dir_entries(scratch, $names).await {
                    Ok(turn) => turn,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let done = state.filesystem().$method(fd, $($arg),*).await;
                to_guest_result(state, done)
            })
        })?;
    };
}

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    let mut preopens = linker.instance(PREOPENS_INTERFACE)?;
    preopens.func_wrap_async("get-directories", |mut store: StoreCtx<'_>, (): ()| {
        Box::new(async move { Ok((store.data_mut().preopened_dirs().await?,)) })
    })?;
    let mut types = linker.instance(TYPES_INTERFACE)?;
    add_to_linker_with_entry_limit!(types, "[method]descriptor.create-directory-at", 1, create_directory_at(path: String));
    add_to_linker_with_entry_limit!(types, "[method]descriptor.symlink-at", 1, symlink_at(to: String, path: String));
    add_to_linker_with_entry_limit!(
        types,
        "[method]descriptor.link-at",
        1,
        link_at(flags: PathFlags, path: String, folder: Fd, new: String)
    );
    add_to_linker_with_entry_limit!(types, "[method]descriptor.rename-at", 0, rename_at(path: String, folder: Fd, new: String));
    types.func_wrap_async("[method]descriptor.open-at", |mut store: StoreCtx<'_>, arguments| {
        let (fd, follow, path, open, flags): (Fd, PathFlags, String, OpenFlags, DescriptorFlags) = arguments;
        Box::new(async move {
            let state = store.data_mut();
            let (scratch, names) =
                (state.scratch_for_descriptor(&fd)?, open.contains(OpenFlags::CREATE).into());
            let _permit = match reserve_dir_entries(scratch, names).await {
                Ok(turn) => turn,
                Err(error) => return Ok((Err(error.into()),)),
            };
            match state.filesystem().open_at(fd, follow, path, open, flags).await {
                Ok(opened) => Ok((state.track_open_file(opened)?.map_err(ErrorCode::from),)),
                refused => to_guest_result(state, refused),
            }
        })
    })?;
    types.func_wrap_async("[method]descriptor.write", |mut store: StoreCtx<'_>, arguments| {
        let (fd, bytes, offset): (Fd, Vec<u8>, u64) = arguments;
        Box::new(async move {
            let len = bytes.len() as u64;
            let written = match store.data_mut().writable_file(&fd)? {
                Ok((scratch, file)) => scratch.write(file, Some(offset), Bytes::from(bytes)).await,
                Err(error) => Err(error),
            };
            Ok((written.map(|()| len).map_err(ErrorCode::from),))
        })
    })?;
    types.func_wrap(
        "[method]descriptor.write-via-stream",
        |mut store: StoreCtx<'_>, (fd, offset): (Fd, u64)| {
            Ok((store.data_mut().open_write_stream(&fd, Some(offset))?,))
        },
    )?;
    types.func_wrap("[method]descriptor.append-via-stream", |mut store: StoreCtx<'_>, (fd,): (Fd,)| {
        Ok((store.data_mut().open_write_stream(&fd, None)?,))
    })?;
    types.func_wrap(
        "[method]descriptor.read-via-stream",
        |mut store: StoreCtx<'_>, (fd, offset): (Fd, u64)| {
            let state = store.data_mut();
            match state.filesystem().read_via_stream(fd, offset) {
                Ok(stream) => {
                    let held = state.track_stream(
                        stream,
                        |files| &mut files.read_streams,
                        limit::FILE_STREAMS_MAX,
                    )?;
                    Ok((held.map_err(ErrorCode::from),))
                }
                refused => to_guest_result(state, refused),
            }
        },
    )?;
    types.func_wrap_async("[method]descriptor.read-directory", |mut store: StoreCtx<'_>, (fd,): (Fd,)| {
        Box::new(async move {
            let state = store.data_mut();
            match state.filesystem().read_directory(fd).await {
                Ok(list) => {
                    let held =
                        state.track_stream(list, |files| &mut files.dir_listings, limit::FILE_LISTS_MAX)?;
                    Ok((held.map_err(ErrorCode::from),))
                }
                refused => to_guest_result(state, refused),
            }
        })
    })?;
    // Syncing is a no-op: scratch directories do not outlive the process, and the node's disk is shared.
    for name in ["[method]descriptor.sync", "[method]descriptor.sync-data"] {
        types.func_wrap(name, |_: StoreCtx<'_>, (_,): (Fd,)| Ok((GuestResult::Ok(()),)))?;
    }
    Ok(())
}

impl InstanceState {
    fn open_write_stream(
        &mut self,
        fd: &Fd,
        offset: Option<u64>,
    ) -> Result<GuestResult<Resource<DynOutputStream>>> {
        let file = match self.writable_file(fd)? {
            Ok(file) => file,
            Err(error) => return Ok(Err(error.into())),
        };
        let stream: DynOutputStream = Box::new(FileOutputStream::new(WriteTarget::new(file, offset)));
        let stream = self.resource_table().push(stream)?;
        let held = self.track_stream(stream, |files| &mut files.write_streams, limit::FILE_STREAMS_MAX)?;
        Ok(held.map_err(ErrorCode::from))
    }
}
