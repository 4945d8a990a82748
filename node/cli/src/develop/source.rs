//! The directory that `dev` runs: a project with a toolchain, or a manifest with prebuilt components.

use super::kept;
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
    /// Whether a service has an SQLite database.
    pub has_database: bool,
    /// The directories of the services' migrations.
    migrations: Vec<PathBuf>,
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
        let (mut has_database, mut migrations) = (false, Vec::new());
        let named_paths = if is_job {
            Jobs::read(&manifest, None)?.0.spec.jobs.values().flat_map(|job| paths_of_job(job, dir)).collect()
        } else {
            // The project's error also covers a missing manifest, and an invalid one for jobs.
            let files =
                ManifestFile::read(&manifest).map_err(|e| project.clone().err().unwrap_or(e.into()))?;
            for file in &files {
                let uses = &file.manifest.spec.uses;
                has_database |= !uses.sqlite.is_empty();
                migrations.extend(uses.migrations().map(|(_, dir)| file.folder().join(dir)));
            }
            files.iter().flat_map(paths_of_service).collect()
        };
        Ok(Self { manifest, is_job, has_database, migrations, project, named_paths })
    }

    /// Fails if the last migration of a database is blank. Editors create a file before its contents, and a
    /// migration cannot change once it has run.
    pub fn check_migrations(&self) -> Result<(), Failure> {
        for dir in &self.migrations {
            let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
            let last = files
                .filter(|file| file.extension().is_some_and(|end| end.eq_ignore_ascii_case("sql")))
                .max();
            if let Some(last) =
                last.filter(|file| fs::read(file).is_ok_and(|sql| sql.trim_ascii().is_empty()))
            {
                return Err(Failure::new(format!("the migration {} is empty", last.display()))
                    .fix("write its statements, which run when you save it"));
            }
        }
        Ok(())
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
                Ok(_) if path.ends_with(kept::DIR_NAME) => {}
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
