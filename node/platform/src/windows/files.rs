//! Files on Windows. They have no permission bits: a file inherits the access list of its directory, and the
//! user's profile is private. Every file is therefore reported as private and as the current user's.

use super::unsupported;
use crate::types::{DirEntryType, Disk};
use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::windows::fs::FileExt as _;
use std::path::Path;

pub trait OpenOptionsExt {
    fn mode(&mut self, _mode: u32) -> &mut Self {
        self
    }
}

impl OpenOptionsExt for OpenOptions {}

pub trait DirBuilderExt {
    fn mode(&mut self, _mode: u32) -> &mut Self {
        self
    }
}

impl DirBuilderExt for DirBuilder {}

/// The methods other than `mode` and `uid` are used only by nodes.
pub trait MetadataExt {
    fn mode(&self) -> u32 {
        0o600
    }
    fn uid(&self) -> u32 {
        super::user_id()
    }
    fn dev(&self) -> u64 {
        0
    }
    fn ino(&self) -> u64 {
        0
    }
    fn nlink(&self) -> u64 {
        1
    }
    fn blocks(&self) -> u64 {
        0
    }
    fn ctime(&self) -> i64 {
        0
    }
    fn ctime_nsec(&self) -> i64 {
        0
    }
}

impl MetadataExt for Metadata {}

pub trait FileExt {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    fn read_exact_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<()> {
        unsupported()
    }

    fn write_all_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        unsupported()
    }
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.seek_read(buffer, offset)
    }
}

/// The errors that a node reports to guests.
#[derive(Debug, Clone, Copy)]
pub struct Errno(ErrorKind);

impl Errno {
    pub const BADF: Self = Self(ErrorKind::InvalidInput);
    pub const NOMEM: Self = Self(ErrorKind::OutOfMemory);
    pub const NOSPC: Self = Self(ErrorKind::StorageFull);
    pub const NOTDIR: Self = Self(ErrorKind::NotADirectory);
    pub const PERM: Self = Self(ErrorKind::PermissionDenied);
}

impl From<Errno> for io::Error {
    fn from(errno: Errno) -> Self {
        errno.0.into()
    }
}

pub fn set_mode(_path: &Path, _mode: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because the standard library cannot open a directory for flushing.
pub fn sync_dir(_dir: &Path) -> io::Result<()> {
    Ok(())
}

pub fn check_writable(_path: &Path) -> io::Result<()> {
    unsupported()
}

pub fn open_without_following(_path: &Path) -> io::Result<File> {
    unsupported()
}

pub fn open_dir_entry(_dir: &File, _name: &str) -> io::Result<File> {
    unsupported()
}

pub fn list_open_dir(_dir: &File) -> io::Result<Vec<(String, DirEntryType)>> {
    unsupported()
}

pub fn disk_at(_path: &Path) -> io::Result<Disk> {
    unsupported()
}

pub fn disk_size_at(_path: &Path) -> io::Result<u64> {
    unsupported()
}

pub fn disk_of(_file: &File) -> io::Result<Disk> {
    unsupported()
}

pub fn append(_file: &File, _bytes: &[u8]) -> io::Result<()> {
    unsupported()
}
