//! The state directory, which holds a node's keys, database and admin socket.
//!
//! Only its owner can access it. A secret key that other users can read is rejected. A file lock limits the
//! directory to one process at a time; the operating system releases the lock however the process exits.

pub mod last_words;
pub mod membership;

use orbweave_failure::Failure;
use orbweave_platform::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use orbweave_trust::SecretKey;
use rand::TryRng;
use rand::rngs::SysRng;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Maximum length of a Unix socket path (`sun_path` minus its terminating NUL).
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Maximum size of a small file, such as a key, the genesis document, the certificate or the peer list.
const SMALL_FILE_BYTES_MAX: u64 = 64 * 1024;

/// An error accessing the state directory.
#[derive(Debug, thiserror::Error)]
pub enum StateDirError {
    /// A file system operation failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb that follows "cannot" in the message, such as "read".
        what: &'static str,
        /// The path that was accessed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Access was denied because another user owns the file, for example after the node was started with
    /// `sudo`.
    #[error(
        "cannot {what} {}: {} belongs to user {owner}, but the current user is {me}; run the command as \
         that user, or, if the file should be yours, change its owner (chown)",
        path.display(), found.display()
    )]
    Owner {
        /// The operation that failed, as a verb that follows "cannot" in the message, such as "read".
        what: &'static str,
        /// The path that was accessed.
        path: PathBuf,
        /// The path that the other user owns: either the accessed file itself, or an inaccessible directory
        /// above it.
        found: PathBuf,
        /// The user ID of the file's owner.
        owner: u32,
        /// The effective user ID of this process.
        me: u32,
    },
    /// No `--dir` was given, and the home directory is unknown.
    #[error("cannot determine the state directory: give --dir, or set ORBWEAVE_DIR or HOME")]
    NoHome,
    /// Another process has locked the directory.
    #[error("a node is already running in {}{}; stop it with `orbweave down`, or give another --dir", dir.display(), format_pid(*pid))]
    InUse {
        /// The state directory.
        dir: PathBuf,
        /// The ID of the process that holds the lock, if it was recorded.
        pid: Option<u32>,
    },
    /// A secret file is accessible to users other than its owner.
    #[error("{} can be read by other users (mode {mode:03o}); if it has not been compromised, run: chmod 600 {}", path.display(), path.display())]
    Exposed {
        /// The path of the secret file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// A key file does not contain a valid key.
    #[error("{} does not contain a secret key (64 hexadecimal digits): restore the file from a backup", .0.display())]
    NoKey(PathBuf),
    /// A file that must not be overwritten already exists.
    #[error("{} already exists and will not be overwritten", .0.display())]
    Exists(PathBuf),
    /// A file in the state directory exceeds the size limit for small files, so its contents cannot be valid.
    #[error("{} is invalid: it is larger than {SMALL_FILE_BYTES_MAX} bytes", .0.display())]
    TooLarge(PathBuf),
    /// The directory's path is too long for a Unix socket inside it.
    #[error("{} is too long for a Unix socket ({SOCKET_PATH_BYTES_MAX} bytes at most); give a shorter --dir", .0.display())]
    SocketPath(PathBuf),
}

impl From<StateDirError> for Failure {
    fn from(error: StateDirError) -> Self {
        Self::new(error)
    }
}

fn format_pid(pid: Option<u32>) -> String {
    pid.map(|pid| format!(" (process {pid})")).unwrap_or_default()
}

/// Returns a closure that wraps an I/O error on `path`. The result names the file's owner if access was
/// denied because another user owns the file.
pub fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StateDirError {
    move |source| {
        let me = orbweave_platform::user_id();
        // Files in an inaccessible directory cannot be inspected, so use the nearest ancestor that can.
        let found = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?.uid())));
        let path = path.to_owned();
        match found {
            Some((found, owner)) if owner != me && source.kind() == io::ErrorKind::PermissionDenied => {
                StateDirError::Owner { what: action, found: found.to_owned(), path, owner, me }
            }
            _ => StateDirError::Io { what: action, path, source },
        }
    }
}

/// A secret key file in the state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFile {
    /// The node's identity key.
    Node,
    /// The node's new identity key, which is stored separately until the mesh has admitted it.
    NextNode,
    /// The key that signs the genesis document and trust documents.
    Root,
    /// The key that signs node certificates.
    Admission,
    /// The key that signs releases.
    Publisher,
    /// The key that signs workload specifications.
    Operator,
}

