//! Where a node keeps the files of its guests.

use super::assets::{Assets, Packed};
use super::open::OpenFiles;
use crate::limit;
use orbweave_model::Hash;
use rustix::fs::StatVfs;
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tempfile::TempDir;

/// A folder of the node for the files of its guests. What is in it lasts as long as who uses it, and no longer than
/// the process.
pub struct FileSpace {
    root: PathBuf,
    scratch: Mutex<Taken>,
    assets: Mutex<BTreeMap<Hash, Weak<Assets>>>,
    pub(super) open: Arc<OpenFiles>,
}

/// What all scratch folders hold, and may hold.
struct Taken {
    bytes: u64,
    bytes_max: u64,
}

/// A folder that is removed with its last holder, and not by a thread that others wait for.
pub(super) struct Folder(Option<TempDir>);

impl FileSpace {
    /// One in this folder, which no other process uses at the same time: what one left there that crashed is
    /// removed. All scratch folders together hold no more than this.
    pub fn new(root: impl Into<PathBuf>, scratch_bytes_max: u64) -> Self {
        let root = root.into();
        let left: Vec<_> = fs::read_dir(&root).into_iter().flatten().flatten().map(|e| e.path()).collect();
        if !left.is_empty() {
            // New ones have other names. Without a thread they are removed at the next start.
            let remove = move || left.iter().for_each(|path| drop(fs::remove_dir_all(path)));
            let _ = std::thread::Builder::new().name("orbweave-files".into()).spawn(remove);
        }
        let process = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let open = usize::try_from(process / 4).unwrap_or(usize::MAX).min(limit::FILES_OPEN_MAX);
        Self {
            root,
            scratch: Mutex::new(Taken { bytes: 0, bytes_max: scratch_bytes_max }),
            assets: Mutex::default(),
            open: Arc::new(OpenFiles::new(open)),
        }
    }

    pub(super) fn folder(&self, prefix: &str) -> io::Result<Folder> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
        tempfile::Builder::new().prefix(prefix).tempdir_in(&self.root).map(|dir| Folder(Some(dir)))
    }

    /// What came with a component, unpacked once for all of its replicas here.
    pub(super) async fn unpack(self: &Arc<Self>, packed: Packed) -> io::Result<Arc<Assets>> {
        let assets = {
            let mut all = self.assets.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, assets| assets.strong_count() > 0);
            let known = all.get(&packed.component()).and_then(Weak::upgrade);
            let assets = known.unwrap_or_default();
            all.insert(packed.component(), Arc::downgrade(&assets));
            assets
        };
        assets.fill(self, packed).await?;
        Ok(assets)
    }

    /// Whether scratch folders may hold so much more; then they do.
    pub(super) fn take(&self, bytes: u64) -> bool {
        let mut taken = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        let then = taken.bytes.saturating_add(bytes);
        let fits = then <= taken.bytes_max;
        if fits {
            taken.bytes = then;
        }
        fits
    }

    /// One of them holds this, and not what was thought.
    pub(super) fn correct(&self, thought: u64, bytes: u64) {
        let mut taken = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        taken.bytes = taken.bytes.saturating_sub(thought).saturating_add(bytes);
    }
}

impl Folder {
    pub(super) fn path(&self) -> &Path {
        self.0.as_ref().map_or(Path::new(""), TempDir::path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let folder = self.0.take();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(move || drop(folder))),
            Err(_) => drop(folder),
        }
    }
}

/// Whether a disk has room for so much, and for what the node itself writes.
pub(super) fn has_room(disk: rustix::io::Result<StatVfs>, bytes: u64) -> io::Result<bool> {
    let disk = disk?;
    let left = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok(left >= bytes.saturating_add(limit::DISK_LEFT_BYTES_MIN))
}

/// Copies a folder with all that is in it, which are files and folders alone.
pub(super) fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&to)?;
            copy_folder(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), &to)?;
        }
    }
    Ok(())
}
