//! Scratch directories: writable guest storage with a size limit.
//!
//! Each change first reserves the most space that it could add. Nothing is released when a file is truncated
//! or deleted. Instead, actual usage is recounted when the limit is reached. Only operations that add data
//! need to be intercepted, and any overestimate lasts only until the next recount.

use super::assets::UnpackedAssets;
use super::open::{OpenFileTracker, open_guest_dir};
use super::space::{BackgroundDeletedTempDir, FileSpace, has_free_space};
use crate::limit;
use bytes::Bytes;
use orbweave_platform::{Errno, FileExt, MetadataExt, append, disk_of};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Dir;

/// Allocation unit of a disk, and the minimum space that a non-empty file uses.
const DISK_BLOCK_BYTES: u64 = 4096;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;
/// Timeout for acquiring the exclusive lock for recounting the disk usage of scratch directories. A guest can
/// hold a `ScratchWritePermit` while it is not being polled; the timeout limits how long that blocks other
/// guests.
const USAGE_RECOUNT_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The scratch directories of one replica, or of one run of a program.
pub(crate) struct ScratchDirs {
    file_space: Arc<FileSpace>,
    /// The host directory that contains the scratch directories. Guests are given only its subdirectories, so
    /// they cannot redirect the paths that the host uses.
    root: BackgroundDeletedTempDir,
    dirs_by_guest_path: Mutex<BTreeMap<String, Dir>>,
    usage: Mutex<ScratchUsage>,
    open_files: Arc<OpenFileTracker>,
    /// A lock that excludes changes while disk usage is recounted. Changes hold it in shared mode, and a
    /// recount holds it exclusively.
    usage_recount_lock: Arc<RwLock<()>>,
}

/// The estimated disk usage of scratch directories, and their size limit. The estimate is never lower than
/// the actual usage.
#[derive(Debug, Clone, Copy, Default)]
struct ScratchUsage {
    estimated_used_bytes: u64,
    entry_count: u64,
    bytes_max: u64,
}

/// A permit to change a scratch directory, held until the change is complete.
pub(crate) type ScratchWritePermit = OwnedRwLockReadGuard<()>;

impl ScratchDirs {
    /// Creates an empty scratch space. `open` tracks its open files.
    pub(super) fn new(space: &Arc<FileSpace>, open: &Arc<OpenFileTracker>) -> io::Result<Self> {
        Ok(Self {
            file_space: Arc::clone(space),
            root: space.create_dir("scratch-")?,
            dirs_by_guest_path: Mutex::default(),
            usage: Mutex::default(),
            open_files: Arc::clone(open),
            usage_recount_lock: Arc::default(),
        })
    }

    /// Returns the scratch directory mounted at `path`. On first use, creates it with copies of the assets
    /// under that path.
    pub(super) fn get_or_create_dir(&self, path: &str, assets: Option<&UnpackedAssets>) -> io::Result<Dir> {
        let mut dirs = self.dirs_by_guest_path.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(dir) = dirs.get(path) {
            return Ok(dir.clone());
        }
        let host_path = self.root.path().join(dirs.len().to_string());
        fs::create_dir(&host_path)?;
        if let Some(assets) = assets {
            assets.copy_to(path, &host_path)?;
        }
        let dir = open_guest_dir(&host_path, FsPerms::ReadWrite)?;
        dirs.insert(path.to_owned(), dir.clone());
        Ok(dir)
    }

    /// Sets the size limit. Existing data is kept even if it exceeds the limit.
    pub(super) fn set_size_limit(&self, bytes_max: u64) {
        self.lock_usage().bytes_max = bytes_max;
    }

