//! Sets up the directories that are mounted for the guests of one replica.

use super::assets::{PackedAssets, UnpackedAssets};
use super::open::{OpenFileTracker, open_guest_dir};
use super::scratch::ScratchDirs;
use super::space::FileSpace;
use super::{Files, Mounts};
use orbweave_model::uses::lies_in;
use std::io;
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use tokio::sync::{Mutex, OnceCell};
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Dir;

/// The files of one replica. Nothing is written to disk until it is first needed.
#[derive(Default)]
pub(crate) struct ReplicaFiles {
    /// The component's packed assets, kept until they are unpacked.
    packed_assets: StdMutex<Option<PackedAssets>>,
    unpacked_assets: OnceCell<Option<Arc<UnpackedAssets>>>,
    /// The mounted directories that the replica's instances share.
    dirs_shared_by_instances: Mutex<Option<Arc<MountedDirs>>>,
}

/// The opened directories that a guest can access.
pub(crate) struct MountedDirs {
    mounts: Arc<Mounts>,
    pub dirs_by_guest_path: Vec<(String, Dir)>,
    pub scratch_dirs: Option<Arc<ScratchDirs>>,
    pub open_files: Arc<OpenFileTracker>,
}

impl ReplicaFiles {
    pub(crate) fn new(packed: Option<PackedAssets>) -> Self {
        Self { packed_assets: StdMutex::new(packed), ..Self::default() }
    }

    /// Returns the mounted directories for an instance. Instances of a service share their scratch
    /// directories, whereas each run of a program gets its own.
    pub(crate) async fn mounted_dirs(
        &self,
        files: &dyn Files,
        is_program: bool,
    ) -> io::Result<Arc<MountedDirs>> {
        let (mounts, space) = (files.mounts(), files.space());
        let assets = self.unpack_assets(files).await?;
        if is_program || mounts.is_empty() {
            return MountedDirs::open(space, mounts, assets, None).await;
        }
        let mut shared = self.dirs_shared_by_instances.lock().await;
        if let Some(mounted) = shared.as_ref().filter(|mounted| Arc::ptr_eq(&mounted.mounts, &mounts)) {
            return Ok(Arc::clone(mounted));
        }
        let mounted = MountedDirs::open(space, mounts, assets, shared.clone()).await?;
        *shared = Some(Arc::clone(&mounted));
        Ok(mounted)
    }

    /// Unpacks the component's assets if necessary, and returns them. Returns `None` if the manifest mounts
    /// no assets or the component has none.
    pub(crate) async fn unpack_assets(&self, files: &dyn Files) -> io::Result<Option<Arc<UnpackedAssets>>> {
        if files.mounts().assets.is_empty() {
            return Ok(None);
        }
        let packed = || self.packed_assets.lock().unwrap_or_else(PoisonError::into_inner);
        let unpack = async || {
            let packed = packed().clone();
            match packed {
                Some(packed) => files.space().unpack_assets(packed).await.map(Some),
                None => Ok(None),
            }
        };
        let assets = self.unpacked_assets.get_or_try_init(unpack).await?;
        // Release the component's bytes, which are not needed once unpacked.
        *packed() = None;
        Ok(assets.clone())
    }
}

impl MountedDirs {
    async fn open(
        space: Arc<FileSpace>,
        mounts: Arc<Mounts>,
        assets: Option<Arc<UnpackedAssets>>,
        previous: Option<Arc<MountedDirs>>,
    ) -> io::Result<Arc<Self>> {
        let open =
            move || Self::open_blocking(&space, mounts, assets.as_deref(), previous.as_deref()).map(Arc::new);
        tokio::task::spawn_blocking(open).await?
    }

    fn open_blocking(
        space: &Arc<FileSpace>,
        mounts: Arc<Mounts>,
        assets: Option<&UnpackedAssets>,
        previous: Option<&Self>,
    ) -> io::Result<Self> {
        let open = previous.map_or_else(
            || Arc::new(OpenFileTracker::with_parent(&space.open_files)),
            |f| Arc::clone(&f.open_files),
        );
        let (mut dirs, mut scratch) = (Vec::new(), None);
        if !mounts.scratch.is_empty() {
            let known = previous.and_then(|mounted| mounted.scratch_dirs.clone());
            let is_new = known.is_none();
            let own = known.map_or_else(|| ScratchDirs::new(space, &open).map(Arc::new), Ok)?;
            own.set_size_limit(mounts.scratch_bytes_max);
            for path in &mounts.scratch {
                dirs.push((path.clone(), own.get_or_create_dir(path, assets)?));
            }
            if is_new && assets.is_some() {
                own.check_assets_fit()?;
            }
            scratch = Some(own);
        }
        for path in mounts.assets.iter().filter(|path| !mounts.scratch.iter().any(|s| lies_in(path, s))) {
            // A component built before the manifest changed may lack this asset.
            let Some((path, host_path)) = assets.and_then(|assets| assets.find_mount(path)) else { continue };
            if dirs.iter().all(|(known, _)| known != path) {
                dirs.push((path.to_owned(), open_guest_dir(&host_path, FsPerms::ReadOnly)?));
            }
        }
        Ok(Self { mounts, dirs_by_guest_path: dirs, scratch_dirs: scratch, open_files: open })
    }
}