impl KeyFile {
    /// Returns the file name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node.key",
            Self::NextNode => "node.key.new",
            Self::Root => "root.key",
            Self::Admission => "admission.key",
            Self::Publisher => "publisher.key",
            Self::Operator => "operator.key",
        }
    }
}

/// A state directory, with the paths of its files and methods to access them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDir {
    root: PathBuf,
}

/// An exclusive lock on a state directory. It is released when dropped or when the process exits.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

impl StateDir {
    /// Returns the state directory at the given path, falling back to `$XDG_STATE_HOME/orbweave` and then
    /// `~/.local/state/orbweave`. Does not create the directory.
    pub fn locate(given: Option<PathBuf>) -> Result<Self, StateDirError> {
        let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
        let root = given
            .or_else(|| absolute("XDG_STATE_HOME").map(|state| state.join("orbweave")))
            .or_else(|| {
                absolute(orbweave_platform::HOME_VARIABLE).map(|home| home.join(".local/state/orbweave"))
            })
            .ok_or(StateDirError::NoHome)?;
        // Make the path absolute, because a background node changes its working directory.
        let root = std::path::absolute(&root).map_err(io_error("find", &root))?;
        Ok(Self { root })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the mesh's genesis document.
    pub fn genesis(&self) -> PathBuf {
        self.root.join("genesis")
    }

    /// Returns the path of this node's certificate.
    pub fn certificate(&self) -> PathBuf {
        self.root.join("certificate")
    }

    /// Returns the path of the node's database.
    pub fn database(&self) -> PathBuf {
        self.root.join("state.redb")
    }

    /// Returns the directory of components and other content-addressed blobs.
    pub fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    /// Returns the directory of the container objects stored on this node.
    pub fn objects(&self) -> PathBuf {
        self.root.join("objects")
    }

    /// Returns the directory of credentials for the external services that workloads use. Each credential is
    /// one file.
    pub fn secrets(&self) -> PathBuf {
        self.root.join("secrets")
    }

    /// Returns the directory of this node's copies of the mesh's secrets, which are encrypted to this node's
    /// key.
    pub fn sealed(&self) -> PathBuf {
        self.root.join("sealed")
    }

    /// Returns the directory of compiled components.
    pub fn cache(&self) -> PathBuf {
        self.root.join("cache")
    }

    /// Returns the directory of the temporary files that guests write, which last only while the node runs.
    pub fn files(&self) -> PathBuf {
        self.root.join("files")
    }

    /// Returns the path of the admin API's socket.
    pub fn socket(&self) -> PathBuf {
        self.root.join("admin.sock")
    }

    /// Returns the path of the token for the admin API over TCP.
    pub fn token(&self) -> PathBuf {
        self.root.join("admin.token")
    }

    /// Returns the path of the read-only admin API token, used by the dashboard and Prometheus.
    pub fn read_token(&self) -> PathBuf {
        self.root.join("read.token")
    }

    /// Returns the path of a background node's log file.
    pub fn log(&self) -> PathBuf {
        self.root.join("node.log")
    }

    /// Returns the path of the PID file, which holds the ID of the process that locked the state directory.
    pub fn pid(&self) -> PathBuf {
        self.root.join("pid")
    }

    /// Returns the path of the file that records the error with which the node last exited.
    pub fn ended(&self) -> PathBuf {
        self.root.join("ended")
    }

    /// Returns the directory of the caches of SQLite databases, and of the copies of mirrored ones.
    #[doc(hidden)]
    pub fn databases(&self) -> PathBuf {
        self.root.join("databases")
    }

    /// Returns the directory of the saved events and guest logs.
    #[doc(hidden)]
    pub fn journal(&self) -> PathBuf {
        self.root.join("journal")
    }

    /// Returns the path where the tickets issued by this node are stored.
    pub fn tickets(&self) -> PathBuf {
        self.root.join("tickets")
    }

    /// Returns the path of the list of seed peers taken from a ticket, one `NODEID@address` per line.
    pub fn peers(&self) -> PathBuf {
        self.root.join("peers")
    }

    /// Returns the path of the settings saved from command-line flags for the next start.
    pub fn settings(&self) -> PathBuf {
        self.root.join("node.yaml")
    }

    /// Returns the path of a backup of the settings that the node used at its last start. The backup survives
    /// if a power cut empties the settings file.
    pub fn last_settings(&self) -> PathBuf {
        self.root.join("node.yaml.last")
    }

    /// Returns the path of a key file.
    pub fn key(&self, key: KeyFile) -> PathBuf {
        self.root.join(key.name())
    }

    /// Returns the path of the admin socket, or an error if it is too long for a Unix socket.
    pub fn socket_checked(&self) -> Result<PathBuf, StateDirError> {
        let socket = self.socket();
        if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(StateDirError::SocketPath(socket));
        }
        Ok(socket)
    }

