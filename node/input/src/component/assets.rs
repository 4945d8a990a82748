//! Bundles the files listed in a manifest's `uses.files` with its component.

use super::Component;
use crate::manifest::FileSource;
use crate::words;
use orbweave_failure::Failure;
use orbweave_model::limit::COMPONENT_BYTES_MAX;
use orbweave_model::uses::{is_guest_path, lies_in};
use orbweave_wasm::{limit, pack_files};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Maximum nesting depth of directories.
const ASSET_DIRECTORY_DEPTH_MAX: usize = 32;
const ASSETS_TOO_LARGE_HINT: &str =
    "remove some files, or store them in an object container (`uses.blobstore`)";

/// The files to bundle with a component, keyed by guest path without the leading slash. Each value is a
/// file's size and source path, or `None` for an empty directory.
#[derive(Default)]
struct AssetFiles(BTreeMap<String, Option<(u64, PathBuf)>>);

impl Component {
    /// Bundles the given files with the component. Source paths are relative to `base_dir`. All limits are
    /// checked before any file is read.
    pub fn with_files(self, files: &BTreeMap<String, FileSource>, base_dir: &Path) -> Result<Self, Failure> {
        self.bundle(files, &BTreeMap::new(), base_dir)
    }

    /// Like [`Self::with_files`], and adds the files of `migrations` under their keys.
    pub(super) fn bundle(
        mut self,
        files: &BTreeMap<String, FileSource>,
        migrations: &BTreeMap<String, PathBuf>,
        base_dir: &Path,
    ) -> Result<Self, Failure> {
        let (mut all, mut guest_paths) = (AssetFiles::default(), Vec::new());
        // The map's order adds a directory before any entries placed inside it.
        for (path, source) in files {
            if let FileSource::Asset(from) = source {
                all.add_recursively(path.trim_start_matches('/'), &base_dir.join(from), 0)?;
                guest_paths.push(path.as_str());
            }
        }
        migrations.iter().try_for_each(|(path, from)| all.add_recursively(path, from, 0))?;
        guest_paths.extend((!migrations.is_empty()).then_some("migrations"));
        if guest_paths.is_empty() {
            return Ok(self);
        }
        let bytes = all.validate_and_sum_sizes(files)?;
        let count = all.0.len();
        let packed = pack_files(&self.bytes, all.read_contents()?)
            .map_err(|e| Failure::new(e).fix(ASSETS_TOO_LARGE_HINT))?;
        self.bytes = packed.into();
        let (count, bytes) =
            (if count == 1 { "1 file".into() } else { format!("{count} files") }, words::bytes(bytes));
        self.user_notes
            .push(format!("bundled {count} ({bytes}) with the component, for {}", guest_paths.join(", ")));
        Ok(self)
    }
}

impl AssetFiles {
    /// Adds a file, or a directory recursively.
    fn add_recursively(&mut self, path: &str, from: &Path, depth: usize) -> Result<(), Failure> {
        let failed = |why: &dyn Display| {
            Failure::new(format!("cannot bundle {} from `uses.files`: {why}", from.display()))
        };
        let unreadable = |e: io::Error| asset_read_failure(from, &e);
        // Follow symbolic links.
        let metadata = fs::metadata(from).map_err(unreadable)?;
        if metadata.is_file() && path.is_empty() {
            return Err(failed(&"the source is a file, but the guest path `/` is a directory")
                .fix("include the file name, as in `/app.toml`"));
        }
        if metadata.is_file() {
            return self.insert(path, Some((metadata.len(), from.to_owned())));
        }
        if !metadata.is_dir() {
            return Err(
                failed(&"it is neither a file nor a directory").fix("remove that path from `uses.files`")
            );
        }
        if depth == ASSET_DIRECTORY_DEPTH_MAX {
            let fix = "check whether a symbolic link in that directory points to a parent directory";
            return Err(failed(&format!(
                "directories are nested more than {ASSET_DIRECTORY_DEPTH_MAX} levels deep"
            ))
            .fix(fix));
        }
        let mut is_empty = true;
        for entry in fs::read_dir(from).map_err(unreadable)? {
            let name = entry.map_err(unreadable)?.file_name();
            let name = name.to_str().ok_or_else(|| {
                failed(&format!("the file name {name:?} is not valid UTF-8")).fix("rename the file")
            })?;
            let inner = if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") };
            self.add_recursively(&inner, &from.join(name), depth + 1)?;
            is_empty = false;
        }
        if is_empty && !path.is_empty() { self.insert(path, None) } else { Ok(()) }
    }

    /// Inserts one entry. An explicitly listed file replaces a directory's file with the same path.
    fn insert(&mut self, path: &str, file: Option<(u64, PathBuf)>) -> Result<(), Failure> {
        let root = format!("/{path}");
        if !is_guest_path(&root) {
            return Err(Failure::new(format!(
                "`uses.files` puts a file or directory at {root:?}, but a component cannot open that path"
            ))
            .fix("use a shorter name with only printable characters"));
        }
        self.0.insert(path.to_owned(), file);
        let max = limit::ASSETS_MAX;
        if self.0.len() <= max {
            return Ok(());
        }
        let why = format!("`uses.files` exceeds the limit of {max} files bundled with a component");
        Err(Failure::new(why).fix(ASSETS_TOO_LARGE_HINT))
    }

