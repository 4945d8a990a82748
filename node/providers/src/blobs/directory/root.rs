//! Blocking file operations confined to one directory. Symbolic links are not followed, so no path can escape
//! it.

use crate::limit;
use orbweave_platform::{OPEN_FOR_LOOKUP, open_beneath};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{AtFlags, Dir, FileType, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;
use tokio::runtime::Handle;

/// File name prefix of uploads in progress.
const UPLOAD_TEMP_FILE_PREFIX: &str = ".orbweave-";
/// Maximum number of attempts to move an uploaded file into its directory. An attempt can fail because a
/// concurrent delete removed the directory while it was empty.
const RENAME_ATTEMPTS_MAX: usize = 8;

/// An open handle to a container's root directory.
pub(super) struct RootDir(Arc<OwnedFd>);

impl RootDir {
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OPEN_FOR_LOOKUP | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(path, flags, Mode::empty());
        // Wrap the error, so that it is not mistaken for a missing object.
        let root = opened
            .map_err(|errno| io::Error::other(format!("cannot open the container's directory: {errno}")))?;
        Ok(Self(Arc::new(root)))
    }

    fn open_within_root(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { "." } else { path };
        open_beneath(self.0.as_fd(), path, flags)
    }

    /// Opens the parent directory of `path`, and returns it with the file name. Creates missing directories
    /// if `create` is set.
    fn open_parent<'p>(&self, path: &'p str, create: bool) -> Result<(OwnedFd, &'p str), Errno> {
        let (parent_path, name) = path.rsplit_once('/').unwrap_or(("", path));
        let flags = OPEN_FOR_LOOKUP | OFlags::DIRECTORY;
        match self.open_within_root(parent_path, flags) {
            Err(Errno::NOENT) if create => {
                let (parent, new) = self.open_parent(parent_path, true)?;
                match rustix::fs::mkdirat(parent, new, Mode::from_raw_mode(0o777)) {
                    Ok(()) | Err(Errno::EXIST) => Ok((self.open_within_root(parent_path, flags)?, name)),
                    Err(errno) => Err(errno),
                }
            }
            opened => Ok((opened?, name)),
        }
    }

    /// Opens an object's file, and returns it with its length. Returns `None` if there is no regular file at
    /// `path`.
    pub fn open_object(&self, path: &str) -> io::Result<Option<(File, u64)>> {
        // Without `NONBLOCK`, opening a FIFO would block.
        let file = match self.open_within_root(path, OFlags::RDONLY | OFlags::NONBLOCK) {
            Ok(file) => File::from(file),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO) => return Ok(None),
            Err(errno) => return Err(errno.into()),
        };
        let metadata = file.metadata()?;
        Ok(metadata.is_file().then_some((file, metadata.len())))
    }

    /// Deletes an object, and any parent directories that become empty.
    pub fn delete_object(&self, path: &str) -> io::Result<()> {
        match self
            .open_parent(path, false)
            .and_then(|(parent, name)| rustix::fs::unlinkat(parent, name, AtFlags::empty()))
        {
            Ok(()) => {}
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ISDIR) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        }
        let mut path = path;
        while let Some((parent, _)) = path.rsplit_once('/') {
            let removed = self.open_parent(parent, false);
            if removed.and_then(|(dir, name)| rustix::fs::unlinkat(dir, name, AtFlags::REMOVEDIR)).is_err() {
                break;
            }
            path = parent;
        }
        Ok(())
    }

    /// Deletes temporary files left behind by killed nodes. Uploads in progress hold a lock and are skipped.
    pub fn remove_stale_uploads(&self) -> io::Result<()> {
        for entry in Dir::new(self.open_within_root("", OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            let entry = entry?;
            let name = entry.file_name();
            if !name.to_bytes().starts_with(UPLOAD_TEMP_FILE_PREFIX.as_bytes()) {
                continue;
            }
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let opened = rustix::fs::openat(&*self.0, name, flags, Mode::empty());
            let is_stale =
                |file: &OwnedFd| rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive).is_ok();
            if opened.as_ref().is_ok_and(is_stale) {
                let _ = rustix::fs::unlinkat(&*self.0, name, AtFlags::empty());
            }
        }
        Ok(())
    }
}

/// An object that is being written, in a temporary file. The file is deleted unless the upload is finished.
pub(super) struct FileUpload {
    root: RootDir,
    temp_file_name: String,
    file: File,
    is_finished: bool,
}

