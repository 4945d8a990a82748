//! The directory that `dev` runs: a project with a toolchain, or a manifest with prebuilt components.

use crate::project::Project;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::{Jobs, ManifestFile, Uses};
use orbweave_input::manifest::{self, FileSource};
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum number of files and directories that are visited below the paths in the manifest.
const NAMED_PATHS_MAX: usize = 20_000;

/// A directory with a valid manifest.
pub(super) struct Source {
    /// The path of the manifest.
    pub manifest: PathBuf,
    /// Whether the manifest describes jobs instead of services.
    pub is_job: bool,
    /// The project, or the reason why the directory cannot be built.
    pub project: Result<Project, Failure>,
    /// The components, bundled and static files, and input that the manifest names.
    named_paths: Vec<PathBuf>,
}

impl Source {
    /// Reads the manifest in `dir`, which must be an absolute path without symbolic links.
    pub fn open(dir: &Path) -> Result<Self, Failure> {
        let project = Project::open(dir);
        let manifest = project.as_ref().map_or_else(|_| dir.join("orbweave.yaml"), Project::manifest_path);
        let is_job = project.as_ref().map_or_else(|_| Jobs::read(&manifest, None).is_ok(), Project::is_job);
        let named_paths = if is_job {
            Jobs::read(&manifest, None)?.0.spec.jobs.values().flat_map(|job| paths_of_job(job, dir)).collect()
        } else {
            // The project's error also covers a missing manifest, and an invalid one for jobs.
            let files =
                ManifestFile::read(&manifest).map_err(|e| project.clone().err().unwrap_or(e.into()))?;
            files.iter().flat_map(paths_of_service).collect()
        };
        Ok(Self { manifest, is_job, project, named_paths })
    }

    /// Lists the files that a build or a deployment reads. The build's own output is not among them.
    pub fn files(&self) -> Result<Vec<PathBuf>, Failure> {
        let (mut files, mut pending) = (vec![self.manifest.clone()], self.named_paths.clone());
        if let Ok(project) = &self.project {
            files.extend(project.source_files()?);
            pending.retain(|path| *path != project.component_path());
        }
        for _ in 0..NAMED_PATHS_MAX {
            let Some(path) = pending.pop() else { return Ok(files) };
            match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) => files.push(path),
            }
        }
        Err(Failure::new(format!(
            "the manifest names more than {NAMED_PATHS_MAX} files, which is too many to watch"
        ))
        .fix("use fewer files during development"))
    }
}

fn paths_of_service(file: &ManifestFile) -> Vec<PathBuf> {
    let (spec, compose) = (&file.manifest.spec, &file.manifest.spec.compose);
    let parts = compose.middleware.iter().chain(&compose.dependencies).map(|part| &part.component);
    let components =
        parts.chain([&spec.component]).flat_map(|source| source.release().into_iter().chain([source.file()]));
    let published = spec.static_files.iter().flat_map(|files| files.sources()).map(|(_, path)| path);
    components
        .chain(bundled_files(&spec.uses))
        .chain(published)
        .map(|path| file.folder().join(path))
        .collect()
}

fn paths_of_job(job: &manifest::model::Job, dir: &Path) -> Vec<PathBuf> {
    let paths = bundled_files(&job.uses).chain(&job.input).chain(&job.lines).chain([&job.component]);
    paths.map(|path| dir.join(path)).collect()
}

fn bundled_files(uses: &Uses) -> impl Iterator<Item = &PathBuf> {
    let files = uses.files.values().filter_map(|source| match source {
        FileSource::Asset(path) => Some(path),
        FileSource::Scratch(_) => None,
    });
    files.chain(uses.migrations().map(|(_, dir)| dir))
}
