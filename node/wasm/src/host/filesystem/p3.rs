//! Wraps the `wasi:filesystem@0.3` functions that need resource limits.

use super::reserve_dir_entries;
use super::writer::{FileStreamConsumer, WriteTarget};
use crate::instance::state::InstanceState;
use orbweave_platform::{DirEntryType, Errno, list_open_dir};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use wasmtime::component::{
    Accessor, Destination, FutureReader, Linker, Resource, StreamProducer, StreamReader, StreamResult,
};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystem, WasiFilesystemView};
use wasmtime_wasi::p3::bindings::filesystem::types::{
    DescriptorFlags, DescriptorType, DirectoryEntry, ErrorCode, Host, HostDescriptorWithStore, OpenFlags,
    PathFlags,
};
use wasmtime_wasi::p3::filesystem::FilesystemResult;

const TYPES_INTERFACE: &str = "wasi:filesystem/types@0.3.0";
const PREOPENS_INTERFACE: &str = "wasi:filesystem/preopens@0.3.0";

type GuestResult<T> = std::result::Result<T, ErrorCode>;
type StoreCtx<'a> = StoreContextMut<'a, InstanceState>;
type Fd = Resource<Descriptor>;

fn to_guest_result<T>(
    store: &Accessor<InstanceState>,
    result: FilesystemResult<T>,
) -> Result<(GuestResult<T>,)> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => {
            let code = store.with(|mut store| store.get().filesystem().convert_error_code(error));
            Ok((Err(code?),))
        }
    }
}

