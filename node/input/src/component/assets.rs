//! Files that travel with a component, as `uses.files` of its manifest names them.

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

/// How deep folders nest.
const DEPTH_MAX: usize = 32;
const ELSEWHERE: &str = "leave some out, or keep them in a container of objects (`uses.blobstore`)";

/// Files by their paths without the first slash: how long each is and where; none for an empty folder.
#[derive(Default)]
struct Files(BTreeMap<String, Option<(u64, PathBuf)>>);

impl Component {
    /// The same with the files that guests shall find, of which the paths are relative to `folder`. What cannot travel
    /// is refused before any of it is read.
    pub fn with_files(
        mut self,
        files: &BTreeMap<String, FileSource>,
        folder: &Path,
    ) -> Result<Self, Failure> {
        let (mut all, mut named) = (Files::default(), Vec::new());
        // In this order: the folder before what is put into it.
        for (path, source) in files {
            if let FileSource::Asset(from) = source {
                all.add(path.trim_start_matches('/'), &folder.join(from), 0)?;
                named.push(path.as_str());
            }
        }
        if named.is_empty() {
            return Ok(self);
        }
        let bytes = all.check(files)?;
        let count = all.0.len();
        let packed = pack_files(&self.bytes, all.read()?).map_err(|e| Failure::new(e).fix(ELSEWHERE))?;
        self.bytes = packed.into();
        let (count, bytes) =
            (if count == 1 { "1 file".into() } else { format!("{count} files") }, words::bytes(bytes));
        self.notes.push(format!("{count} with {bytes} travel with the component, for {}", named.join(", ")));
        Ok(self)
    }
}

impl Files {
    /// Adds a file, or a folder with all that is in it.
    fn add(&mut self, path: &str, from: &Path, depth: usize) -> Result<(), Failure> {
        let failed =
            |why: &dyn Display| Failure::new(format!("`uses.files` names {}, and {why}", from.display()));
        let unreadable = |e: io::Error| unreadable(from, &e);
        // A link counts as what it leads to.
        let about = fs::metadata(from).map_err(unreadable)?;
        if about.is_file() && path.is_empty() {
            return Err(
                failed(&"it is a file, while `/` is a folder").fix("name the file too, as in `/app.toml`")
            );
        }
        if about.is_file() {
            return self.insert(path, Some((about.len(), from.to_owned())));
        }
        if !about.is_dir() {
            return Err(failed(&"it is neither a file nor a folder").fix("leave it out"));
        }
        if depth == DEPTH_MAX {
            let fix = "see whether a link in it leads back to a folder around it";
            return Err(failed(&format!("folders nest deeper than {DEPTH_MAX} there")).fix(fix));
        }
        let mut is_empty = true;
        for entry in fs::read_dir(from).map_err(unreadable)? {
            let name = entry.map_err(unreadable)?.file_name();
            let name = name.to_str().ok_or_else(|| {
                failed(&format!("{name:?} in it is no text in UTF-8")).fix("give it another name")
            })?;
            let inner = if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") };
            self.add(&inner, &from.join(name), depth + 1)?;
            is_empty = false;
        }
        if is_empty && !path.is_empty() { self.insert(path, None) } else { Ok(()) }
    }

    /// What is named by itself takes the place of what a folder has there.
    fn insert(&mut self, path: &str, file: Option<(u64, PathBuf)>) -> Result<(), Failure> {
        let root = format!("/{path}");
        if !is_guest_path(&root) {
            return Err(Failure::new(format!("`uses.files` leads to {root:?}, which guests cannot open"))
                .fix("give it a shorter name, of printable characters"));
        }
        self.0.insert(path.to_owned(), file);
        let max = limit::ASSETS_MAX;
        if self.0.len() <= max {
            return Ok(());
        }
        let why = format!("`uses.files` names more than the {max} files that may travel with a component");
        Err(Failure::new(why).fix(ELSEWHERE))
    }

