//! Writes returned files below a local directory, without leaving it or replacing anything in it.

use orbweave_failure::Failure;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path, PathBuf};
use tempfile::{TempDir, TempPath};

/// A local directory. Files are staged in a temporary directory inside it until they are committed.
pub struct Destination {
    root: PathBuf,
    open_file: Option<File>,
    /// Each staged file, with its path relative to `root`.
    staged_files: Vec<(TempPath, PathBuf)>,
    staging_dir: Option<TempDir>,
}

impl Destination {
    /// Selects a directory, which is created with the first file.
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), open_file: None, staged_files: Vec::new(), staging_dir: None }
    }

    /// Stages an empty file. The names in `path` are separated by `/`.
    pub fn begin_file(&mut self, path: &str) -> Result<(), Failure> {
        // On Windows, a name with a colon can select a drive or a stream.
        let is_relative = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
        if !is_relative || (std::path::MAIN_SEPARATOR != '/' && path.contains(':')) {
            return Err(Failure::new(format!("cannot save {path:?}: the name is not valid on this system")));
        }
        let (file, staged) = self.create_staged_file().map_err(|error| write_error(&self.root, &error))?;
        self.open_file = Some(file);
        self.staged_files.push((staged, path.into()));
        Ok(())
    }

    fn create_staged_file(&mut self) -> io::Result<(File, TempPath)> {
        let dir = match self.staging_dir.take() {
            Some(dir) => dir,
            None => {
                fs::create_dir_all(&self.root)?;
                tempfile::Builder::new().prefix(".orbweave-").tempdir_in(&self.root)?
            }
        };
        // Unlike a default temporary file, this one gets the permissions of an ordinary new file.
        let file =
            tempfile::Builder::new().make_in(self.staging_dir.insert(dir), |path| File::create_new(path))?;
        Ok(file.into_parts())
    }

    /// Appends to the file that was staged last.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.open_file.iter_mut().try_for_each(|file| file.write_all(bytes));
        written.map_err(|error| write_error(&self.root, &error))
    }

    /// Moves the staged files into place. An existing file is accepted if it has the same content.
    pub fn commit(&mut self) -> Result<(), Failure> {
        self.open_file = None;
        for (staged, path) in std::mem::take(&mut self.staged_files) {
            let target = self.root.join(&path);
            self.create_parents(&path)?;
            let Err(failed) = staged.persist_noclobber(&target) else { continue };
            if failed.error.kind() != ErrorKind::AlreadyExists {
                return Err(write_error(&target, &failed.error));
            }
            let is_file = fs::symlink_metadata(&target).is_ok_and(|found| found.is_file());
            if !is_file || hash_file(&target)? != hash_file(&failed.path)? {
                return Err(conflict_error(&target, "has other content"));
            }
        }
        Ok(())
    }

    /// Creates the directories above `path`, without following symbolic links below the root.
    fn create_parents(&self, path: &Path) -> Result<(), Failure> {
        let mut dir = self.root.clone();
        for name in path.parent().into_iter().flatten() {
            dir.push(name);
            match fs::create_dir(&dir) {
                Ok(()) => {}
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(write_error(&dir, &error));
                }
                Err(_) if fs::symlink_metadata(&dir).is_ok_and(|found| found.is_dir()) => {}
                Err(_) => return Err(conflict_error(&dir, "is a file or a symbolic link")),
            }
        }
        Ok(())
    }
}

fn hash_file(path: &Path) -> Result<blake3::Hash, Failure> {
    let mut hasher = blake3::Hasher::new();
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hasher));
    read.map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
    Ok(hasher.finalize())
}

fn write_error(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write to {}: {error}", path.display()))
}

fn conflict_error(path: &Path, problem: &str) -> Failure {
    Failure::new(format!("{} already exists and {problem}; it was not changed", path.display()))
}
