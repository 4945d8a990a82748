//! Manages the MAC key of a cache directory that is shared by all nodes of one user on one machine.
//!
//! Any user who can read the key can forge code that all of these nodes load. The key file is therefore
//! accepted only if no other user can read or replace it.

use super::write_temp_file;
use orbweave_model::Hash;
use orbweave_platform::{DirBuilderExt, MetadataExt};
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

const MAC_KEY_FILE_NAME: &str = "key";
const MAC_KEY_BYTES: usize = 32;
/// Dummy cache key, used only to name the temporary file to which a new MAC key is written.
const PLACEHOLDER_CACHE_KEY: Hash = Hash([0; 32]);

/// The reason why a shared cache directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SharedDirError {
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is owned by user {owner_uid}, but this process runs as user {process_uid}", path.display())]
    WrongOwner { path: PathBuf, owner_uid: u32, process_uid: u32 },
    #[error("other users can write to {} (mode {permission_bits:03o}); if the directory has not been tampered with, run: \
         chmod go-w {}", path.display(), path.display())]
    WritableByOthers { path: PathBuf, permission_bits: u32 },
    #[error("other users can read {} (mode {permission_bits:03o}): delete the file, and a new key will be generated", path.display())]
    ReadableByOthers { path: PathBuf, permission_bits: u32 },
    #[error("{} does not contain a key of {MAC_KEY_BYTES} bytes: delete the file, and a new key will be generated", .0.display())]
    InvalidKey(PathBuf),
}

/// Returns the directory's MAC key, generating one if necessary. `seed` is a secret of the caller that is
/// mixed in, because a freshly booted machine may have little entropy.
pub(super) fn load_or_create_mac_key(
    dir: &Path,
    seed: &[u8; 32],
) -> Result<[u8; MAC_KEY_BYTES], SharedDirError> {
    let failed = |what, path: &Path| {
        let path = path.to_owned();
        move |source| SharedDirError::Io { action: what, path, source }
    };
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))?;
    let metadata = fs::metadata(dir).map_err(failed("access", dir))?;
    let mode = check_owner(dir, &metadata)?;
    if mode & 0o022 != 0 {
        return Err(SharedDirError::WritableByOthers { path: dir.to_owned(), permission_bits: mode });
    }
    // With a read-only directory, every component would be recompiled on every start.
    orbweave_platform::check_writable(dir).map_err(failed("write to", dir))?;

    let path = dir.join(MAC_KEY_FILE_NAME);
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            generate_mac_key(dir, &path, seed).map_err(failed("write", &path))?;
            File::open(&path)
        }
        opened => opened,
    };
    let mut file = file.map_err(failed("read", &path))?;
    // Check the opened file rather than the path, so that the file cannot be swapped in between.
    let metadata = file.metadata().map_err(failed("read", &path))?;
    let mode = check_owner(&path, &metadata)?;
    if mode & 0o077 != 0 {
        return Err(SharedDirError::ReadableByOthers { path, permission_bits: mode });
    }
    let mut key = [0; MAC_KEY_BYTES];
    if metadata.len() != MAC_KEY_BYTES as u64 || file.read_exact(&mut key).is_err() {
        return Err(SharedDirError::InvalidKey(path));
    }
    Ok(key)
}

/// Checks that the current user owns a file, and returns its permission bits.
fn check_owner(path: &Path, metadata: &Metadata) -> Result<u32, SharedDirError> {
    let (owner, user) = (metadata.uid(), orbweave_platform::user_id());
    if owner == user {
        Ok(metadata.mode() & 0o777)
    } else {
        Err(SharedDirError::WrongOwner { path: path.to_owned(), owner_uid: owner, process_uid: user })
    }
}

/// Generates a key and installs it atomically at `path`, unless another node did so first.
fn generate_mac_key(dir: &Path, path: &Path, seed: &[u8; 32]) -> io::Result<()> {
    let mut random = [0; MAC_KEY_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    let key = blake3::keyed_hash(seed, &random);
    let temp_path = write_temp_file(dir, &PLACEHOLDER_CACHE_KEY, &[key.as_bytes()])?;
    let linked = fs::hard_link(&temp_path, path);
    fs::remove_file(&temp_path)?;
    match linked {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, chown};

    const SEED: [u8; 32] = [7; 32];

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    fn error_message(dir: &Path) -> String {
        load_or_create_mac_key(dir, &SEED).unwrap_err().to_string()
    }

    #[test]
    fn concurrent_nodes_generate_one_key_that_only_their_user_can_read() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("user/cache");
        let keys: Vec<_> = std::thread::scope(|scope| {
            let nodes: Vec<_> = (0..8)
                .map(|n| {
                    scope.spawn({
                        let dir = &dir;
                        move || load_or_create_mac_key(dir, &[n; 32])
                    })
                })
                .collect();
            nodes.into_iter().map(|node| node.join().unwrap().unwrap()).collect()
        });
        assert!(keys.iter().all(|key| *key == keys[0] && *key != [0; 32]));
        assert_eq!((mode(&dir), mode(&dir.join(MAC_KEY_FILE_NAME))), (0o700, 0o600));
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "no temporary file must remain");
        let other = load_or_create_mac_key(&temp.path().join("other"), &SEED).unwrap();
        assert_ne!(other, keys[0]);
    }

    #[test]
    fn insecure_permissions_are_rejected_with_a_suggested_fix() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, file) = (temp.path().join("cache"), temp.path().join("cache/key"));
        load_or_create_mac_key(&dir, &SEED).unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        set(&dir, 0o755);
        load_or_create_mac_key(&dir, &SEED).unwrap();
        set(&dir, 0o775);
        assert!(
            error_message(&dir)
                .contains("(mode 775); if the directory has not been tampered with, run: chmod go-w "),
            "{}",
            error_message(&dir)
        );
        set(&dir, 0o700);
        set(&file, 0o640);
        assert!(error_message(&dir).contains("other users can read "), "{}", error_message(&dir));
        set(&file, 0o600);
        fs::write(&file, "short").unwrap();
        assert!(
            error_message(&dir).contains("does not contain a key of 32 bytes"),
            "{}",
            error_message(&dir)
        );
        fs::remove_file(&file).unwrap();
        load_or_create_mac_key(&dir, &SEED).unwrap();
        // Changing a file's owner requires root.
        if orbweave_platform::is_root() {
            for path in [&file, &dir] {
                chown(path, Some(1), None).unwrap();
                assert!(error_message(&dir).ends_with("is owned by user 1, but this process runs as user 0"));
            }
        }
    }
}
