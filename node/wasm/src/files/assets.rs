//! Assets: files that travel with a component, in a section behind its code. So they are hashed, signed and carried as
//! the component is, and the code compiles without them.

use super::space::{FileSpace, Folder, copy_folder, has_room};
use crate::component::outline::{AssetsAt, Outline, SECTION};
use crate::limit;
use minicbor::Decoder;
use minicbor::bytes::{ByteSlice, ByteVec};
use orbweave_model::limit::COMPONENT_BYTES_MAX;
use orbweave_model::uses::is_guest_path;
use orbweave_model::{Hash, wire};
use rustix::fs::statvfs;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};
use tokio::sync::OnceCell;

const CUSTOM_SECTION: u8 = 0;
/// The number of a section, and its length.
const HEAD_BYTES_MAX: usize = 6;

/// Why files cannot travel with a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AssetsError {
    /// They are too many.
    #[error("they are {files}, and {} may travel with a component", limit::ASSETS_MAX)]
    TooMany {
        /// How many files and empty folders there are.
        files: usize,
    },
    /// They are too large.
    #[error("with their component they have {bytes} bytes, and {} may travel", COMPONENT_BYTES_MAX)]
    TooLarge {
        /// The component with them.
        bytes: u64,
    },
}

/// Puts files behind a component, in the place of any that are there, by their paths without the first slash. One
/// without bytes is an empty folder. The same files always make the same bytes.
pub fn pack_files(
    component: &[u8],
    files: BTreeMap<String, Option<Vec<u8>>>,
) -> Result<Vec<u8>, AssetsError> {
    if files.len() > limit::ASSETS_MAX {
        return Err(AssetsError::TooMany { files: files.len() });
    }
    let known = Outline::of(component).ok().and_then(|outline| outline.assets);
    let code = known.map_or(component, |assets| &component[..assets.code_len]);
    let files: BTreeMap<_, _> =
        files.into_iter().map(|(path, bytes)| (path, bytes.map(ByteVec::from))).collect();
    let packed = wire::encode(&files);
    drop(files);
    let mut name = vec![SECTION.len() as u8];
    name.extend_from_slice(SECTION.as_bytes());
    let section_len = name.len() + packed.len();
    let bytes = (code.len() + section_len) as u64;
    if bytes > COMPONENT_BYTES_MAX {
        return Err(AssetsError::TooLarge { bytes });
    }
    let mut whole = Vec::with_capacity(code.len() + section_len + HEAD_BYTES_MAX);
    whole.extend_from_slice(code);
    whole.push(CUSTOM_SECTION);
    // In LEB128.
    let mut left = section_len;
    while left >= 0x80 {
        whole.push(left as u8 | 0x80);
        left >>= 7;
    }
    whole.push(left as u8);
    whole.extend_from_slice(&name);
    whole.extend_from_slice(&packed);
    Ok(whole)
}

/// Assets where they lie in a component.
#[derive(Clone)]
pub(crate) struct Packed {
    component: orbweave_trust::Component,
    assets: AssetsAt,
}

impl Packed {
    pub(crate) fn new(component: &orbweave_trust::Component, assets: AssetsAt) -> Self {
        Self { component: component.clone(), assets }
    }

    /// The component without them.
    pub(crate) fn code(&self) -> &[u8] {
        &self.component.bytes()[..self.assets.code_len]
    }

    pub(super) fn component(&self) -> Hash {
        self.component.release().statement().blake3
    }

    fn unpack(&self, to: &Path) -> io::Result<()> {
        let bytes = &self.component.bytes()[self.assets.at.clone()];
        if !has_room(statvfs(to), bytes.len() as u64)? {
            return Err(io::Error::other("the node's disk has no room for them"));
        }
        unpack(bytes, to)
    }
}