    /// Creates the directory, accessible only to its owner.
    pub fn create(&self) -> Result<(), StateDirError> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.root);
        created.map_err(io_error("create", &self.root))?;
        // The directory may already have existed, or the umask may have changed its mode.
        orbweave_platform::set_mode(&self.root, 0o700).map_err(io_error("restrict access to", &self.root))
    }

    /// Locks the state directory for this process. If another process holds the lock, returns
    /// [`StateDirError::InUse`], which identifies that process.
    pub fn lock(&self) -> Result<DirLock, StateDirError> {
        let path = self.root.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error("open", &path))?;
        match file.try_lock() {
            Ok(()) => {
                self.write(&self.pid(), format!("{}\n", std::process::id()).as_bytes())?;
                Ok(DirLock { _file: file })
            }
            Err(fs::TryLockError::WouldBlock) => {
                Err(StateDirError::InUse { dir: self.root.clone(), pid: self.running_pid() })
            }
            Err(fs::TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
        }
    }

    /// Blocks until no process holds the directory's lock.
    pub fn wait_unlocked(&self) -> Result<(), StateDirError> {
        let path = self.root.join("lock");
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(io_error("open", &path)(e)),
        };
        file.lock_shared().map_err(io_error("wait for", &path))
    }

    /// Returns the ID of the process that last locked the directory.
    pub fn running_pid(&self) -> Option<u32> {
        fs::read_to_string(self.pid()).ok()?.trim().parse().ok()
    }

    /// Reads a small file, such as a key or a certificate. Fails if the file is larger than 64 KiB.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>, StateDirError> {
        let file = File::open(path).map_err(io_error("read", path))?;
        read_small_file(file, path)
    }

    /// Returns whether the file exists. Fails if its directory is inaccessible to this user.
    pub fn has(&self, path: &Path) -> Result<bool, StateDirError> {
        path.try_exists().map_err(io_error("look for", path))
    }

    /// Atomically writes a small file that only its owner can access.
    pub fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), StateDirError> {
        let written = || -> io::Result<()> {
            let parent = path.parent().unwrap_or(&self.root);
            // `tempfile` creates the file with mode 0600. It is in the target directory so that the rename is
            // atomic.
            let mut file = tempfile::NamedTempFile::new_in(parent)?;
            file.write_all(bytes)?;
            file.as_file().sync_all()?;
            file.persist(path)?;
            orbweave_platform::sync_dir(parent)
        };
        written().map_err(io_error("write", path))
    }

    /// Writes a small file, failing if it already exists.
    pub fn write_new(&self, path: &Path, bytes: &[u8]) -> Result<(), StateDirError> {
        if path.exists() {
            return Err(StateDirError::Exists(path.to_owned()));
        }
        self.write(path, bytes)
    }

    /// Reads a key from the state directory.
    pub fn read_key(&self, key: KeyFile) -> Result<SecretKey, StateDirError> {
        read_key_file(&self.key(key))
    }

    /// Generates and saves a new key. Never replaces an existing key file.
    pub fn create_key(&self, key: KeyFile) -> Result<SecretKey, StateDirError> {
        self.create_key_at(&self.key(key))
    }

    /// Generates a new key and saves it at `path`. Never replaces an existing file.
    pub fn create_key_at(&self, path: &Path) -> Result<SecretKey, StateDirError> {
        let bytes = Zeroizing::new(random_bytes().map_err(io_error("generate a key for", path))?);
        let text = Zeroizing::new(format!("{}\n", data_encoding::HEXLOWER.encode(bytes.as_slice())));
        self.write_new(path, text.as_bytes())?;
        Ok(SecretKey::from_bytes(*bytes))
    }

    /// Reads a key, or generates and saves it if it does not exist.
    pub fn key_or_new(&self, key: KeyFile) -> Result<SecretKey, StateDirError> {
        if self.has(&self.key(key))? { self.read_key(key) } else { self.create_key(key) }
    }
}

