//! The directory in which a node stores the files of its guests.

use super::assets::{PackedAssets, UnpackedAssets};
use super::open::OpenFileTracker;
use crate::limit;
use orbweave_model::{Hash, Wall};
use orbweave_platform::{DirBuilderExt, Disk};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tempfile::TempDir;

/// A directory on the node that holds the files of guests. Each subdirectory exists only while it is in use,
/// and never outlives the process.
pub struct FileSpace {
    root: PathBuf,
    scratch_usage: Mutex<TotalScratchUsage>,
    assets_by_component: Mutex<BTreeMap<(Hash, Wall), Weak<UnpackedAssets>>>,
    pub(super) open_files: Arc<OpenFileTracker>,
}

/// Current and maximum total size of all scratch directories.
struct TotalScratchUsage {
    used_bytes: u64,
    bytes_max: u64,
}

/// A temporary directory that is removed on drop, on a blocking thread so that async tasks are not delayed.
pub(super) struct BackgroundDeletedTempDir(Option<TempDir>);

impl FileSpace {
    /// Creates a file space in `root`, which no other process may use at the same time. Files left there by a
    /// crashed process are removed. `scratch_bytes_max` limits the total size of all scratch directories.
    pub fn new(root: impl Into<PathBuf>, scratch_bytes_max: u64) -> Self {
        let root = root.into();
        let leftovers: Vec<_> =
            fs::read_dir(&root).into_iter().flatten().flatten().map(|e| e.path()).collect();
        if !leftovers.is_empty() {
            // New directories get different names. If the thread cannot be spawned, the leftovers are removed
            // at the next start.
            let remove = move || leftovers.iter().for_each(|path| drop(fs::remove_dir_all(path)));
            let _ = std::thread::Builder::new().name("orbweave-files".into()).spawn(remove);
        }
        let process_limit = orbweave_platform::open_files_max().unwrap_or(u64::MAX);
        let open_files_max =
            usize::try_from(process_limit / 4).unwrap_or(usize::MAX).min(limit::FILES_OPEN_MAX);
        Self {
            root,
            scratch_usage: Mutex::new(TotalScratchUsage { used_bytes: 0, bytes_max: scratch_bytes_max }),
            assets_by_component: Mutex::default(),
            open_files: Arc::new(OpenFileTracker::new(open_files_max)),
        }
    }

    pub(super) fn create_dir(&self, prefix: &str) -> io::Result<BackgroundDeletedTempDir> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
        tempfile::Builder::new()
            .prefix(prefix)
            .tempdir_in(&self.root)
            .map(|dir| BackgroundDeletedTempDir(Some(dir)))
    }

    /// Unpacks a component's assets once for all of its replicas on this node.
    pub(super) async fn unpack_assets(
        self: &Arc<Self>,
        packed: PackedAssets,
    ) -> io::Result<Arc<UnpackedAssets>> {
        let assets = {
            let mut all = self.assets_by_component.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, assets| assets.strong_count() > 0);
            let existing = all.get(&packed.identity()).and_then(Weak::upgrade);
            let assets = existing.unwrap_or_default();
            all.insert(packed.identity(), Arc::downgrade(&assets));
            assets
        };
        assets.ensure_unpacked(self, packed).await?;
        Ok(assets)
    }

    /// Reserves `bytes` of scratch space. Returns `false` if that would exceed the limit.
    pub(super) fn try_reserve_scratch_space(&self, bytes: u64) -> bool {
        let mut usage = self.scratch_usage.lock().unwrap_or_else(PoisonError::into_inner);
        let new_total = usage.used_bytes.saturating_add(bytes);
        let fits = new_total <= usage.bytes_max;
        if fits {
            usage.used_bytes = new_total;
        }
        fits
    }

    /// Corrects the total scratch usage: subtracts `estimated_bytes`, which were reserved earlier, and adds
    /// the actual size `bytes`.
    pub(super) fn correct_scratch_usage(&self, estimated_bytes: u64, bytes: u64) {
        let mut usage = self.scratch_usage.lock().unwrap_or_else(PoisonError::into_inner);
        usage.used_bytes = usage.used_bytes.saturating_sub(estimated_bytes).saturating_add(bytes);
    }
}

impl BackgroundDeletedTempDir {
    pub(super) fn path(&self) -> &Path {
        self.0.as_ref().map_or(Path::new(""), TempDir::path)
    }
}

impl Drop for BackgroundDeletedTempDir {
    fn drop(&mut self) {
        let dir = self.0.take();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(move || drop(dir))),
            Err(_) => drop(dir),
        }
    }
}

/// Returns whether `bytes` can be written to the disk while leaving the minimum free space that is reserved
/// for the node itself.
pub(super) fn has_free_space(disk: Disk, bytes: u64) -> bool {
    disk.free >= bytes.saturating_add(limit::DISK_LEFT_BYTES_MIN)
}

/// Copies a directory recursively. It must contain only regular files and directories.
pub(super) fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&to)?;
            copy_dir(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), &to)?;
            fs::File::open(&to)?.set_modified(entry.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