    /// How many bytes they have, if they can travel and fit the folders that they begin in.
    fn check(&self, named: &BTreeMap<String, FileSource>) -> Result<u64, Failure> {
        let (mut bytes, mut copied, mut scratch) = (0_u64, 0_u64, 0_u64);
        let folders = named.iter().filter_map(|(path, source)| match source {
            FileSource::Scratch(size) => Some((path, size.0)),
            FileSource::Asset(_) => None,
        });
        let folders: Vec<_> = folders.collect();
        folders.iter().for_each(|(_, size)| scratch = scratch.saturating_add(*size));
        for (path, file) in &self.0 {
            let len = file.as_ref().map_or(0, |(len, _)| *len);
            bytes = bytes.saturating_add(len);
            if folders.iter().any(|(folder, _)| lies_in(&format!("/{path}"), folder)) {
                copied = copied.saturating_add(len);
            }
            let mut around = path.match_indices('/').map(|(at, _)| &path[..at]);
            if let Some(file) = around.find(|around| matches!(self.0.get(*around), Some(Some(_)))) {
                return Err(Failure::new(format!("`uses.files` has a file at /{file}, and /{path} in it"))
                    .fix("leave one of them out"));
            }
        }
        let max = COMPONENT_BYTES_MAX;
        if bytes > max {
            let (bytes, max) = (words::bytes(bytes), words::bytes(max));
            let why = format!("`uses.files` names {bytes}, and a component may have {max} with its files");
            return Err(Failure::new(why).fix(ELSEWHERE));
        }
        if copied > scratch {
            let (copied, scratch) = (words::bytes(copied), words::bytes(scratch));
            let why = format!("`uses.files` puts {copied} of files into scratch folders that hold {scratch}");
            return Err(Failure::new(why).fix("make the folders larger, or have the files elsewhere"));
        }
        Ok(bytes)
    }

    fn read(self) -> Result<BTreeMap<String, Option<Vec<u8>>>, Failure> {
        let read = |(path, file): (String, Option<(u64, PathBuf)>)| {
            let bytes = file.map(|(_, from)| fs::read(&from).map_err(|e| unreadable(&from, &e)));
            Ok((path, bytes.transpose()?))
        };
        self.0.into_iter().map(read).collect()
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("`uses.files` names {}, which cannot be read: {error}", path.display()))
        .fix("correct the path, which is relative to the manifest, or see who may read it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::quantity::Memory;
    use std::os::unix::fs::symlink;

    fn files(files: &[(&str, &Path)]) -> Result<Files, Failure> {
        let mut all = Files::default();
        files.iter().try_for_each(|(path, from)| all.add(path, from, 0)).map(|()| all)
    }

    #[test]
    fn a_folder_is_taken_with_all_that_is_in_it_and_links_as_what_they_lead_to() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        fs::create_dir_all(root.join("site/css/empty")).unwrap();
        fs::write(root.join("site/index.html"), "page").unwrap();
        fs::write(root.join("one"), "one").unwrap();
        symlink(root.join("one"), root.join("site/css/linked")).unwrap();
        let all = files(&[("", &root.join("site")), ("index.html", &root.join("one"))]).unwrap();
        let read = all.read().unwrap();
        let found: Vec<_> = read.iter().map(|(path, bytes)| (&**path, bytes.as_deref())).collect();
        let one = Some(&b"one"[..]);
        assert_eq!(found, [("css/empty", None), ("css/linked", one), ("index.html", one)]);
    }

    #[test]
    fn what_cannot_travel_is_refused_with_what_to_do() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        let scratch = FileSource::Scratch(Memory(1 << 20));
        let named = BTreeMap::from([("/data".to_owned(), scratch)]);
        let refused = |path: &str, from: &Path| {
            let checked = files(&[(path, from), ("b", from)]).and_then(|all| all.check(&named));
            checked.unwrap_err().to_string()
        };
        assert!(refused("a", &root.join("missing")).contains("relative to the manifest"));
        let large = root.join("large");
        let set_len = |len| fs::File::create(&large).unwrap().set_len(len).unwrap();
        set_len(COMPONENT_BYTES_MAX);
        let said = refused("a", root);
        assert!(said.contains("may have 256.0 MiB") && said.contains("uses.blobstore"), "{said}");
        assert!(refused("", &large).contains("`/` is a folder"));
        set_len(2 << 20);
        assert!(
            refused("data/seed", &large).contains("2.0 MiB of files into scratch folders that hold 1.0 MiB")
        );
        assert!(refused("b/c", &large).contains("has a file at /b, and /b/c in it"));
        symlink(root, root.join("back")).unwrap();
        assert!(refused("a", root).contains("a link in it leads back"));
    }
}
