//! What the node's disk has left: a node whose disk is full cannot write down what it promises.

use orbweave_api::ApiError;
use orbweave_input::words;
use orbweave_wasm::limit::DISK_LEFT_BYTES_MIN;
use rustix::fs::StatVfsMountFlags;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What is smaller is kept as long as anything can be.
const SMALL_BYTES: u64 = 1 << 20;
/// Stores that find no room for their own books take nothing more, so this is left to them.
const SPARE_BYTES: u64 = 1 << 20;
/// With less than this a node takes nothing new, and with twice as much it does again.
const NEW_WORK_BYTES_MIN: u64 = 8 << 20;
/// With less than this a node does not start.
const START_BYTES_MIN: u64 = 1 << 20;

/// What a disk has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// What may still be written.
    pub free: u64,
    /// How many files may still be made.
    pub files: u64,
    /// Whether it is mounted to be read alone.
    pub read_only: bool,
}

/// Reads that of the disk with this folder.
pub fn read(folder: &Path) -> io::Result<Disk> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok(Disk {
        // The same of a file system in memory without a bound.
        free: if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) },
        // Some file systems do not count them, and say 0 of 0.
        files: if disk.f_files == 0 { u64::MAX } else { disk.f_favail },
        read_only: disk.f_flag.contains(StatVfsMountFlags::RDONLY),
    })
}

/// Why data cannot be written to the node's disk.
#[derive(Debug, thiserror::Error)]
pub enum SpaceError {
    /// The free space is unknown.
    #[error("the node's disk cannot be read: {0}")]
    Unreadable(io::Error),
    /// The data does not fit.
    #[error("{} do not fit on the node's disk, which has {} left: make room there", words::bytes(*.bytes), words::bytes(*.free))]
    Full { bytes: u64, free: u64 },
}

impl From<SpaceError> for ApiError {
    fn from(error: SpaceError) -> Self {
        Self::unavailable(error)
    }
}

/// The core takes the reason for a failed fetch or job as text.
impl From<SpaceError> for String {
    fn from(error: SpaceError) -> Self {
        error.to_string()
    }
}

/// Whether so much fits on the disk of a folder, with what a node must have left.
pub fn room_for(folder: &Path, bytes: u64) -> Result<(), SpaceError> {
    let spare = if bytes < SMALL_BYTES { SPARE_BYTES } else { DISK_LEFT_BYTES_MIN };
    fits(folder, bytes, spare)
}

/// The same for what a person hands in: it fits if anything is left after it.
pub fn room_for_upload(folder: &Path, bytes: u64) -> Result<(), SpaceError> {
    fits(folder, bytes, SPARE_BYTES)
}

fn fits(folder: &Path, bytes: u64, spare: u64) -> Result<(), SpaceError> {
    let free = left(folder)?;
    if free >= bytes.saturating_add(spare) {
        return Ok(());
    }
    Err(SpaceError::Full { bytes, free })
}

/// Why a node on this disk should take nothing new, if so; `lacked` is what was said last.
pub fn lacks_room(folder: &Path, lacked: bool) -> Option<String> {
    let Disk { free, read_only, .. } = read(folder).ok()?;
    if read_only {
        return Some(format!("{} is mounted read-only", name(folder)));
    }
    let least = if lacked { NEW_WORK_BYTES_MIN * 2 } else { NEW_WORK_BYTES_MIN };
    (free < least).then(|| format!("{} has {} left", name(folder), words::bytes(free)))
}

/// Whether a node can start here: what it must write before it serves anybody has to fit.
pub fn room_to_start(folder: &Path) -> Result<(), String> {
    let free = left(folder)?;
    if free >= START_BYTES_MIN {
        return Ok(());
    }
    let (disk, missing) = (name(folder), words::bytes(START_BYTES_MIN - free));
    Err(format!("{disk} is full: a node needs {missing} more there; make room, and start it again"))
}

fn left(folder: &Path) -> Result<u64, SpaceError> {
    let disk = read(folder).map_err(SpaceError::Unreadable)?;
    Ok(disk.free)
}

/// The disk of a folder by where it is mounted, as `df` names it.
fn name(folder: &Path) -> String {
    let device = |path: &Path| path.metadata().ok().map(|about| about.dev());
    let here = device(folder);
    let mount = folder.ancestors().take_while(|path| device(path) == here).last();
    format!("the disk at {}", mount.unwrap_or(folder).display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_is_refused_in_words() {
        let folder = tempfile::tempdir().unwrap();
        room_for(folder.path(), SMALL_BYTES - 1).unwrap();
        for refused in [room_for(folder.path(), u64::MAX), room_for_upload(folder.path(), u64::MAX)] {
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains("do not fit on the node's disk"), "{refused}");
        }
        assert_eq!((lacks_room(folder.path(), true), room_to_start(folder.path())), (None, Ok(())));
    }

    #[test]
    fn a_disk_is_named_by_where_it_is_mounted() {
        assert_eq!(name(Path::new("/proc/self")), "the disk at /proc");
        assert_eq!(name(Path::new("/")), "the disk at /");
    }
}