    /// Checks that the copied assets fit within the size limit.
    pub(super) fn check_assets_fit(&self) -> io::Result<()> {
        self.recount_usage();
        let ScratchUsage { estimated_used_bytes: bytes, bytes_max, .. } = *self.lock_usage();
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the assets in scratch directories need {bytes} bytes, but the limit is {bytes_max}: raise the \
             scratch size in `uses.files`"
        )))
    }

    /// Reserves space for `bytes` more bytes and `entries` more directory entries. Fails with `ENOSPC` if
    /// they do not fit.
    pub(crate) async fn reserve_space(
        self: &Arc<Self>,
        bytes: u64,
        entries: u64,
    ) -> io::Result<ScratchWritePermit> {
        let permit = Arc::clone(&self.usage_recount_lock).read_owned().await;
        if self.try_reserve_space(bytes, entries) {
            return Ok(permit);
        }
        drop(permit);
        let exclusive =
            timeout(USAGE_RECOUNT_LOCK_TIMEOUT, Arc::clone(&self.usage_recount_lock).write_owned()).await;
        let exclusive = exclusive.map_err(|_| Errno::NOSPC)?;
        // Another task may have recounted in the meantime.
        if self.try_reserve_space(bytes, entries) {
            return Ok(exclusive.downgrade());
        }
        let this = Arc::clone(self);
        let counted = spawn_blocking(move || {
            this.recount_usage();
            this.try_reserve_space(bytes, entries).then_some(exclusive)
        });
        counted.await?.map(|exclusive| exclusive.downgrade()).ok_or_else(|| Errno::NOSPC.into())
    }

    /// Writes all of `bytes` at `offset`, or appends them if `offset` is `None`. Once started, the write
    /// completes even if the future is dropped.
    pub(crate) async fn write(
        self: Arc<Self>,
        file: Arc<File>,
        offset: Option<u64>,
        bytes: Bytes,
    ) -> io::Result<()> {
        let permit = self.reserve_space(worst_case_disk_bytes(offset, bytes.len()), 0).await?;
        let write = move || {
            let _permit = permit;
            if !has_free_space(disk_of(&file)?, bytes.len() as u64) {
                return Err(Errno::NOSPC.into());
            }
            offset.map_or_else(|| append(&file, &bytes), |offset| file.write_all_at(&bytes, offset))
        };
        spawn_blocking(write).await?
    }

    fn try_reserve_space(&self, bytes: u64, entries: u64) -> bool {
        let mut used = self.lock_usage();
        let updated = ScratchUsage {
            estimated_used_bytes: used.estimated_used_bytes.saturating_add(bytes),
            entry_count: used.entry_count.saturating_add(entries),
            ..*used
        };
        let adds = bytes > 0 || entries > 0;
        let fits = updated.estimated_used_bytes <= updated.bytes_max
            && updated.entry_count <= limit::SCRATCH_FILES_MAX;
        if adds && !(fits && self.file_space.try_reserve_scratch_space(bytes)) {
            return false;
        }
        *used = updated;
        true
    }

    /// Recounts the space and entries actually in use: files, directories, links, and deleted files that are
    /// still open. The caller must ensure that no data is added during the recount.
    fn recount_usage(&self) {
        let (mut bytes, mut entries, mut seen_inodes) = (0_u64, 0, BTreeSet::new());
        let mut add = |metadata: &fs::Metadata| {
            if metadata.is_dir() || seen_inodes.insert(metadata.ino()) {
                // Use the smaller of length and allocated size: files may be sparse, and some file systems
                // preallocate past the end.
                let written = metadata.len().next_multiple_of(DISK_BLOCK_BYTES);
                bytes += written.min(metadata.blocks().saturating_mul(SECTOR_BYTES));
            }
        };
        let mut pending_dirs = vec![self.root.path().to_owned()];
        while let Some(dir) = pending_dirs.pop().filter(|_| entries <= limit::SCRATCH_FILES_MAX) {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else { continue };
                entries += 1;
                add(&metadata);
                if metadata.is_dir() {
                    pending_dirs.push(entry.path());
                }
            }
        }
        for metadata in self.open_files.open_files().iter().filter_map(|file| file.metadata().ok()) {
            if metadata.nlink() == 0 {
                add(&metadata);
            }
        }
        let mut used = self.lock_usage();
        self.file_space.correct_scratch_usage(used.estimated_used_bytes, bytes);
        (used.estimated_used_bytes, used.entry_count) = (bytes, entries);
    }

    fn lock_usage(&self) -> MutexGuard<'_, ScratchUsage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ScratchDirs {
    fn drop(&mut self) {
        self.file_space.correct_scratch_usage(self.lock_usage().estimated_used_bytes, 0);
    }
}

