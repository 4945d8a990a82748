//! Functions of `wasi:filesystem@0.2` that need bounds.

use super::turn;
use super::writer::{Target, Writer};
use crate::instance::state::State;
use crate::limit;
use bytes::Bytes;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Result, StoreContextMut};
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystemView};
use wasmtime_wasi::p2::bindings::filesystem::types::{
    DescriptorFlags, ErrorCode, Host, HostDescriptor, OpenFlags, PathFlags,
};
use wasmtime_wasi::p2::{DynOutputStream, FsResult};

/// Under this version wasmtime-wasi links them. Tests of the bounds fail where it is another one.
const TYPES: &str = "wasi:filesystem/types@0.2.12";
const PREOPENS: &str = "wasi:filesystem/preopens@0.2.12";

type Outcome<T> = std::result::Result<T, ErrorCode>;
type Store<'a> = StoreContextMut<'a, State>;
type Fd = Resource<Descriptor>;

/// What the guest is told: an answer or an error of the interface.
fn told<T>(state: &mut State, done: FsResult<T>) -> Result<(Outcome<T>,)> {
    match done {
        Ok(answer) => Ok((Ok(answer),)),
        Err(error) => Ok((Err(state.filesystem().convert_error_code(error)?),)),
    }
}

/// Links a function that gives so many names more to a folder, and else does what it did.
macro_rules! names {
    ($linker:ident, $name:literal, $names:literal, $method:ident($($arg:ident: $type:ty),*)) => {
        $linker.func_wrap_async($name, |mut store: Store<'_>, (fd, $($arg),*): (Fd, $($type),*)| {
            Box::new(async move {
                let state = store.data_mut();
                let scratch = state.scratch(&fd)?;
                let _turn = match turn(scratch, $names).await {
                    Ok(turn) => turn,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let done = state.filesystem().$method(fd, $($arg),*).await;
                told(state, done)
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
    types.func_wrap_async("[method]descriptor.open-at", |mut store: Store<'_>, arguments| {
        let (fd, follow, path, open, flags): (Fd, PathFlags, String, OpenFlags, DescriptorFlags) = arguments;
        Box::new(async move {
            let state = store.data_mut();
            let (scratch, names) = (state.scratch(&fd)?, open.contains(OpenFlags::CREATE).into());
            let _turn = match turn(scratch, names).await {
                Ok(turn) => turn,
                Err(error) => return Ok((Err(error.into()),)),
            };
            match state.filesystem().open_at(fd, follow, path, open, flags).await {
                Ok(opened) => Ok((state.admit_file(opened)?.map_err(ErrorCode::from),)),
                refused => told(state, refused),
            }
        })
    })?;
    types.func_wrap_async("[method]descriptor.write", |mut store: Store<'_>, arguments| {
        let (fd, bytes, at): (Fd, Vec<u8>, u64) = arguments;
        Box::new(async move {
            let len = bytes.len() as u64;
            let written = match store.data_mut().writable(&fd)? {
                Ok((scratch, file)) => scratch.write(file, Some(at), Bytes::from(bytes)).await,
                Err(error) => Err(error),
            };
            Ok((written.map(|()| len).map_err(ErrorCode::from),))
        })
    })?;
    types.func_wrap("[method]descriptor.write-via-stream", |mut store: Store<'_>, (fd, at): (Fd, u64)| {
        Ok((store.data_mut().write_stream(&fd, Some(at))?,))
    })?;
    types.func_wrap("[method]descriptor.append-via-stream", |mut store: Store<'_>, (fd,): (Fd,)| {
        Ok((store.data_mut().write_stream(&fd, None)?,))
    })?;
    types.func_wrap("[method]descriptor.read-via-stream", |mut store: Store<'_>, (fd, at): (Fd, u64)| {
        let state = store.data_mut();
        match state.filesystem().read_via_stream(fd, at) {
            Ok(stream) => {
                let held = state.hold(stream, |files| &mut files.readers, limit::FILE_STREAMS_MAX)?;
                Ok((held.map_err(ErrorCode::from),))
            }
            refused => told(state, refused),
        }
    })?;
    types.func_wrap_async("[method]descriptor.read-directory", |mut store: Store<'_>, (fd,): (Fd,)| {
        Box::new(async move {
            let state = store.data_mut();
            match state.filesystem().read_directory(fd).await {
                Ok(list) => {
                    let held = state.hold(list, |files| &mut files.lists, limit::FILE_LISTS_MAX)?;
                    Ok((held.map_err(ErrorCode::from),))
                }
                refused => told(state, refused),
            }
        })
    })?;
    // A scratch folder does not outlive the process, and the disk is the node's.
    for name in ["[method]descriptor.sync", "[method]descriptor.sync-data"] {
        types.func_wrap(name, |_: Store<'_>, (_,): (Fd,)| Ok((Outcome::Ok(()),)))?;
    }
    Ok(())
}

impl State {
    fn write_stream(&mut self, fd: &Fd, at: Option<u64>) -> Result<Outcome<Resource<DynOutputStream>>> {
        let file = match self.writable(fd)? {
            Ok(file) => file,
            Err(error) => return Ok(Err(error.into())),
        };
        let stream: DynOutputStream = Box::new(Writer::new(Target::new(file, at)));
        let stream = self.resources().push(stream)?;
        let held = self.hold(stream, |files| &mut files.writers, limit::FILE_STREAMS_MAX)?;
        Ok(held.map_err(ErrorCode::from))
    }
}
