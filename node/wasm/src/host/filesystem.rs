//! Adds limits to wasmtime's implementation of `wasi:filesystem`.

pub(crate) mod p2;
pub(crate) mod p3;
pub(crate) mod writer;

use crate::files::scratch::{Scratch, Turn};
use crate::instance::files::{Held, InstanceFiles};
use crate::instance::state::State;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::sync::Arc;
use wasmtime::component::{Linker, Resource};
use wasmtime::{Error, Result};
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Descriptor;

/// Puts bounds around functions that were linked before.
pub(crate) fn add_to_linker(linker: &mut Linker<State>, concurrent: bool) -> Result<()> {
    linker.allow_shadowing(true);
    p2::add_to_linker(linker)?;
    if concurrent {
        p3::add_to_linker(linker)?;
    }
    linker.allow_shadowing(false);
    Ok(())
}

impl State {
    /// The folders that a guest begins with.
    async fn directories(&mut self) -> Result<Vec<(Resource<Descriptor>, String)>> {
        let service = Arc::clone(self.shared());
        let Some(files) = &service.providers.files else { return Ok(Vec::new()) };
        let known = self.files().1.as_ref().map(|files| Arc::clone(&files.found));
        let found = match known {
            Some(found) => found,
            None => {
                let found = service.files.found(&**files, self.program_errors().is_some()).await;
                let found = found.map_err(|e| Error::msg(format!("it cannot have its files: {e}")))?;
                *self.files().1 = Some(Box::new(InstanceFiles::new(&found)));
                found
            }
        };
        let table = self.files().0;
        let folders = found.folders.iter();
        folders.map(|(path, dir)| Ok((table.push(Descriptor::Dir(dir.clone()))?, path.clone()))).collect()
    }

    /// The scratch folder that a descriptor leads to. There is none behind what can only be read.
    fn scratch(&mut self, descriptor: &Resource<Descriptor>) -> Result<Option<Arc<Scratch>>> {
        let (table, files) = self.files();
        let perms = match table.get(descriptor)? {
            Descriptor::File(file) => file.perms,
            Descriptor::Dir(dir) => dir.perms,
        };
        let files = files.as_ref().filter(|_| perms == FsPerms::ReadWrite);
        Ok(files.and_then(|files| files.found.scratch.clone()))
    }

    /// A file that may be written to, and the scratch folder that it is in.
    fn writable(
        &mut self,
        descriptor: &Resource<Descriptor>,
    ) -> Result<io::Result<(Arc<Scratch>, Arc<File>)>> {
        let scratch = self.scratch(descriptor)?;
        Ok(match (self.resources().get(descriptor)?, scratch) {
            (Descriptor::Dir(_), _) => Err(Errno::BADF.into()),
            (Descriptor::File(_), None) => Err(Errno::PERM.into()),
            (Descriptor::File(file), Some(scratch)) => Ok((scratch, Arc::clone(&file.file))),
        })
    }

    /// Takes note of what was opened. Where too much is open, it is closed again.
    fn admit_file(&mut self, descriptor: Resource<Descriptor>) -> Result<io::Result<Resource<Descriptor>>> {
        let (table, files) = self.files();
        let file = match table.get(&descriptor)? {
            Descriptor::File(file) => &file.file,
            Descriptor::Dir(dir) => &dir.dir,
        };
        if files.as_ref().is_some_and(|files| files.found.open.admit(file)) {
            return Ok(Ok(descriptor));
        }
        table.delete(descriptor)?;
        self.service().logs.host("a file was not opened: too many are open".to_owned());
        Ok(Err(Errno::NOMEM.into()))
    }

    /// Takes note of a stream that has memory of the host. Where an instance has enough, it is dropped.
    fn hold<T: Send + 'static>(
        &mut self,
        stream: Resource<T>,
        kind: fn(&mut InstanceFiles) -> &mut Held<T>,
        max: usize,
    ) -> Result<io::Result<Resource<T>>> {
        let (table, files) = self.files();
        if files.as_mut().is_some_and(|files| kind(files).admit(table, &stream, max)) {
            return Ok(Ok(stream));
        }
        table.delete(stream)?;
        Ok(Err(Errno::NOMEM.into()))
    }
}

/// Leave to change the folder behind a descriptor by so many names; none is needed where nothing can change.
async fn turn(scratch: Option<Arc<Scratch>>, names: u64) -> io::Result<Option<Turn>> {
    match scratch {
        Some(scratch) => scratch.room(0, names).await.map(Some),
        None => Ok(None),
    }
}
