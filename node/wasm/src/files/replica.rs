//! What the guests of one replica find.

use super::assets::{Assets, Packed};
use super::open::{OpenFiles, opened};
use super::scratch::Scratch;
use super::space::FileSpace;
use super::{Files, Mounts};
use orbweave_model::uses::lies_in;
use std::io;
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use tokio::sync::{Mutex, OnceCell};
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Dir;

/// The files of one replica. Nothing is on the disk before a guest asks.
#[derive(Default)]
pub(crate) struct ReplicaFiles {
    /// What came with the component, until it is unpacked.
    packed: StdMutex<Option<Packed>>,
    assets: OnceCell<Option<Arc<Assets>>>,
    /// What its instances share.
    shared: Mutex<Option<Arc<Found>>>,
}

/// What a guest finds.
pub(crate) struct Found {
    mounts: Arc<Mounts>,
    pub folders: Vec<(String, Dir)>,
    pub scratch: Option<Arc<Scratch>>,
    pub open: Arc<OpenFiles>,
}

impl ReplicaFiles {
    pub(crate) fn new(packed: Option<Packed>) -> Self {
        Self { packed: StdMutex::new(packed), ..Self::default() }
    }

    /// What an instance finds, or a program, whose scratch folders are its own.
    pub(crate) async fn found(&self, files: &dyn Files, is_program: bool) -> io::Result<Arc<Found>> {
        let (mounts, space) = (files.mounts(), files.space());
        let assets = self.unpacked(files).await?;
        if is_program || mounts.is_empty() {
            return Found::open(space, mounts, assets, None).await;
        }
        let mut shared = self.shared.lock().await;
        if let Some(found) = shared.as_ref().filter(|found| Arc::ptr_eq(&found.mounts, &mounts)) {
            return Ok(Arc::clone(found));
        }
        let found = Found::open(space, mounts, assets, shared.clone()).await?;
        *shared = Some(Arc::clone(&found));
        Ok(found)
    }

    /// What came with the component, if its manifest names any of it.
    pub(crate) async fn unpacked(&self, files: &dyn Files) -> io::Result<Option<Arc<Assets>>> {
        if files.mounts().assets.is_empty() {
            return Ok(None);
        }
        let packed = || self.packed.lock().unwrap_or_else(PoisonError::into_inner);
        let unpack = async || {
            let packed = packed().clone();
            match packed {
                Some(packed) => files.space().unpack(packed).await.map(Some),
                None => Ok(None),
            }
        };
        let assets = self.assets.get_or_try_init(unpack).await?;
        // The component's bytes are needed no more.
        *packed() = None;
        Ok(assets.clone())
    }
}

impl Found {
    async fn open(
        space: Arc<FileSpace>,
        mounts: Arc<Mounts>,
        assets: Option<Arc<Assets>>,
        before: Option<Arc<Found>>,
    ) -> io::Result<Arc<Self>> {
        let open = move || Self::open_now(&space, mounts, assets.as_deref(), before.as_deref()).map(Arc::new);
        tokio::task::spawn_blocking(open).await?
    }

    fn open_now(
        space: &Arc<FileSpace>,
        mounts: Arc<Mounts>,
        assets: Option<&Assets>,
        before: Option<&Self>,
    ) -> io::Result<Self> {
        let open = before.map_or_else(|| Arc::new(OpenFiles::some_of(&space.open)), |f| Arc::clone(&f.open));
        let (mut folders, mut scratch) = (Vec::new(), None);
        if !mounts.scratch.is_empty() {
            let known = before.and_then(|found| found.scratch.clone());
            let is_new = known.is_none();
            let own = known.map_or_else(|| Scratch::new(space, &open).map(Arc::new), Ok)?;
            own.allow(mounts.scratch_bytes_max);
            for path in &mounts.scratch {
                folders.push((path.clone(), own.folder(path, assets)?));
            }
            if is_new && assets.is_some() {
                own.check_copies()?;
            }
            scratch = Some(own);
        }
        for path in mounts.assets.iter().filter(|path| !mounts.scratch.iter().any(|s| lies_in(path, s))) {
            // A component from before its manifest was changed has others.
            let Some((path, at)) = assets.and_then(|assets| assets.find(path)) else { continue };
            if folders.iter().all(|(known, _)| known != path) {
                folders.push((path.to_owned(), opened(&at, FsPerms::ReadOnly)?));
            }
        }
        Ok(Self { mounts, folders, scratch, open })
    }
}
