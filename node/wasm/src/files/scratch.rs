//! Scratch folders: what guests write to, within a bound.
//!
//! Each change first takes from the bound what it could add at most; nothing is given back when a file is cut or
//! deleted. Once the bound is reached, all that is there is counted anew. So only what adds something is watched,
//! and a mistake lasts no longer than until the next count.

use super::assets::Assets;
use super::open::{OpenFiles, opened};
use super::space::{FileSpace, Folder, has_room};
use crate::limit;
use bytes::Bytes;
use rustix::fs::fstatvfs;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wasmtime_wasi::FsPerms;
use wasmtime_wasi::filesystem::Dir;

/// What disks give out, and the least that a file with something in it takes.
const BLOCK_BYTES: u64 = 4096;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;
/// A guest that has a turn, and that nobody drives on, keeps others no longer from counting.
const ALONE_WAIT: Duration = Duration::from_secs(1);

/// The scratch folders of one replica, or of one run of a program.
pub(crate) struct Scratch {
    space: Arc<FileSpace>,
    /// Guests get folders in it, and never itself: what they do cannot lead the host elsewhere.
    root: Folder,
    folders: Mutex<BTreeMap<String, Dir>>,
    used: Mutex<Used>,
    open: Arc<OpenFiles>,
    /// Held together by changes, and alone to count.
    changes: Arc<RwLock<()>>,
}

/// No less than there is.
#[derive(Debug, Clone, Copy, Default)]
struct Used {
    bytes: u64,
    names: u64,
    bytes_max: u64,
}

/// Leave for a change, held until it is made.
pub(crate) type Turn = OwnedRwLockReadGuard<()>;

impl Scratch {
    /// An empty one. Its files are among those that are open.
    pub(super) fn new(space: &Arc<FileSpace>, open: &Arc<OpenFiles>) -> io::Result<Self> {
        Ok(Self {
            space: Arc::clone(space),
            root: space.folder("scratch-")?,
            folders: Mutex::default(),
            used: Mutex::default(),
            open: Arc::clone(open),
            changes: Arc::default(),
        })
    }

    /// The folder that guests find at a path. It begins with copies of the assets that lie there.
    pub(super) fn folder(&self, path: &str, assets: Option<&Assets>) -> io::Result<Dir> {
        let mut folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(folder) = folders.get(path) {
            return Ok(folder.clone());
        }
        let at = self.root.path().join(folders.len().to_string());
        fs::create_dir(&at)?;
        if let Some(assets) = assets {
            assets.copy(path, &at)?;
        }
        let folder = opened(&at, FsPerms::ReadWrite)?;
        folders.insert(path.to_owned(), folder.clone());
        Ok(folder)
    }

    /// Sets the bound. What is there stays, also if it is more.
    pub(super) fn allow(&self, bytes_max: u64) {
        self.used().bytes_max = bytes_max;
    }

    /// Whether the copies that it begins with keep the bound.
    pub(super) fn check_copies(&self) -> io::Result<()> {
        self.count();
        let Used { bytes, bytes_max, .. } = *self.used();
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{bytes} bytes of assets lie in scratch folders, which hold {bytes_max}: raise their size in `uses.files`"
        )))
    }

    /// Leave to add so much; an error of the system's (`ENOSPC`) where there is no room for it.
    pub(crate) async fn room(self: &Arc<Self>, bytes: u64, names: u64) -> io::Result<Turn> {
        let turn = Arc::clone(&self.changes).read_owned().await;
        if self.take(bytes, names) {
            return Ok(turn);
        }
        drop(turn);
        let alone = timeout(ALONE_WAIT, Arc::clone(&self.changes).write_owned()).await;
        let alone = alone.map_err(|_| Errno::NOSPC)?;
        // Somebody else may have counted meanwhile.
        if self.take(bytes, names) {
            return Ok(alone.downgrade());
        }
        let this = Arc::clone(self);
        let counted = spawn_blocking(move || {
            this.count();
            this.take(bytes, names).then_some(alone)
        });
        counted.await?.map(|alone| alone.downgrade()).ok_or_else(|| Errno::NOSPC.into())
    }

    /// Writes all of it at a place in a file, or at its end. What was begun is finished, also if nobody waits.
    pub(crate) async fn write(
        self: Arc<Self>,
        file: Arc<File>,
        at: Option<u64>,
        bytes: Bytes,
    ) -> io::Result<()> {
        let turn = self.room(blocks_of(at, bytes.len()), 0).await?;
        let write = move || {
            let _turn = turn;
            if !has_room(fstatvfs(&file), bytes.len() as u64)? {
                return Err(Errno::NOSPC.into());
            }
            at.map_or_else(|| append(&file, &bytes), |at| file.write_all_at(&bytes, at))
        };
        spawn_blocking(write).await?
    }

    fn take(&self, bytes: u64, names: u64) -> bool {
        let mut used = self.used();
        let then = Used {
            bytes: used.bytes.saturating_add(bytes),
            names: used.names.saturating_add(names),
            ..*used
        };
        let adds = bytes > 0 || names > 0;
        let fits = then.bytes <= then.bytes_max && then.names <= limit::SCRATCH_FILES_MAX;
        if adds && !(fits && self.space.take(bytes)) {
            return false;
        }
        *used = then;
        true
    }

    /// Counts what is there: files, folders and links, and files that were deleted while somebody has them open.
    /// Meanwhile nothing is added.
    fn count(&self) {
        let (mut bytes, mut names, mut known) = (0_u64, 0, BTreeSet::new());
        let mut add = |about: &fs::Metadata| {
            if about.is_dir() || known.insert(about.ino()) {
                // Files have holes, and some file systems reserve room behind their ends.
                let written = about.len().next_multiple_of(BLOCK_BYTES);
                bytes += written.min(about.blocks().saturating_mul(SECTOR_BYTES));
            }
        };
        let mut left = vec![self.root.path().to_owned()];
        while let Some(folder) = left.pop().filter(|_| names <= limit::SCRATCH_FILES_MAX) {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let Ok(about) = entry.metadata() else { continue };
                names += 1;
                add(&about);
                if about.is_dir() {
                    left.push(entry.path());
                }
            }
        }
        for about in self.open.each().iter().filter_map(|file| file.metadata().ok()) {
            if about.nlink() == 0 {
                add(&about);
            }
        }
        let mut used = self.used();
        self.space.correct(used.bytes, bytes);
        (used.bytes, used.names) = (bytes, names);
    }

    fn used(&self) -> MutexGuard<'_, Used> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.space.correct(self.used().bytes, 0);
    }
}