/// Returns random bytes from the operating system.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Reads a key file. Fails if users other than its owner can access it.
pub fn read_key_file(path: &Path) -> Result<SecretKey, StateDirError> {
    let file = File::open(path).map_err(io_error("read", path))?;
    // Check the open file rather than the path, so that the file cannot be swapped between the check and the
    // read.
    let mode = file.metadata().map_err(io_error("read", path))?.mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(StateDirError::Exposed { path: path.to_owned(), mode });
    }
    let text = Zeroizing::new(read_small_file(file, path)?);
    let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.trim_ascii()).map(Zeroizing::new);
    let bytes: Option<[u8; 32]> = bytes.ok().and_then(|bytes| bytes.as_slice().try_into().ok());
    bytes.map(SecretKey::from_bytes).ok_or_else(|| StateDirError::NoKey(path.to_owned()))
}

fn read_small_file(file: File, path: &Path) -> Result<Vec<u8>, StateDirError> {
    let mut bytes = Vec::new();
    file.take(SMALL_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(io_error("read", path))?;
    if bytes.len() as u64 > SMALL_FILE_BYTES_MAX {
        return Err(StateDirError::TooLarge(path.to_owned()));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn temp_state_dir() -> (tempfile::TempDir, StateDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("a/state"))).unwrap();
        dir.create().unwrap();
        (temp, dir)
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn only_the_owner_may_enter_the_directory_and_read_its_files() {
        let (_temp, dir) = temp_state_dir();
        assert_eq!(mode(dir.path()), 0o700);
        dir.create_key(KeyFile::Node).unwrap();
        assert_eq!(mode(&dir.key(KeyFile::Node)), 0o600);
        dir.write(&dir.genesis(), b"genesis").unwrap();
        assert_eq!(mode(&dir.genesis()), 0o600);
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        dir.create().unwrap();
        assert_eq!(mode(dir.path()), 0o700, "the permissions of an existing directory are restricted");
    }

    #[test]
    fn a_key_is_read_back_and_never_replaced() {
        let (_temp, dir) = temp_state_dir();
        let key = dir.create_key(KeyFile::Publisher).unwrap();
        assert_eq!(dir.read_key(KeyFile::Publisher).unwrap().public(), key.public());
        assert_eq!(dir.key_or_new(KeyFile::Publisher).unwrap().public(), key.public());
        assert!(matches!(dir.create_key(KeyFile::Publisher), Err(StateDirError::Exists(_))));
        assert_ne!(dir.create_key(KeyFile::Operator).unwrap().public(), key.public());
    }

    #[test]
    fn a_key_that_others_could_read_is_refused() {
        let (_temp, dir) = temp_state_dir();
        dir.create_key(KeyFile::Node).unwrap();
        let path = dir.key(KeyFile::Node);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let error = dir.read_key(KeyFile::Node).unwrap_err().to_string();
        let path = path.display();
        assert_eq!(
            error,
            format!(
                "{path} can be read by other users (mode 640); if it has not been compromised, run: chmod \
                 600 {path}"
            )
        );
    }

    #[test]
    fn an_invalid_key_file_is_rejected_without_showing_its_contents() {
        let (_temp, dir) = temp_state_dir();
        for text in [&b"secret"[..], b"", &[b'0'; 65], &[0xff; 64]] {
            dir.write(&dir.key(KeyFile::Node), text).unwrap();
            let error = dir.read_key(KeyFile::Node).unwrap_err();
            assert!(matches!(error, StateDirError::NoKey(_)), "{error}");
        }
        dir.write(&dir.key(KeyFile::Node), &vec![b'0'; 100_000]).unwrap();
        assert!(matches!(dir.read_key(KeyFile::Node), Err(StateDirError::TooLarge(_))));
    }

    #[test]
    fn one_process_at_a_time_holds_the_directory() {
        let (_temp, dir) = temp_state_dir();
        dir.wait_unlocked().unwrap();
        let lock = dir.lock().unwrap();
        let error = dir.lock().unwrap_err().to_string();
        let expected = format!(
            "a node is already running in {} (process {}); stop it with `orbweave down`, or give another \
             --dir",
            dir.path().display(),
            std::process::id()
        );
        assert_eq!(error, expected);
        drop(lock);
        dir.wait_unlocked().unwrap();
        dir.lock().unwrap();
    }

    #[test]
    fn a_path_too_long_for_a_socket_is_rejected_with_a_fix() {
        let dir = StateDir::locate(Some(PathBuf::from(format!("/tmp/{}", "d".repeat(120))))).unwrap();
        assert!(dir.socket_checked().unwrap_err().to_string().ends_with("give a shorter --dir"));
    }
}