/// Returns the most disk space that writing `len` bytes can use, at `offset` or at an unknown end of file.
fn worst_case_disk_bytes(offset: Option<u64>, len: usize) -> u64 {
    let before = offset.map_or(DISK_BLOCK_BYTES - 1, |offset| offset % DISK_BLOCK_BYTES);
    (before + len as u64).div_ceil(DISK_BLOCK_BYTES) * DISK_BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE_LIMIT: u64 = 1 << 20;

    fn scratch(node_bytes_max: u64) -> (tempfile::TempDir, Arc<ScratchDirs>, std::path::PathBuf) {
        let temp = tempfile::tempdir().unwrap();
        let space = Arc::new(FileSpace::new(temp.path().join("files"), node_bytes_max));
        let scratch = Arc::new(
            ScratchDirs::new(&space, &Arc::new(OpenFileTracker::with_parent(&space.open_files))).unwrap(),
        );
        scratch.get_or_create_dir("/tmp", None).unwrap();
        scratch.set_size_limit(SIZE_LIMIT);
        let dir = scratch.root.path().join("0");
        (temp, scratch, dir)
    }

    async fn write(
        scratch: &Arc<ScratchDirs>,
        file: &Arc<File>,
        offset: Option<u64>,
        len: usize,
    ) -> io::Result<()> {
        Arc::clone(scratch).write(Arc::clone(file), offset, vec![7; len].into()).await
    }

    fn is_full(written: io::Result<()>) -> bool {
        written.is_err_and(|error| error.raw_os_error() == Some(Errno::NOSPC.raw_os_error()))
    }

    #[tokio::test]
    async fn writes_fail_at_the_limit_and_succeed_after_space_is_freed() {
        let (_temp, scratch, dir) = scratch(u64::MAX);
        let file = Arc::new(File::create_new(dir.join("a")).unwrap());
        for offset in (0..SIZE_LIMIT - 65_536).step_by(65_536) {
            write(&scratch, &file, Some(offset), 65_536).await.unwrap();
        }
        // Overwriting uses no additional space.
        for _ in 0..40 {
            write(&scratch, &file, Some(0), 32_768).await.unwrap();
        }
        assert!(is_full(write(&scratch, &file, Some(SIZE_LIMIT), 131_072).await));
        assert!(is_full(write(&scratch, &file, None, 131_072).await));
        // A deleted file counts as long as it is open.
        fs::remove_file(dir.join("a")).unwrap();
        scratch.open_files.try_track(&file);
        assert!(is_full(write(&scratch, &file, Some(SIZE_LIMIT), 131_072).await));
        drop(file);
        let file = Arc::new(File::create_new(dir.join("b")).unwrap());
        write(&scratch, &file, None, 900_000).await.unwrap();
        write(&scratch, &file, None, 10).await.unwrap();
        assert_eq!(file.metadata().unwrap().len(), 900_010);
    }

    #[tokio::test]
    async fn held_permit_makes_a_recount_fail_instead_of_blocking() {
        let (_temp, scratch, _) = scratch(u64::MAX);
        let held_permit = scratch.reserve_space(0, 0).await.unwrap();
        assert!(is_full(scratch.reserve_space(2 * SIZE_LIMIT, 0).await.map(drop)));
        drop(scratch.reserve_space(SIZE_LIMIT / 2, 0).await.unwrap());
        drop(held_permit);
    }

    #[tokio::test]
    async fn entry_count_and_node_wide_size_are_limited() {
        let (_temp, scratch, dir) = scratch(SIZE_LIMIT / 2);
        for _ in 0..limit::SCRATCH_FILES_MAX - 1 {
            drop(scratch.reserve_space(0, 1).await.unwrap());
        }
        // The entries were reserved but never created, so a recount releases them.
        drop(scratch.reserve_space(0, 2).await.unwrap());
        assert!(scratch.lock_usage().entry_count < 10, "{:?}", scratch.lock_usage());
        let file = Arc::new(File::create_new(dir.join("a")).unwrap());
        assert!(is_full(write(&scratch, &file, None, 600_000).await));
        write(&scratch, &file, None, 400_000).await.unwrap();
        let space = Arc::clone(&scratch.file_space);
        drop(scratch);
        assert!(
            space.try_reserve_scratch_space(SIZE_LIMIT / 2),
            "a dropped scratch space must release its reservation"
        );
    }
}
