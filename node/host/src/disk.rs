//! Free disk space checks. A node whose disk is full cannot persist the state that it has promised other
//! nodes to keep.

use orbweave_api::ApiError;
use orbweave_input::words;
use orbweave_platform::MetadataExt;
use orbweave_wasm::limit::DISK_LEFT_BYTES_MIN;
use std::io;
use std::path::Path;

pub use orbweave_platform::{Disk, disk_at as read};

/// Size below which a write counts as small. A small write must leave only the minimal reserve of disk space
/// free, whereas a larger write must leave more.
const SMALL_WRITE_THRESHOLD_BYTES: u64 = 1 << 20;
/// Disk space that is always kept free, because a database that cannot write its own metadata rejects all
/// further writes.
const RESERVED_FREE_BYTES: u64 = 1 << 20;
/// Free disk space below which a node stops accepting new work. The node resumes once twice this amount is
/// free.
const FREE_BYTES_FOR_NEW_WORK_MIN: u64 = 8 << 20;
/// Minimum free space that a node needs to start.
const FREE_BYTES_TO_START_MIN: u64 = 1 << 20;

/// The reason why data cannot be written to the node's disk.
#[derive(Debug, thiserror::Error)]
pub enum SpaceError {
    /// The disk's free space could not be determined.
    #[error("cannot determine the free space on the node's disk: {0}")]
    FreeSpaceUnknown(io::Error),
    /// The data does not fit in the disk's free space.
    #[error("{} of data do not fit on the node's disk, which has {} left: make room there", words::bytes(*.bytes), words::bytes(*.free))]
    Full { bytes: u64, free: u64 },
}

impl From<SpaceError> for ApiError {
    fn from(error: SpaceError) -> Self {
        Self::unavailable(error)
    }
}

/// Converts the error to text, because the core takes the reason for a failed fetch or job as a string.
impl From<SpaceError> for String {
    fn from(error: SpaceError) -> Self {
        error.to_string()
    }
}

/// Checks that `bytes` fit on the directory's disk while leaving the free space that a node requires.
pub fn check_free_space(dir: &Path, bytes: u64) -> Result<(), SpaceError> {
    let reserve = if bytes < SMALL_WRITE_THRESHOLD_BYTES { RESERVED_FREE_BYTES } else { DISK_LEFT_BYTES_MIN };
    check_fits(dir, bytes, reserve)
}

/// Checks that a user's upload fits on the directory's disk, leaving only the minimal reserve.
pub fn check_free_space_for_upload(dir: &Path, bytes: u64) -> Result<(), SpaceError> {
    check_fits(dir, bytes, RESERVED_FREE_BYTES)
}

fn check_fits(dir: &Path, bytes: u64, reserve: u64) -> Result<(), SpaceError> {
    let free = free_bytes(dir)?;
    if free >= bytes.saturating_add(reserve) {
        return Ok(());
    }
    Err(SpaceError::Full { bytes, free })
}

/// Returns the reason why a node on this disk should not accept new work, if any. `was_low` is whether the
/// previous call returned a reason; if so, twice as much space must be free.
pub fn low_space_reason(dir: &Path, was_low: bool) -> Option<String> {
    let Disk { free, read_only, .. } = read(dir).ok()?;
    if read_only {
        return Some(format!("{} is mounted read-only", describe_disk(dir)));
    }
    let minimum = if was_low { FREE_BYTES_FOR_NEW_WORK_MIN * 2 } else { FREE_BYTES_FOR_NEW_WORK_MIN };
    (free < minimum).then(|| format!("{} has {} left", describe_disk(dir), words::bytes(free)))
}

/// Checks that the directory's disk has enough free space for the writes that a node makes at startup.
pub fn room_to_start(dir: &Path) -> Result<(), String> {
    let free = free_bytes(dir)?;
    if free >= FREE_BYTES_TO_START_MIN {
        return Ok(());
    }
    let (disk, missing) = (describe_disk(dir), words::bytes(FREE_BYTES_TO_START_MIN - free));
    Err(format!("{disk} is full: a node needs {missing} more there; free up space, and start the node again"))
}

fn free_bytes(dir: &Path) -> Result<u64, SpaceError> {
    let disk = read(dir).map_err(SpaceError::FreeSpaceUnknown)?;
    Ok(disk.free)
}

/// Describes a directory's disk by its mount point, as `df` does.
fn describe_disk(dir: &Path) -> String {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let dir_device = device(dir);
    let mount = dir.ancestors().take_while(|path| device(path) == dir_device).last();
    format!("the disk at {}", mount.unwrap_or(dir).display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_does_not_fit_is_refused_with_a_message() {
        let dir = tempfile::tempdir().unwrap();
        check_free_space(dir.path(), SMALL_WRITE_THRESHOLD_BYTES - 1).unwrap();
        for refused in
            [check_free_space(dir.path(), u64::MAX), check_free_space_for_upload(dir.path(), u64::MAX)]
        {
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains("do not fit on the node's disk"), "{refused}");
        }
        assert_eq!((low_space_reason(dir.path(), true), room_to_start(dir.path())), (None, Ok(())));
    }

    #[test]
    fn disk_is_named_by_its_mount_point() {
        assert_eq!(describe_disk(Path::new("/proc/self")), "the disk at /proc");
        assert_eq!(describe_disk(Path::new("/")), "the disk at /");
    }
}
