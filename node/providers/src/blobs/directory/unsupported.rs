//! Takes the place of `root.rs` on Windows, which runs no nodes. No directory can be opened, so the types have
//! no values.

use std::fs::File;
use std::io;
use std::path::Path;

pub(super) enum RootDir {}
pub(super) type FileUpload = RootDir;
pub(super) type DirWalk = RootDir;

impl RootDir {
    pub fn open(_path: &Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn open_object(&self, _path: &str) -> io::Result<Option<(File, u64)>> {
        match *self {}
    }

    pub fn delete_object(&self, _path: &str) -> io::Result<()> {
        match *self {}
    }

    pub fn remove_stale_uploads(&self) -> io::Result<()> {
        match *self {}
    }

    pub fn create(self) -> io::Result<FileUpload> {
        match self {}
    }

    pub fn write(self, _bytes: &[u8]) -> io::Result<FileUpload> {
        match self {}
    }

    pub fn finish(self, _path: &str) -> io::Result<()> {
        match self {}
    }

    pub fn start(self) -> io::Result<DirWalk> {
        match self {}
    }

    pub fn next_paths(&mut self) -> io::Result<Option<Vec<String>>> {
        match *self {}
    }
}
