//! Reads the repository's files from disk.

use std::fs;
use std::path::{Path, PathBuf};

/// Names of directories that contain none of the project's sources.
const SKIPPED: &[&str] = &["target", ".git", "node_modules"];

/// A file of the repository. Symbolic links are followed.
#[derive(Debug, Clone)]
pub struct File {
    /// Path relative to the repository root, with `/` as the separator.
    pub path: String,
    /// The file's contents.
    pub bytes: Vec<u8>,
}

impl File {
    /// Returns the contents as text, if they are valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok()
    }

    /// Returns whether the path ends with `suffix`.
    pub fn has_suffix(&self, suffix: &str) -> bool {
        self.path.ends_with(suffix)
    }
}

/// Returns the root of the repository.
///
/// The path is read at run time: if several clones share a target directory, a compile-time path could point
/// to another clone.
///
/// # Panics
///
/// Panics if the program is not run by cargo.
pub fn root() -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").expect("run this with `cargo test`");
    Path::new(&manifest).parent().expect("this crate is in a subdirectory of the repository").to_owned()
}

/// Returns all files of the repository, sorted by path.
///
/// # Panics
///
/// Panics if a directory cannot be read.
pub fn files() -> Vec<File> {
    let root = root();
    let mut files = Vec::new();
    collect(&root, &root, &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

/// Returns the path and text of every Rust source file.
pub fn rust_files() -> Vec<(String, String)> {
    files()
        .into_iter()
        .filter(|f| f.has_suffix(".rs"))
        .filter_map(|f| f.text().map(str::to_owned).map(|text| (f.path, text)))
        .collect()
}

/// Returns the text of a file, given its path relative to the root.
///
/// # Panics
///
/// Panics if the file is missing or is not valid UTF-8.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

fn collect(root: &Path, dir: &Path, files: &mut Vec<File>) {
    let entries = fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    for entry in entries {
        let entry = entry.unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
        let path = entry.path();
        if path.is_dir() {
            if !SKIPPED.iter().any(|name| entry.file_name() == *name) {
                collect(root, &path, files);
            }
            continue;
        }
        // A file, such as an editor's temporary file, may disappear between listing and reading.
        let Ok(bytes) = fs::read(&path) else { continue };
        let relative = path.strip_prefix(root).expect("the path is below the root");
        files.push(File { path: relative.to_string_lossy().replace('\\', "/"), bytes });
    }
}