    /// Returns the total size of the files. Fails if their paths conflict, if they exceed the component size
    /// limit, or if they do not fit in their scratch directories.
    fn validate_and_sum_sizes(&self, sources: &BTreeMap<String, FileSource>) -> Result<u64, Failure> {
        let (mut bytes, mut copied, mut scratch) = (0_u64, 0_u64, 0_u64);
        let scratch_dirs = sources.iter().filter_map(|(path, source)| match source {
            FileSource::Scratch(size) => Some((path, size.0)),
            FileSource::Asset(_) => None,
        });
        let scratch_dirs: Vec<_> = scratch_dirs.collect();
        scratch_dirs.iter().for_each(|(_, size)| scratch = scratch.saturating_add(*size));
        for (path, file) in &self.0 {
            let len = file.as_ref().map_or(0, |(len, _)| *len);
            bytes = bytes.saturating_add(len);
            if scratch_dirs.iter().any(|(dir, _)| lies_in(&format!("/{path}"), dir)) {
                copied = copied.saturating_add(len);
            }
            let mut parent = path.match_indices('/').map(|(at, _)| &path[..at]);
            if let Some(file) = parent.find(|parent| matches!(self.0.get(*parent), Some(Some(_)))) {
                return Err(Failure::new(format!(
                    "`uses.files` has a file at /{file}, but /{path} needs it to be a directory"
                ))
                .fix("remove one of the two entries"));
            }
        }
        let max = COMPONENT_BYTES_MAX;
        if bytes > max {
            let (bytes, max) = (words::bytes(bytes), words::bytes(max));
            let why = format!(
                "the files in `uses.files` total {bytes}, but a component with its files is limited to \
                 {max}"
            );
            return Err(Failure::new(why).fix(ASSETS_TOO_LARGE_HINT));
        }
        if copied > scratch {
            let (copied, scratch) = (words::bytes(copied), words::bytes(scratch));
            let why = format!(
                "`uses.files` puts {copied} of files into scratch directories that hold only {scratch}"
            );
            return Err(Failure::new(why).fix(
                "make the scratch directories larger, or put the files outside the scratch directories",
            ));
        }
        Ok(bytes)
    }

    fn read_contents(self) -> Result<BTreeMap<String, Option<Vec<u8>>>, Failure> {
        let read = |(path, file): (String, Option<(u64, PathBuf)>)| {
            let bytes = file.map(|(_, from)| fs::read(&from).map_err(|e| asset_read_failure(&from, &e)));
            Ok((path, bytes.transpose()?))
        };
        self.0.into_iter().map(read).collect()
    }
}

fn asset_read_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot read {} from `uses.files`: {error}", path.display()))
        .fix("correct the path, which is relative to the manifest, or check its permissions")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::quantity::Memory;
    use std::os::unix::fs::symlink;

    fn files(files: &[(&str, &Path)]) -> Result<AssetFiles, Failure> {
        let mut all = AssetFiles::default();
        files.iter().try_for_each(|(path, from)| all.add_recursively(path, from, 0)).map(|()| all)
    }

    #[test]
    fn directories_are_added_recursively_and_symlinks_are_followed() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        fs::create_dir_all(root.join("site/css/empty")).unwrap();
        fs::write(root.join("site/index.html"), "page").unwrap();
        fs::write(root.join("one"), "one").unwrap();
        symlink(root.join("one"), root.join("site/css/linked")).unwrap();
        let all = files(&[("", &root.join("site")), ("index.html", &root.join("one"))]).unwrap();
        let read = all.read_contents().unwrap();
        let found: Vec<_> = read.iter().map(|(path, bytes)| (&**path, bytes.as_deref())).collect();
        let one = Some(&b"one"[..]);
        assert_eq!(found, [("css/empty", None), ("css/linked", one), ("index.html", one)]);
    }

    #[test]
    fn files_that_cannot_be_bundled_are_rejected_with_a_fix() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        let scratch = FileSource::Scratch(Memory(1 << 20));
        let named = BTreeMap::from([("/data".to_owned(), scratch)]);
        let refused = |path: &str, from: &Path| {
            let checked =
                files(&[(path, from), ("b", from)]).and_then(|all| all.validate_and_sum_sizes(&named));
            checked.unwrap_err().to_string()
        };
        assert!(refused("a", &root.join("missing")).contains("relative to the manifest"));
        let large = root.join("large");
        let set_len = |len| fs::File::create(&large).unwrap().set_len(len).unwrap();
        set_len(COMPONENT_BYTES_MAX);
        let error = refused("a", root);
        assert!(error.contains("is limited to 256.0 MiB") && error.contains("uses.blobstore"), "{error}");
        assert!(refused("", &large).contains("`/` is a directory"));
        set_len(2 << 20);
        assert!(
            refused("data/seed", &large)
                .contains("2.0 MiB of files into scratch directories that hold only 1.0 MiB")
        );
        assert!(refused("b/c", &large).contains("has a file at /b, but /b/c needs it to be a directory"));
        symlink(root, root.join("back")).unwrap();
        assert!(refused("a", root).contains("points to a parent directory"));
    }
}
