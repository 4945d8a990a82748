//! Adds limits to wasmtime's implementation of `wasi:filesystem`.

pub(crate) mod p2;
pub(crate) mod p3;
pub(crate) mod writer;

use crate::files::scratch::{ScratchDirs, ScratchWritePermit};
use crate::instance::files::{InstanceFiles, ResourceCountLimiter};
use crate::instance::state::InstanceState;
use orbweave_platform::Errno;
use std::fs::File;
use std::io;
use std::sync::Arc;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Error, Result};
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Descriptor;

/// Replaces already linked `wasi:filesystem` functions with versions that enforce limits.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    linker.allow_shadowing(true);
    p2::add_to_linker(linker)?;
    if concurrent {
        p3::add_to_linker(linker)?;
    }
    linker.allow_shadowing(false);
    Ok(())
}

impl InstanceState {
    /// Returns the guest's preopened directories.
    async fn preopened_dirs(&mut self) -> Result<Vec<(Resource<Descriptor>, String)>> {
        let service = Arc::clone(self.service_arc());
        let Some(files) = &service.providers.files else { return Ok(Vec::new()) };
        let known = self.table_and_files().1.as_ref().map(|files| Arc::clone(&files.mounted_dirs));
        let found = match known {
            Some(found) => found,
            None => {
                let found = service.files.mounted_dirs(&**files, self.program_stderr().is_some()).await;
                let found = found.map_err(|e| Error::msg(format!("cannot set up the guest's files: {e}")))?;
                *self.table_and_files().1 = Some(Box::new(InstanceFiles::new(&found)));
                found
            }
        };
        let table = self.table_and_files().0;
        let dirs = found.dirs_by_guest_path.iter();
        dirs.map(|(path, dir)| Ok((table.push(Descriptor::Dir(dir.clone()))?, path.clone()))).collect()
    }

    /// Returns the scratch space that contains `descriptor`, or `None` if the descriptor is read-only.
    fn scratch_for_descriptor(
        &mut self,
        descriptor: &Resource<Descriptor>,
    ) -> Result<Option<Arc<ScratchDirs>>> {
        let (table, files) = self.table_and_files();
        let perms = match table.get(descriptor)? {
            Descriptor::File(file) => file.perms,
            Descriptor::Dir(dir) => dir.perms,
        };
        let files = files.as_ref().filter(|_| perms == FsPerms::ReadWrite);
        Ok(files.and_then(|files| files.mounted_dirs.scratch_dirs.clone()))
    }

    /// Returns the writable file behind `descriptor` and the scratch space that contains it.
    fn writable_file(
        &mut self,
        descriptor: &Resource<Descriptor>,
    ) -> Result<io::Result<(Arc<ScratchDirs>, Arc<File>)>> {
        let scratch = self.scratch_for_descriptor(descriptor)?;
        Ok(match (self.resource_table().get(descriptor)?, scratch) {
            (Descriptor::Dir(_), _) => Err(Errno::BADF.into()),
            (Descriptor::File(_), None) => Err(Errno::PERM.into()),
            (Descriptor::File(file), Some(scratch)) => Ok((scratch, Arc::clone(&file.file))),
        })
    }

    /// Counts a newly opened file against the open file limit. If the limit is exceeded, closes the file and
    /// returns an error.
    fn track_open_file(
        &mut self,
        descriptor: Resource<Descriptor>,
    ) -> Result<io::Result<Resource<Descriptor>>> {
        let (table, files) = self.table_and_files();
        let file = match table.get(&descriptor)? {
            Descriptor::File(file) => &file.file,
            Descriptor::Dir(dir) => &dir.dir,
        };
        if files.as_ref().is_some_and(|files| files.mounted_dirs.open_files.try_track(file)) {
            return Ok(Ok(descriptor));
        }
        table.delete(descriptor)?;
        self.service().logs.log_host_message("cannot open a file: too many files are open".to_owned());
        Ok(Err(Errno::NOMEM.into()))
    }

    /// Counts a stream that uses host memory against the instance's limit. If the limit is exceeded, drops
    /// the stream and returns an error.
    fn track_stream<T: Send + 'static>(
        &mut self,
        stream: Resource<T>,
        kind: fn(&mut InstanceFiles) -> &mut ResourceCountLimiter<T>,
        max: usize,
    ) -> Result<io::Result<Resource<T>>> {
        let (table, files) = self.table_and_files();
        if files.as_mut().is_some_and(|files| kind(files).try_track(table, &stream, max)) {
            return Ok(Ok(stream));
        }
        table.delete(stream)?;
        Ok(Err(Errno::NOMEM.into()))
    }
}

/// Reserves capacity for `entries` new directory entries. Returns no permit if `scratch` is `None`, because a
/// read-only directory cannot change.
async fn reserve_dir_entries(
    scratch: Option<Arc<ScratchDirs>>,
    entries: u64,
) -> io::Result<Option<ScratchWritePermit>> {
    match scratch {
        Some(scratch) => scratch.reserve_space(0, entries).await.map(Some),
        None => Ok(None),
    }
}