fn unpack(bytes: &[u8], to: &Path) -> io::Result<()> {
    let broken = |why: minicbor::decode::Error| io::Error::other(format!("they are broken: {why}"));
    let count = Decoder::new(bytes).map().map_err(broken)?;
    if count.is_none_or(|count| count > limit::ASSETS_MAX as u64) {
        return Err(io::Error::other("they are too many"));
    }
    let files: BTreeMap<&str, Option<&ByteSlice>> = minicbor::decode(bytes).map_err(broken)?;
    for (path, bytes) in files {
        if path.is_empty() || !is_guest_path(&format!("/{path}")) {
            return Err(io::Error::other(format!("{path:?} is no path for a file")));
        }
        let to = to.join(path);
        match bytes {
            None => fs::create_dir_all(&to)?,
            Some(bytes) => {
                to.parent().map_or(Ok(()), fs::create_dir_all)?;
                fs::write(&to, &**bytes)?;
            }
        }
    }
    Ok(())
}

/// Assets on the disk, for as long as a replica has them.
#[derive(Default)]
pub(crate) struct Assets(OnceCell<Folder>);

impl Assets {
    /// Unpacks them, unless that is done.
    pub(super) async fn fill(&self, space: &FileSpace, packed: Packed) -> io::Result<()> {
        let folder = async || {
            let folder = space.folder("assets-")?;
            tokio::task::spawn_blocking(move || packed.unpack(folder.path()).map(|()| folder)).await?
        };
        self.0.get_or_try_init(folder).await.map(drop)
    }

    /// The folder that a guest finds for a path, and where it is: of a file, the one that the file is in.
    pub(super) fn find<'p>(&self, path: &'p str) -> Option<(&'p str, PathBuf)> {
        let at = self.at(path)?;
        if at.is_dir() {
            return Some((path, at));
        }
        let folder = path.rsplit_once('/').map(|(folder, _)| folder).filter(|_| at.is_file())?;
        Some((if folder.is_empty() { "/" } else { folder }, at.parent()?.to_owned()))
    }

    /// Copies what lies in a folder, if there is any.
    pub(super) fn copy(&self, path: &str, to: &Path) -> io::Result<()> {
        self.at(path).filter(|at| at.is_dir()).map_or(Ok(()), |at| copy_folder(&at, to))
    }

    fn at(&self, path: &str) -> Option<PathBuf> {
        // It comes from a record of the mesh.
        let path = path.strip_prefix('/').filter(|_| is_guest_path(path))?;
        Some(self.0.get()?.path().join(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The smallest component.
    const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";

    fn files(files: &[(&str, Option<&str>)]) -> BTreeMap<String, Option<Vec<u8>>> {
        files.iter().map(|(path, text)| ((*path).to_owned(), text.map(|text| text.into()))).collect()
    }

    #[test]
    fn files_travel_behind_a_component_whose_code_stays_as_it_is() {
        let long = "long ".repeat(100);
        let packed =
            pack_files(COMPONENT, files(&[("a/b.txt", Some(&long)), ("a/empty", None), ("c", Some(""))]))
                .unwrap();
        let assets = Outline::of(&packed).unwrap().assets.unwrap();
        assert_eq!(&packed[..assets.code_len], COMPONENT);
        let folder = tempfile::tempdir().unwrap();
        unpack(&packed[assets.at], folder.path()).unwrap();
        assert_eq!(fs::read_to_string(folder.path().join("a/b.txt")).unwrap(), long);
        assert!(folder.path().join("a/empty").is_dir() && folder.path().join("c").is_file());
        // Others take their place.
        let one = files(&[("c", Some("new"))]);
        assert_eq!(pack_files(&packed, one.clone()), pack_files(COMPONENT, one));
        assert!(Outline::of(COMPONENT).unwrap().assets.is_none());
    }

    #[test]
    fn what_would_lie_elsewhere_or_is_broken_is_not_unpacked() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |bytes: &[u8]| unpack(bytes, &folder.path().join("in")).unwrap_err().to_string();
        for path in ["../out", "/out", "a/../../out", ""] {
            let bytes = wire::encode(&BTreeMap::from([(path, Some(ByteVec::from(vec![1])))]));
            assert!(refused(&bytes).contains("is no path"), "{path:?}");
        }
        assert!(refused(b"\xa1").contains("they are broken"));
        assert!(refused(b"\xbb\xff\xff\xff\xff\xff\xff\xff\xff").contains("too many"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        let many = (0..=limit::ASSETS_MAX).map(|n| (n.to_string(), None)).collect();
        assert!(pack_files(COMPONENT, many).unwrap_err().to_string().contains("10000 may travel"));
    }
}
