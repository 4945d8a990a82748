//! Compiled components on disk, each under a keyed MAC.
//!
//! Machine code is loaded as it stands: whoever can change a file here and have it
//! accepted runs what he likes. So the whole file is authenticated under a key that
//! only this user has, before a byte of it is looked at:
//! `MAC (32) ‖ "owcache1" ‖ key (32) ‖ length of the code (8) ‖ code`.
//!
//! Several nodes may use one directory at once, of this and of other versions. So a file
//! appears whole or not at all, nobody removes what he did not find abandoned, and what
//! is read goes on being read after it was removed.

mod reclaim;
mod shared;
mod store;
mod turn;

pub(crate) use store::Store;
pub(crate) use turn::{Begun, Turn, Waited};

use crate::limit;
use orbweave_model::Hash;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

const MAGIC: &[u8; 8] = b"owcache1";
const MAC_BYTES: usize = 32;
const HEADER_BYTES: usize = MAC_BYTES + MAGIC.len() + 32 + 8;
const SUFFIX: &str = "cwasm";
const UNFINISHED_SUFFIX: &str = "tmp";
/// A file that nobody has written to for so long will not be finished any more.
const UNFINISHED_AGE_MAX: Duration = Duration::from_secs(600);

/// One directory of compiled components.
#[derive(Clone)]
pub(crate) struct Cache {
    dir: PathBuf,
    mac_key: [u8; 32],
    bytes_max: u64,
}

/// Why a file in the cache was not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not carry our MAC over these bytes")]
pub(crate) struct Refused;

impl Cache {
    /// A directory with a key that its user has from elsewhere. Made if it is not there.
    pub(crate) fn open(dir: &Path, mac_key: [u8; 32], bytes_max: u64) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.to_owned(), mac_key, bytes_max })
    }

    /// The code under a key, if it is there and authentic. Any other file is removed.
    pub(crate) fn get(&self, key: &Hash) -> Option<Vec<u8>> {
        let path = self.path(key);
        let mut file = File::open(&path).ok()?;
        let mut bytes = Vec::new();
        let most = limit::ARTEFACT_BYTES_MAX.saturating_add(HEADER_BYTES as u64);
        (&mut file).take(most).read_to_end(&mut bytes).ok()?;
        if let Err(refused) = check(&self.mac_key, key, &bytes) {
            tracing::warn!(path = %path.display(), "a cached compilation is refused and made again: {refused}");
            // Another node may have put a good one in its place by now.
            if is_at(&file, &path) {
                let _ = fs::remove_file(&path);
            }
            return None;
        }
        // The age that counts for eviction is that of the last use.
        let _ = file.set_modified(SystemTime::now());
        bytes.drain(..HEADER_BYTES);
        Some(bytes)
    }

    /// Keeps code under a key, and makes room for it.
    pub(crate) fn put(&self, key: &Hash, code: &[u8]) -> io::Result<()> {
        let header = header(key, code);
        let mut mac = blake3::Hasher::new_keyed(&self.mac_key);
        mac.update(&header).update(code);
        let unfinished = write_unfinished(&self.dir, key, &[mac.finalize().as_bytes(), &header, code])?;
        fs::rename(&unfinished, self.path(key)).inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        File::open(&self.dir)?.sync_all()?;
        self.tidy(Some(key))
    }

    /// Removes what nobody will finish, and the least recently used beyond the bound. Nodes that
    /// do so at once choose the same files.
    fn tidy(&self, keep: Option<&Hash>) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)?.flatten() {
            let (path, Ok(about)) = (entry.path(), entry.metadata()) else { continue };
            let Some((key, suffix)) = parts_of_name(&path) else { continue };
            let used = about.modified().unwrap_or(SystemTime::UNIX_EPOCH);
            match suffix {
                SUFFIX => files.push((used, path, about.len(), keep == Some(&key))),
                UNFINISHED_SUFFIX if used.elapsed().is_ok_and(|age| age > UNFINISHED_AGE_MAX) => {
                    let _ = fs::remove_file(path);
                }
                turn::SUFFIX => turn::remove_abandoned(&path),
                _ => {}
            }
        }
        files.sort();
        let mut total: u64 = files.iter().map(|f| f.2).sum();
        for (_, path, len, _) in files.into_iter().filter(|f| !f.3) {
            if total <= self.bytes_max {
                break;
            }
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => total -= len,
            }
        }
        Ok(())
    }

    fn path(&self, key: &Hash) -> PathBuf {
        self.dir.join(format!("{key}.{SUFFIX}"))
    }
}

/// Writes a file under a name that nobody looks for, durably and for this user alone.
fn write_unfinished(dir: &Path, key: &Hash, parts: &[&[u8]]) -> io::Result<PathBuf> {
    static WRITES: AtomicU64 = AtomicU64::new(0);
    // In two containers that share a directory, both processes may have the same id.
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    let (pid, count) = (std::process::id(), WRITES.fetch_add(1, Relaxed));
    let path = dir.join(format!("{key}.{pid}.{now}.{count}.{UNFINISHED_SUFFIX}"));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    let mut written = || {
        parts.iter().try_for_each(|part| file.write_all(part))?;
        file.sync_all()
    };
    written().inspect_err(|_| drop(fs::remove_file(&path)))?;
    Ok(path)
}

/// The key and the suffix of a file of the cache. All others in the directory are not ours.
fn parts_of_name(path: &Path) -> Option<(Hash, &str)> {
    let (key, rest) = path.file_name()?.to_str()?.split_once('.')?;
    Some((key.parse().ok()?, rest.rsplit_once('.').map_or(rest, |(_, suffix)| suffix)))
}

/// Whether an open file is still what its path names.
fn is_at(file: &File, path: &Path) -> bool {
    let (Ok(opened), Ok(named)) = (file.metadata(), fs::symlink_metadata(path)) else { return false };
    (opened.dev(), opened.ino()) == (named.dev(), named.ino())
}

fn header(key: &Hash, code: &[u8]) -> [u8; HEADER_BYTES - MAC_BYTES] {
    let mut header = [0; HEADER_BYTES - MAC_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..40].copy_from_slice(key.as_bytes());
    header[40..].copy_from_slice(&(code.len() as u64).to_le_bytes());
    header
}

/// Whether a whole file is what was written under this key by somebody who has the MAC's.
fn check(mac_key: &[u8; 32], key: &Hash, file: &[u8]) -> Result<(), Refused> {
    let (mac, rest) = file.split_first_chunk::<MAC_BYTES>().ok_or(Refused)?;
    // blake3's comparison takes the same time wherever the first difference is.
    if blake3::keyed_hash(mac_key, rest) != *mac {
        return Err(Refused);
    }
    let code = rest.get(HEADER_BYTES - MAC_BYTES..).ok_or(Refused)?;
    if rest.starts_with(&header(key, code)) { Ok(()) } else { Err(Refused) }
}

#[cfg(test)]
mod tests;