impl FileUpload {
    pub fn create(root: RootDir) -> io::Result<Self> {
        static UPLOAD_COUNTER: AtomicU64 = AtomicU64::new(0);
        let (count, now) = (UPLOAD_COUNTER.fetch_add(1, Relaxed), SystemTime::now());
        // Include the time, because nodes on other machines may share the directory.
        let now_ns = now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_nanos());
        let name = format!("{UPLOAD_TEMP_FILE_PREFIX}{}-{now_ns}-{count}", std::process::id());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = rustix::fs::openat(&*root.0, &name, flags, Mode::from_raw_mode(0o666))?;
        let upload = Self { root, temp_file_name: name, file: file.into(), is_finished: false };
        rustix::fs::flock(&upload.file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(upload)
    }

    pub fn write(mut self, bytes: &[u8]) -> io::Result<Self> {
        let free_bytes = orbweave_platform::disk_of(&self.file)?.free;
        if free_bytes < orbweave_wasm::limit::DISK_LEFT_BYTES_MIN + bytes.len() as u64 {
            return Err(io::Error::other("the disk of the container's directory is nearly full"));
        }
        self.file.write_all(bytes)?;
        Ok(self)
    }

    /// Syncs the temporary file and renames it to `path`, replacing any existing object.
    pub fn finish(mut self, path: &str) -> io::Result<()> {
        // Without the sync, a power cut could leave an empty object.
        self.file.sync_all()?;
        let put = || {
            let (parent, name) = self.root.open_parent(path, true)?;
            rustix::fs::renameat(&*self.root.0, &self.temp_file_name, parent, name)
        };
        let mut attempts = std::iter::repeat_with(put).take(RENAME_ATTEMPTS_MAX);
        let last = attempts.find(|put| *put != Err(Errno::NOENT)).unwrap_or(Err(Errno::NOENT));
        last.map_err(|errno| match errno {
            Errno::NOTDIR => io::Error::other("the object's name uses another object as a directory"),
            Errno::ISDIR => io::Error::other("the object's name is a directory that contains other objects"),
            errno => errno.into(),
        })?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for FileUpload {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let (root, name) = (Arc::clone(&self.root.0), std::mem::take(&mut self.temp_file_name));
        let delete = move || {
            let _ = rustix::fs::unlinkat(&*root, name, AtFlags::empty());
        };
        // The upload may be dropped on a thread that must not block.
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(delete)),
            Err(_) => delete(),
        }
    }
}

/// An incremental walk over all files below the root directory.
pub(super) struct DirWalk {
    root: RootDir,
    /// Directories that have yet to be visited, each with a trailing `/`.
    pending_dirs: Vec<String>,
    current_dir: Option<(String, Dir)>,
}

impl DirWalk {
    pub fn start(root: RootDir) -> io::Result<Self> {
        Ok(Self { root, pending_dirs: vec![String::new()], current_dir: None })
    }

    /// Returns the next group of file paths, or `None` when the walk is complete.
    pub fn next_paths(&mut self) -> io::Result<Option<Vec<String>>> {
        let mut files = Vec::new();
        while files.len() < limit::FILES_LISTED_AT_ONCE {
            let Some((prefix, entries)) = &mut self.current_dir else {
                let Some(dir) = self.pending_dirs.pop() else { break };
                match self
                    .root
                    .open_within_root(dir.trim_end_matches('/'), OFlags::RDONLY | OFlags::DIRECTORY)
                {
                    Ok(entries) => self.current_dir = Some((dir, Dir::new(entries)?)),
                    // The directory was deleted after its parent was read.
                    Err(Errno::NOENT | Errno::NOTDIR) => {}
                    Err(errno) => return Err(errno.into()),
                }
                continue;
            };
            let Some(entry) = entries.next() else {
                self.current_dir = None;
                continue;
            };
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str().map(|name| format!("{prefix}{name}")) else { continue };
            if entry.file_name().to_bytes().starts_with(b".") {
                continue;
            }
            let kind = match entry.file_type() {
                FileType::Unknown => {
                    match self.root.open_within_root(&name, OPEN_FOR_LOOKUP).and_then(rustix::fs::fstat) {
                        Ok(metadata) => FileType::from_raw_mode(metadata.st_mode),
                        Err(_) => continue,
                    }
                }
                kind => kind,
            };
            match kind {
                FileType::RegularFile => files.push(name),
                FileType::Directory if self.pending_dirs.len() < limit::FOLDERS_LISTED_MAX => {
                    self.pending_dirs.push(name + "/");
                }
                FileType::Directory => {
                    return Err(io::Error::other("the container has too many directories to be listed"));
                }
                _ => {}
            }
        }
        Ok((!files.is_empty()).then_some(files))
    }
}
