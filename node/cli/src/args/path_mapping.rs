//! Arguments that map local directories and files to the names that guests use.

use orbweave_input::manifest::is_folder_name;
use orbweave_model::uses::is_guest_path;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// A value of `--allow-folder`, written `NAME=PATH`: a local directory, and the name by which manifests refer
/// to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FolderArg {
    /// The name by which manifests refer to the directory.
    pub name: String,
    /// The path of the directory on this machine.
    pub path: PathBuf,
}

impl FolderArg {
    /// Returns a copy with the path transformed by `path`.
    #[must_use]
    pub fn at(&self, path: impl FnOnce(&Path) -> PathBuf) -> Self {
        Self { name: self.name.clone(), path: path(&self.path) }
    }
}

impl FromStr for FolderArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let shown = || text.chars().take(80).collect::<String>();
        let (name, path) = text.split_once('=').filter(|(_, path)| !path.is_empty()).ok_or_else(|| {
            format!("{:?} is not a named directory: write NAME=PATH, such as photos=/srv/photos", shown())
        })?;
        if !is_folder_name(name) {
            return Err(format!(
                "invalid name in {:?}: use 1 to 40 letters, digits, '-', '_' and '.'",
                shown()
            ));
        }
        Ok(Self { name: name.to_owned(), path: path.into() })
    }
}

impl fmt::Display for FolderArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.path.display())
    }
}

/// A value of `sign --file`, written `PATH=FILE`: a path in the guest, and the local file or directory that
/// appears at that path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssetArg {
    /// The path in the guest's file system.
    pub path: String,
    /// The path of the file or directory on this machine.
    pub from: PathBuf,
}

impl FromStr for AssetArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((path, from)) if is_guest_path(path) && !from.is_empty() => {
                Ok(Self { path: path.to_owned(), from: from.into() })
            }
            _ => Err("expected GUEST_PATH=LOCAL_PATH, such as /assets=./assets".to_owned()),
        }
    }
}