/// What so many bytes take at most that are written at a place, or at an end that is not known.
fn blocks_of(at: Option<u64>, len: usize) -> u64 {
    let before = at.map_or(BLOCK_BYTES - 1, |at| at % BLOCK_BYTES);
    (before + len as u64).div_ceil(BLOCK_BYTES) * BLOCK_BYTES
}

/// Writes behind what is there, whoever else does so at the same time.
fn append(file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = match pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND) {
            // Some file systems cannot.
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => file.write_at(bytes, file.metadata()?.len())?,
            written => written?,
        };
        bytes = &bytes[written..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 1 << 20;

    fn scratch(all: u64) -> (tempfile::TempDir, Arc<Scratch>, std::path::PathBuf) {
        let temp = tempfile::tempdir().unwrap();
        let space = Arc::new(FileSpace::new(temp.path().join("files"), all));
        let scratch = Arc::new(Scratch::new(&space, &Arc::new(OpenFiles::some_of(&space.open))).unwrap());
        scratch.folder("/tmp", None).unwrap();
        scratch.allow(BOUND);
        let folder = scratch.root.path().join("0");
        (temp, scratch, folder)
    }

    async fn write(scratch: &Arc<Scratch>, file: &Arc<File>, at: Option<u64>, len: usize) -> io::Result<()> {
        Arc::clone(scratch).write(Arc::clone(file), at, vec![7; len].into()).await
    }

    fn is_full(written: io::Result<()>) -> bool {
        written.is_err_and(|error| error.raw_os_error() == Some(Errno::NOSPC.raw_os_error()))
    }

    #[tokio::test]
    async fn a_folder_takes_as_much_as_it_may_and_again_once_there_is_room() {
        let (_temp, scratch, folder) = scratch(u64::MAX);
        let file = Arc::new(File::create_new(folder.join("a")).unwrap());
        for at in (0..BOUND - 65_536).step_by(65_536) {
            write(&scratch, &file, Some(at), 65_536).await.unwrap();
        }
        // What is written twice takes no more.
        for _ in 0..40 {
            write(&scratch, &file, Some(0), 32_768).await.unwrap();
        }
        assert!(is_full(write(&scratch, &file, Some(BOUND), 131_072).await));
        assert!(is_full(write(&scratch, &file, None, 131_072).await));
        // Deleted, it is there as long as it is open.
        fs::remove_file(folder.join("a")).unwrap();
        scratch.open.admit(&file);
        assert!(is_full(write(&scratch, &file, Some(BOUND), 131_072).await));
        drop(file);
        let file = Arc::new(File::create_new(folder.join("b")).unwrap());
        write(&scratch, &file, None, 900_000).await.unwrap();
        write(&scratch, &file, None, 10).await.unwrap();
        assert_eq!(file.metadata().unwrap().len(), 900_010);
    }

    #[tokio::test]
    async fn a_guest_that_keeps_its_turn_costs_others_an_error_and_not_their_time() {
        let (_temp, scratch, _) = scratch(u64::MAX);
        let kept = scratch.room(0, 0).await.unwrap();
        assert!(is_full(scratch.room(2 * BOUND, 0).await.map(drop)));
        drop(scratch.room(BOUND / 2, 0).await.unwrap());
        drop(kept);
    }

    #[tokio::test]
    async fn names_are_bounded_and_so_are_all_folders_of_a_node_together() {
        let (_temp, scratch, folder) = scratch(BOUND / 2);
        for _ in 0..limit::SCRATCH_FILES_MAX - 1 {
            drop(scratch.room(0, 1).await.unwrap());
        }
        // They were asked for, and not made.
        drop(scratch.room(0, 2).await.unwrap());
        assert!(scratch.used().names < 10, "{:?}", scratch.used());
        let file = Arc::new(File::create_new(folder.join("a")).unwrap());
        assert!(is_full(write(&scratch, &file, None, 600_000).await));
        write(&scratch, &file, None, 400_000).await.unwrap();
        let space = Arc::clone(&scratch.space);
        drop(scratch);
        assert!(space.take(BOUND / 2), "what is gone takes no room");
    }
}
