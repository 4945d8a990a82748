//! Functions of `wasi:filesystem@0.3` that need bounds.

use super::turn;
use super::writer::{Consumer, Target};
use crate::instance::state::State;
use rustix::fs::{Dir, FileType};
use rustix::io::Errno;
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

const TYPES: &str = "wasi:filesystem/types@0.3.0";
const PREOPENS: &str = "wasi:filesystem/preopens@0.3.0";

type Outcome<T> = std::result::Result<T, ErrorCode>;
type Store<'a> = StoreContextMut<'a, State>;
type Fd = Resource<Descriptor>;

fn told<T>(store: &Accessor<State>, done: FilesystemResult<T>) -> Result<(Outcome<T>,)> {
    match done {
        Ok(answer) => Ok((Ok(answer),)),
        Err(error) => {
            let code = store.with(|mut store| store.get().filesystem().convert_error_code(error));
            Ok((Err(code?),))
        }
    }
}

/// Links a function that gives so many names more to a folder, and else does what it did.
macro_rules! names {
    ($linker:ident, $name:literal, $names:literal, $method:ident($($arg:ident: $type:ty),*)) => {
        $linker.func_wrap_concurrent($name, |store: &Accessor<State>, (fd, $($arg),*): (Fd, $($type),*)| {
            Box::pin(async move {
                let scratch = store.with(|mut store| store.get().scratch(&fd))?;
                let _turn = match turn(scratch, $names).await {
                    Ok(turn) => turn,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let files = store.with_getter::<WasiFilesystem>(State::filesystem);
                let done = WasiFilesystem::$method(&files, fd, $($arg),*).await;
                told(store, done)
            })
        })?;
    };
}

pub(super) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    let mut preopens = linker.instance(PREOPENS)?;
    preopens.func_wrap_async("get-directories", |mut store: Store<'_>, (): ()| {
        Box::new(async move { Ok((store.data_mut().directories().await?,)) })
    })?;
    let mut types = linker.instance(TYPES)?;
    names!(types, "[method]descriptor.create-directory-at", 1, create_directory_at(path: String));
    names!(types, "[method]descriptor.symlink-at", 1, symlink_at(to: String, path: String));
    names!(
        types,
        "[method]descriptor.link-at",
        1,
        link_at(flags: PathFlags, path: String, folder: Fd, new: String)
    );
    names!(types, "[method]descriptor.rename-at", 0, rename_at(path: String, folder: Fd, new: String));
    types.func_wrap_concurrent("[method]descriptor.open-at", |store: &Accessor<State>, arguments| {
        let (fd, follow, path, open, flags): (Fd, PathFlags, String, OpenFlags, DescriptorFlags) = arguments;
        Box::pin(async move {
            let scratch = store.with(|mut store| store.get().scratch(&fd))?;
            let _turn = match turn(scratch, open.contains(OpenFlags::CREATE).into()).await {
                Ok(turn) => turn,
                Err(error) => return Ok((Err(error.into()),)),
            };
            let files = store.with_getter::<WasiFilesystem>(State::filesystem);
            match WasiFilesystem::open_at(&files, fd, follow, path, open, flags).await {
                Ok(opened) => {
                    let opened = store.with(|mut store| store.get().admit_file(opened))?;
                    Ok((opened.map_err(ErrorCode::from),))
                }
                refused => told(store, refused),
            }
        })
    })?;
    types.func_wrap("[method]descriptor.write-via-stream", |store: Store<'_>, arguments| {
        let (fd, bytes, at): (Fd, StreamReader<u8>, u64) = arguments;
        Ok((write(store, &fd, bytes, Some(at))?,))
    })?;
    types.func_wrap("[method]descriptor.append-via-stream", |store: Store<'_>, arguments| {
        let (fd, bytes): (Fd, StreamReader<u8>) = arguments;
        Ok((write(store, &fd, bytes, None)?,))
    })?;
    types.func_wrap_async("[method]descriptor.read-directory", |mut store: Store<'_>, (fd,): (Fd,)| {
        Box::new(async move {
            let listed = store.data_mut().list(&fd).await?;
            let (list, result) = match listed {
                Ok(list) => (StreamReader::new(&mut store, list)?, Ok(())),
                Err(error) => (StreamReader::new(&mut store, Vec::new())?, Err(ErrorCode::from(error))),
            };
            let result = FutureReader::new(&mut store, async move { wasmtime::error::Ok(result) })?;
            Ok(((list, result),))
        })
    })?;
    for name in ["[method]descriptor.sync", "[method]descriptor.sync-data"] {
        types.func_wrap_concurrent(name, |_: &Accessor<State>, (_,): (Fd,)| {
            Box::pin(async { Ok((Outcome::Ok(()),)) })
        })?;
    }
    Ok(())
}

/// Writes a stream to a file, and tells the guest what came of it.
fn write(
    mut store: Store<'_>,
    fd: &Fd,
    mut bytes: StreamReader<u8>,
    at: Option<u64>,
) -> Result<FutureReader<Outcome<()>>> {
    let (told, result) = oneshot::channel();
    match store.data_mut().writable(fd)? {
        Ok(file) => bytes.pipe(&mut store, Consumer::new(Target::new(file, at), told))?,
        Err(error) => {
            bytes.close(&mut store)?;
            let _ = told.send(Err(error.into()));
        }
    }
    FutureReader::new(&mut store, result)
}

/// What is in a folder, read at once: a thread that waits for the guest would be one less for all others.
struct List {
    entries: std::vec::IntoIter<DirectoryEntry>,
    _place: OwnedSemaphorePermit,
}

impl<D> StreamProducer<D> for List {
    type Item = DirectoryEntry;
    type Buffer = Option<DirectoryEntry>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut store: StoreContextMut<'a, D>,
        mut to: Destination<'a, DirectoryEntry, Option<DirectoryEntry>>,
        _finish: bool,
    ) -> Poll<Result<StreamResult>> {
        // Somebody only asks whether there is more.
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

impl State {
    async fn list(&mut self, fd: &Fd) -> Result<io::Result<List>> {
        let (table, files) = self.files();
        let Descriptor::Dir(dir) = table.get(fd)? else { return Ok(Err(Errno::NOTDIR.into())) };
        let place = files.as_ref().and_then(|files| Arc::clone(&files.lists_async).try_acquire_owned().ok());
        let Some(place) = place else { return Ok(Err(Errno::NOMEM.into())) };
        let dir = Arc::clone(&dir.dir);
        let entries = tokio::task::spawn_blocking(move || Dir::read_from(&*dir)?.map(entry).collect());
        let entries: io::Result<Vec<Option<DirectoryEntry>>> = entries.await?;
        let entries = entries.map(|entries| entries.into_iter().flatten().collect::<Vec<_>>().into_iter());
        Ok(entries.map(|entries| List { entries, _place: place }))
    }
}

/// An entry as guests see it: without those for the folder itself and the one around it.
fn entry(entry: rustix::io::Result<rustix::fs::DirEntry>) -> io::Result<Option<DirectoryEntry>> {
    let entry = entry?;
    let name = entry.file_name().to_str().map_err(|_| Errno::ILSEQ)?;
    let type_ = match entry.file_type() {
        FileType::RegularFile => DescriptorType::RegularFile,
        FileType::Directory => DescriptorType::Directory,
        FileType::Symlink => DescriptorType::SymbolicLink,
        _ => DescriptorType::Other(None),
    };
    Ok((!matches!(name, "." | "..")).then(|| DirectoryEntry { type_, name: name.to_owned() }))
}