/// Adds a file system function that may create `$names` directory entries to the linker. The generated
/// wrapper reserves capacity for the entries, then calls the original function.
macro_rules! add_to_linker_with_entry_limit {
    ($linker:ident, $name:literal, $names:literal, $method:ident($($arg:ident: $type:ty),*)) => {
        $linker.func_wrap_concurrent($name, |store: &Accessor<InstanceState>, (fd, $($arg),*): (Fd, $($type),*)| {
            Box::pin(async move {
                let scratch = store.with(|mut store| store.get().scratch_for_descriptor(&fd))?;
                let _turn = match reserve_dir_entries(scratch, $names).await {
                    Ok(turn) => turn,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let files = store.with_getter::<WasiFilesystem>(InstanceState::filesystem);
                let done = WasiFilesystem::$method(&files, fd, $($arg),*).await;
                to_guest_result(store, done)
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
    types.func_wrap_concurrent(
        "[method]descriptor.open-at",
        |store: &Accessor<InstanceState>, arguments| {
            let (fd, follow, path, open, flags): (Fd, PathFlags, String, OpenFlags, DescriptorFlags) =
                arguments;
            Box::pin(async move {
                let scratch = store.with(|mut store| store.get().scratch_for_descriptor(&fd))?;
                let _permit =
                    match reserve_dir_entries(scratch, open.contains(OpenFlags::CREATE).into()).await {
                        Ok(turn) => turn,
                        Err(error) => return Ok((Err(error.into()),)),
                    };
                let files = store.with_getter::<WasiFilesystem>(InstanceState::filesystem);
                match WasiFilesystem::open_at(&files, fd, follow, path, open, flags).await {
                    Ok(opened) => {
                        let opened = store.with(|mut store| store.get().track_open_file(opened))?;
                        Ok((opened.map_err(ErrorCode::from),))
                    }
                    refused => to_guest_result(store, refused),
                }
            })
        },
    )?;
    types.func_wrap("[method]descriptor.write-via-stream", |store: StoreCtx<'_>, arguments| {
        let (fd, bytes, offset): (Fd, StreamReader<u8>, u64) = arguments;
        Ok((write_stream_to_file(store, &fd, bytes, Some(offset))?,))
    })?;
    types.func_wrap("[method]descriptor.append-via-stream", |store: StoreCtx<'_>, arguments| {
        let (fd, bytes): (Fd, StreamReader<u8>) = arguments;
        Ok((write_stream_to_file(store, &fd, bytes, None)?,))
    })?;
    types.func_wrap_async("[method]descriptor.read-directory", |mut store: StoreCtx<'_>, (fd,): (Fd,)| {
        Box::new(async move {
            let listed = store.data_mut().list_directory(&fd).await?;
            let (list, result) = match listed {
                Ok(list) => (StreamReader::new(&mut store, list)?, Ok(())),
                Err(error) => (StreamReader::new(&mut store, Vec::new())?, Err(ErrorCode::from(error))),
            };
            let result = FutureReader::new(&mut store, async move { wasmtime::error::Ok(result) })?;
            Ok(((list, result),))
        })
    })?;
    for name in ["[method]descriptor.sync", "[method]descriptor.sync-data"] {
        types.func_wrap_concurrent(name, |_: &Accessor<InstanceState>, (_,): (Fd,)| {
            Box::pin(async { Ok((GuestResult::Ok(()),)) })
        })?;
    }
    Ok(())
}

/// Writes a stream to a file, and returns a future through which the guest receives the result.
fn write_stream_to_file(
    mut store: StoreCtx<'_>,
    fd: &Fd,
    mut bytes: StreamReader<u8>,
    offset: Option<u64>,
) -> Result<FutureReader<GuestResult<()>>> {
    let (result_sender, result) = oneshot::channel();
    match store.data_mut().writable_file(fd)? {
        Ok(file) => {
            bytes.pipe(&mut store, FileStreamConsumer::new(WriteTarget::new(file, offset), result_sender))?
        }
        Err(error) => {
            bytes.close(&mut store)?;
            let _ = result_sender.send(Err(error.into()));
        }
    }
    FutureReader::new(&mut store, result)
}

/// A directory listing that is read into memory up front, so that no shared thread is blocked waiting for the
/// guest.
struct DirListing {
    entries: std::vec::IntoIter<DirectoryEntry>,
    _permit: OwnedSemaphorePermit,
}

impl<D> StreamProducer<D> for DirListing {
    type Item = DirectoryEntry;
    type Buffer = Option<DirectoryEntry>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut store: StoreContextMut<'a, D>,
        mut to: Destination<'a, DirectoryEntry, Option<DirectoryEntry>>,
        _finish: bool,
    ) -> Poll<Result<StreamResult>> {
        // A zero-length read only checks for readiness.
        if to.remaining(&mut store) == Some(0) {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        Poll::Ready(Ok(match self.get_mut().entries.next() {
            Some(entry) => {
                to.set_buffer(Some(entry));
                StreamResult::Completed
            }
            None => StreamResult::Dropped,
        }))
    }
}

impl InstanceState {
    async fn list_directory(&mut self, fd: &Fd) -> Result<io::Result<DirListing>> {
        let (table, files) = self.table_and_files();
        let Descriptor::Dir(dir) = table.get(fd)? else { return Ok(Err(Errno::NOTDIR.into())) };
        let permit =
            files.as_ref().and_then(|files| Arc::clone(&files.p3_listing_permits).try_acquire_owned().ok());
        let Some(permit) = permit else { return Ok(Err(Errno::NOMEM.into())) };
        let dir = Arc::clone(&dir.dir);
        let entries = tokio::task::spawn_blocking(move || list_open_dir(&dir)).await?;
        let entries =
            entries.map(|entries| entries.into_iter().map(to_guest_entry).collect::<Vec<_>>().into_iter());
        Ok(entries.map(|entries| DirListing { entries, _permit: permit }))
    }
}

/// Converts a directory entry to its WASI form.
fn to_guest_entry((name, entry_type): (String, DirEntryType)) -> DirectoryEntry {
    let type_ = match entry_type {
        DirEntryType::File => DescriptorType::RegularFile,
        DirEntryType::Directory => DescriptorType::Directory,
        DirEntryType::Symlink => DescriptorType::SymbolicLink,
        DirEntryType::Other => DescriptorType::Other(None),
    };
    DirectoryEntry { type_, name }
}
